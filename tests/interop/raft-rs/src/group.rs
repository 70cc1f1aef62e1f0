//! A Raft group, its network, and the properties that are checked.
//!
//! All faults derive from one seed. After every round the group is checked for election safety (one
//! leader per term) and state machine safety (equal history up to every applied index).

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

use crate::flotilla_peer::FlotillaPeer;
use crate::raft_rs_peer::RaftRsPeer;
use crate::{Change, Packet, Peer};

/// Log index at which the initial members start.
pub const START: u64 = 5;

/// Fault rates of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Lost messages, per mille.
    pub loss: u32,
    /// Messages delivered twice, per mille.
    pub duplication: u32,
    /// Maximum delay of a message in rounds. Delays vary, so messages are reordered.
    pub delay_rounds: u32,
    /// Rounds in which a random member restarts, per mille.
    pub restarts: u32,
    /// Rounds in which the partition changes, per mille.
    pub partitions: u32,
}

pub struct Group {
    members: BTreeMap<u64, Box<dyn Peer>>,
    rng: ChaCha8Rng,
    faults: Faults,
    in_flight: Vec<(u64, Packet)>,
    cut_off: BTreeSet<u64>,
    round: u64,
    leaders: BTreeMap<u64, u64>,
    history: BTreeMap<u64, u64>,
    checked: BTreeMap<u64, usize>,
    led: BTreeSet<&'static str>,
}

impl Group {
    /// Creates a group with one member per letter of `kinds`: `f` for Flotilla, `r` for raft-rs.
    /// Ids begin at 1.
    #[must_use]
    pub fn new(kinds: &str, seed: u64) -> Self {
        let voters: Vec<u64> = (1..=kinds.len() as u64).collect();
        let mut group = Self {
            members: BTreeMap::new(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            faults: Faults::default(),
            in_flight: Vec::new(),
            cut_off: BTreeSet::new(),
            round: 0,
            leaders: BTreeMap::new(),
            history: BTreeMap::new(),
            checked: BTreeMap::new(),
            led: BTreeSet::new(),
        };
        for (id, kind) in (1..).zip(kinds.chars()) {
            group.add(id, kind, &voters);
        }
        group
    }

    /// Adds an empty member, which takes part once a membership change includes it.
    pub fn add(&mut self, id: u64, kind: char, voters: &[u64]) {
        let member: Box<dyn Peer> = match kind {
            'f' => Box::new(FlotillaPeer::new(id, voters, START)),
            _ => Box::new(RaftRsPeer::new(id, voters, START)),
        };
        self.members.insert(id, member);
    }

    /// Replaces the fault rates and ends the current partition.
    pub fn set_faults(&mut self, faults: Faults) {
        self.faults = faults;
        self.cut_off.clear();
    }

    /// Partitions these members from the others.
    pub fn cut(&mut self, ids: &[u64]) {
        self.cut_off = ids.iter().copied().collect();
    }

    /// The implementations that have led so far.
    #[must_use]
    pub fn led(&self) -> &BTreeSet<&'static str> {
        &self.led
    }

    /// The leader with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let leading = self.members.values().filter_map(|m| m.leads().map(|term| (term, m.id())));
        leading.max().map(|(_, id)| id)
    }

    #[must_use]
    pub fn member(&mut self, id: u64) -> &mut Box<dyn Peer> {
        self.members.get_mut(&id).expect("the member exists")
    }

    /// Proposes a command to the leader; returns whether it was accepted.
    pub fn propose(&mut self, data: &[u8]) -> bool {
        self.leader().is_some_and(|id| self.member(id).propose(data))
    }

    /// Proposes a membership change, among commands, until a leader has applied it. A change that
    /// was only accepted may still be lost with its leader.
    ///
    /// # Panics
    /// If no leader applies it for a long time.
    pub fn change(&mut self, changes: &[Change]) {
        for _ in 0..2_000 {
            if let Some(id) = self.leader() {
                let leader = self.member(id);
                if changes.iter().all(|change| leader.has_applied(*change)) {
                    return;
                }
                leader.propose_change(changes);
                leader.propose(b"during a change");
            }
            self.step();
        }
        panic!("no leader applies the change {changes:?}");
    }

    pub fn random(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound.max(1)
    }

    fn chance(&mut self, of_1000: u32) -> bool {
        self.random(1_000) < u64::from(of_1000)
    }

    /// Runs one round: faults, a tick for each member, message deliveries, checks.
    pub fn step(&mut self) {
        self.round += 1;
        self.inject_faults();
        for member in self.members.values_mut() {
            member.tick();
        }
        self.drive();
        let (due, later) =
            std::mem::take(&mut self.in_flight).into_iter().partition(|f| f.0 <= self.round);
        self.in_flight = later;
        let due: Vec<(u64, Packet)> = due;
        for (_, packet) in due {
            self.deliver(&packet);
        }
        self.drive();
        self.check();
    }

    pub fn run(&mut self, rounds: u64) {
        for _ in 0..rounds {
            self.step();
        }
    }

    fn inject_faults(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        if self.chance(self.faults.restarts) {
            let id = ids[self.random(ids.len() as u64) as usize];
            self.member(id).restart();
            self.checked.insert(id, 0);
        }
        if self.chance(self.faults.partitions) {
            self.cut_off.clear();
            let minority = self.random((ids.len() as u64).div_ceil(2));
            for _ in 0..minority {
                let id = ids[self.random(ids.len() as u64) as usize];
                self.cut_off.insert(id);
            }
        }
    }

    fn drive(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            for packet in self.member(id).drive() {
                self.send(packet);
            }
        }
    }

    fn send(&mut self, packet: Packet) {
        let cut = self.cut_off.contains(&packet.from) != self.cut_off.contains(&packet.to);
        if cut || self.chance(self.faults.loss) {
            if packet.is_snapshot {
                self.member(packet.from).report_snapshot(packet.to, false);
            }
            return;
        }
        let delay = self.random(u64::from(self.faults.delay_rounds) + 1);
        if self.chance(self.faults.duplication) {
            let again = delay + self.random(20);
            self.in_flight.push((self.round + again, packet.clone()));
        }
        self.in_flight.push((self.round + delay, packet));
    }

    fn deliver(&mut self, packet: &Packet) {
        let Some(member) = self.members.get_mut(&packet.to) else { return };
        member.receive(&packet.bytes);
        if packet.is_snapshot {
            self.member(packet.from).report_snapshot(packet.to, true);
        }
    }

    fn check(&mut self) {
        for member in self.members.values() {
            if let Some(term) = member.leads() {
                self.led.insert(member.implementation());
                let first = *self.leaders.entry(term).or_insert(member.id());
                assert_eq!(first, member.id(), "two leaders in term {term}, round {}", self.round);
            }
            let seen = self.checked.entry(member.id()).or_default();
            let trail = &member.machine().trail;
            for (index, hash) in trail.get((*seen).min(trail.len())..).unwrap_or_default() {
                let known = *self.history.entry(*index).or_insert(*hash);
                let who = member.implementation();
                assert_eq!(known, *hash, "member {} ({who}) differs at index {index}", member.id());
            }
            // A snapshot replaces the trail by a shorter one, which is checked from its start.
            *seen = if trail.len() < *seen { 0 } else { trail.len() };
        }
    }

    /// Ends all faults and waits until the given members have the same history.
    ///
    /// # Panics
    /// If they do not converge within many election timeouts.
    pub fn converge(&mut self, ids: &[u64]) {
        self.set_faults(Faults::default());
        for attempt in 0..3_000_u64 {
            self.step();
            if attempt % 50 == 10 {
                self.propose(format!("converge {attempt}").as_bytes());
            }
            let states: BTreeSet<(u64, u64)> = ids
                .iter()
                .map(|id| {
                    let machine = self.members[id].machine();
                    (machine.applied, machine.hash)
                })
                .collect();
            if attempt > 100 && states.len() == 1 && self.leader().is_some() {
                return;
            }
        }
        let leader = self.leader();
        let states: Vec<_> = ids.iter().map(|id| (id, self.members[id].describe())).collect();
        panic!("no convergence after healing; leader {leader:?}; members {states:#?}");
    }
}
