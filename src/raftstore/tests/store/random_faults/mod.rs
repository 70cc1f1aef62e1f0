//! Random operations and faults, repeatable by seed: peers are added and removed, regions are split
//! and merged, leaders move, stores crash, links break, appliers and disks stall, while clients
//! write. At the end all faults stop. Then every region must have a leader, every peer must be
//! listed by its region, every store must hold its regions' data, and every acknowledged write must
//! be there.

mod lost_stores;

use std::collections::{BTreeMap, BTreeSet};

use engine::{Cf, Engine};
use prost::Message as _;
use proto::flotillapb::{PeerState, RegionLocalState};
use proto::metapb::{self, PeerRole};
use raftstore::command::WriteResult;
use raftstore::keys::Key;
use raftstore::{AdminCommand, StoreMsg};

use super::cluster::{Cluster, Slot, put};
use super::members::{gone, learner, voter};
use super::regions::split_key;

const STORES: u64 = 5;
const KEYS: [&str; 8] = ["a", "d", "g", "k", "n", "q", "t", "x"];

/// A small deterministic random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % limit
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        (!of.is_empty()).then(|| of[self.below(of.len() as u64) as usize])
    }
}

/// What the writer knows about a key: the last acknowledged value, and later ones with unknown
/// outcome.
#[derive(Default)]
struct KnownValues {
    acknowledged: Option<String>,
    uncertain: Vec<String>,
}

struct Simulation {
    cluster: Cluster,
    rng: Rng,
    /// Without changes of members all regions stay on the same stores, so more merges succeed.
    changes_members: bool,
    known: BTreeMap<&'static str, KnownValues>,
    waiting: Vec<(&'static str, String, Slot<WriteResult>)>,
    /// Regions as their leaders report them to the scheduler.
    regions: BTreeMap<u64, metapb::Region>,
    count: u64,
    /// Existing and destroyed peers of each store.
    existing: BTreeSet<(u64, u64, u64)>,
    destroyed: BTreeSet<(u64, u64, u64)>,
    /// The leader of each region and term.
    leaders: BTreeMap<(u64, u64), u64>,
    /// The state hash of a region after each entry.
    states: BTreeMap<(u64, u64), u64>,
    events: Vec<String>,
}

fn epoch_of(region: &metapb::Region) -> (u64, u64) {
    let epoch = region.region_epoch.unwrap_or_default();
    (epoch.version, epoch.conf_ver)
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let mut cluster = Cluster::of(STORES, &[1, 2, 3], |config| {
            config.stale_check_ticks = 30;
            config.region_heartbeat_ticks = 10;
            config.log_gc_count_limit = 5;
            config.log_gc_lag_factor = 2;
            config.log_gc_ticks = 2;
            config.merge_timeout_ticks = 60;
            config.seed = seed;
        });
        cluster.until_led();
        let rng = Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let (known, regions) = Default::default();
        let (waiting, events) = Default::default();
        let (existing, destroyed, leaders, states) = Default::default();
        Simulation {
            cluster,
            rng,
            changes_members: true,
            known,
            waiting,
            regions,
            count: 0,
            existing,
            destroyed,
            leaders,
            states,
            events,
        }
    }

    fn log(&mut self, what: String) {
        self.events.push(format!("{:?}: {what}", self.cluster.now));
    }

    /// Plays the scheduler: records reports and answers requests.
    fn schedule(&mut self) {
        for store in self.cluster.stores() {
            let seen = std::mem::take(&mut self.cluster.node(store).seen);
            let reported = seen.heartbeats.iter().map(|report| &*report.region);
            for region in reported.chain(seen.split_reports.iter().flatten()) {
                let known = self.regions.entry(region.id).or_insert_with(|| region.clone());
                if epoch_of(region) > epoch_of(known) {
                    *known = region.clone();
                }
            }
            for request in seen.split_requests {
                let ids = self.cluster.new_ids(&request);
                self.cluster.send(store, StoreMsg::SplitIds { request, ids: Ok(ids) });
            }
            for question in seen.region_queries {
                let start = &question.region.start_key;
                let holds = |region: &&metapb::Region| region.contains(start);
                let holder =
                    self.regions.values().filter(holds).max_by_key(|region| epoch_of(region));
                if let Some(holder) = holder.cloned() {
                    let asked = question.region.id.into();
                    self.cluster.send(store, StoreMsg::RegionFound { asked, holder });
                }
            }
            assert_eq!(seen.poisoned, None, "store {store} has stopped");
        }
        self.check();
    }

    /// Checks what must always hold: regions of a store do not overlap, a region has one leader in
    /// each term, its state after an entry is the same on all stores, and a destroyed peer is not
    /// created again.
    fn check(&mut self) {
        for store in self.cluster.stores() {
            if self.cluster.node(store).down {
                continue;
            }
            self.cluster.check_disjoint(store);
            let regions = self.cluster.regions(store);
            for status in &regions {
                let id = status.region.id;
                let raft = &status.raft;
                if raft.role == raft::Role::Leader {
                    let first = *self.leaders.entry((id, raft.term.0)).or_insert(store);
                    assert_eq!(first, store, "region {id}, term {}\n{}", raft.term, self.history());
                }
                let at = (id, status.applied_index.0);
                if !status.region.peers.is_empty() && !status.installing {
                    let first = *self.states.entry(at).or_insert(status.state_hash);
                    assert_eq!(first, status.state_hash, "{at:?}\n{}", self.history());
                }
            }
            let of_store = |(at, ..): &&(u64, u64, u64)| *at == store;
            let now: BTreeSet<_> =
                regions.iter().map(|s| (store, s.region.id, s.peer.id)).collect();
            let left: Vec<_> = self.existing.iter().filter(of_store).copied().collect();
            for peer in left.into_iter().filter(|peer| !now.contains(peer)) {
                self.existing.remove(&peer);
                self.destroyed.insert(peer);
            }
            let back: Vec<_> = now.intersection(&self.destroyed).collect();
            assert!(back.is_empty(), "created again: {back:?}\n{}", self.history());
            self.existing.extend(now);
        }
    }

    /// A crash undoes what was not durable: a peer may exist again if its tombstone is lost, or be
    /// gone if its record is lost.
    fn crash(&mut self, store: u64) {
        self.cluster.crash(store);
        self.log(format!("crash {store}"));
        self.existing.retain(|(at, ..)| *at != store);
        let engine = self.cluster.node(store).engine.clone();
        self.destroyed.retain(|(at, region, peer)| {
            let key = Key::RegionState((*region).into()).encode();
            let stored = engine.get(Cf::Raft, &key).unwrap();
            let record = stored.map(|bytes| RegionLocalState::decode(bytes).unwrap());
            let has_tombstone = record.is_some_and(|record| {
                let last = record.peer.is_some_and(|last| last.id >= *peer);
                record.state() == PeerState::Tombstone && last
            });
            *at != store || has_tombstone
        });
    }

    fn collect(&mut self) {
        for (key, value, slot) in std::mem::take(&mut self.waiting) {
            match slot.take() {
                None => self.waiting.push((key, value, slot)),
                Some(Ok(_)) => {
                    let known = self.known.entry(key).or_default();
                    known.uncertain.retain(|other| *other != value);
                    known.acknowledged = Some(value);
                }
                Some(Err(_)) => {}
            }
        }
    }

    fn regions_with_leader(&self) -> Vec<(u64, u64)> {
        let led = |id: &u64| self.cluster.leader_of(*id).map(|leader| (*id, leader));
        let mut ids: Vec<u64> = self.cluster.stores().flat_map(|s| self.ids_on(s)).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.iter().filter_map(led).collect()
    }

    fn ids_on(&self, store: u64) -> Vec<u64> {
        let regions = self.cluster.regions(store);
        regions.iter().filter(|s| !s.region.peers.is_empty()).map(|s| s.region.id).collect()
    }

    fn step(&mut self) {
        match self.rng.below(26) {
            0..=5 => self.write(),
            6..=10 if self.changes_members => self.request_change(),
            6 | 7 | 11 => self.request_split(),
            8..=10 | 12 => self.request_merge(),
            13 => self.transfer(),
            14 => {
                let from = 1 + self.rng.below(STORES);
                let to = 1 + self.rng.below(STORES);
                self.cluster.blocked_links.insert((from, to));
                self.log(format!("block link {from} to {to}"));
            }
            15 => {
                let store = 1 + self.rng.below(STORES);
                self.cluster.isolate(store);
                self.log(format!("isolate {store}"));
            }
            16..=18 => self.cluster.blocked_links.clear(),
            19 => {
                let store = 1 + self.rng.below(STORES);
                if !self.cluster.node(store).down {
                    self.crash(store);
                }
            }
            20 | 21 => {
                let store = 1 + self.rng.below(STORES);
                if self.cluster.node(store).down {
                    self.cluster.restart(store);
                    self.log(format!("restart {store}"));
                }
            }
            22 => {
                let store = 1 + self.rng.below(STORES);
                self.cluster.node(store).stall_apply ^= true;
                self.log(format!("stall applier of {store}"));
            }
            23 => {
                let store = 1 + self.rng.below(STORES);
                self.cluster.node(store).stall_log ^= true;
                self.log(format!("stall log of {store}"));
            }
            _ => {
                for store in self.cluster.stores() {
                    let node = self.cluster.node(store);
                    node.stall_apply = false;
                    node.stall_log = false;
                }
            }
        }
        match self.rng.below(3) {
            0 => {
                self.cluster.round();
            }
            _ => {
                let ticks = 1 + self.rng.below(12) as usize;
                self.cluster.tick(ticks);
            }
        }
        self.collect();
        self.schedule();
    }

    fn write(&mut self) {
        let Some(key) = self.rng.pick(&KEYS) else { return };
        let led = self.regions_with_leader();
        let holds = |(id, leader): &&(u64, u64)| {
            self.cluster.region(*leader, *id).is_some_and(|s| s.region.contains(key.as_bytes()))
        };
        let Some((id, leader)) = led.iter().find(holds).copied() else { return };
        // One writer for each key. A write with unknown outcome may take effect later; it is
        // forgotten once a newer one is acknowledged.
        if self.waiting.iter().any(|(waiting, ..)| *waiting == key) {
            return;
        }
        self.count += 1;
        let value = format!("v{}", self.count);
        let header = self.cluster.header_of(id);
        self.known.entry(key).or_default().uncertain.push(value.clone());
        let slot = self.cluster.write_with(leader, header, put(key, &value));
        self.waiting.push((key, value, slot));
    }

    fn admin(&mut self, id: u64, leader: u64, command: AdminCommand) {
        let header = self.cluster.header_of(id);
        let text = format!("region {id} on {leader}: {command:?}");
        let outcome = self.cluster.send_admin(leader, header, command).take();
        self.log(format!("{text} -> {outcome:?}"));
    }

    fn request_change(&mut self) {
        let led = self.regions_with_leader();
        let Some((id, leader)) = self.rng.pick(&led) else { return };
        let region = self.cluster.region(leader, id).expect("led").region;
        let of = |role: PeerRole| -> Vec<metapb::Peer> {
            region.peers.iter().filter(|peer| peer.role() == role).copied().collect()
        };
        let voters = of(PeerRole::Voter);
        let learners = of(PeerRole::Learner);
        let free: Vec<u64> = (1..=STORES)
            .filter(|store| region.peers.iter().all(|peer| peer.store_id != *store))
            .collect();
        let one = self.rng.pick(&voters);
        let another = self.rng.pick(&learners);
        let changes = match (self.rng.below(5), one, another) {
            (0, ..) | (_, None, _) => match self.rng.pick(&free) {
                Some(store) => {
                    self.cluster.last_id += 1;
                    vec![learner(self.cluster.last_id, store)]
                }
                None => return,
            },
            (1, _, Some(l)) => vec![voter(l.id, l.store_id)],
            (2, Some(v), Some(l)) => vec![voter(l.id, l.store_id), learner(v.id, v.store_id)],
            (3, _, Some(l)) if learners.len() > 1 || voters.len() > 2 => {
                vec![gone(l.id, l.store_id)]
            }
            (_, Some(v), _) if voters.len() > 1 => vec![gone(v.id, v.store_id)],
            _ => return,
        };
        self.admin(id, leader, AdminCommand::ChangePeers(changes));
    }

    fn request_split(&mut self) {
        let led = self.regions_with_leader();
        let (Some((id, leader)), Some(key)) = (self.rng.pick(&led), self.rng.pick(&KEYS)) else {
            return;
        };
        if led.len() < 5 {
            self.admin(id, leader, AdminCommand::Split { keys: vec![split_key(key)] });
        }
    }

    fn request_merge(&mut self) {
        let led = self.regions_with_leader();
        let Some((id, leader)) = self.rng.pick(&led) else { return };
        let region = self.cluster.region(leader, id).expect("led").region;
        let before = |other: &&metapb::Region| {
            !other.end_key.is_empty() && other.end_key == region.start_key
        };
        if let Some(target) = self.regions.values().find(before).cloned() {
            self.admin(id, leader, AdminCommand::Merge { target });
        }
    }

    fn transfer(&mut self) {
        let led = self.regions_with_leader();
        let Some((id, leader)) = self.rng.pick(&led) else { return };
        let region = self.cluster.region(leader, id).expect("led").region;
        let Some(peer) = self.rng.pick(&region.peers) else { return };
        let header = self.cluster.header_of(id);
        let (_slot, reply) = Slot::new();
        let to = peer.id.into();
        self.cluster.send(leader, StoreMsg::TransferLeader { header, to, reply });
    }

    fn end_faults(&mut self) {
        self.cluster.blocked_links.clear();
        for store in self.cluster.stores() {
            if self.cluster.node(store).down {
                self.cluster.restart(store);
            }
            let node = self.cluster.node(store);
            node.stall_apply = false;
            node.stall_log = false;
        }
    }

    fn running_peers(&self, region: &metapb::Region) -> Vec<metapb::Peer> {
        let runs = |peer: &metapb::Peer| !self.cluster.nodes[peer.store_id as usize - 1].down;
        region.peers.iter().copied().filter(runs).collect()
    }

    /// Lists what is still wrong.
    fn unstable_reason(&self) -> Option<String> {
        let mut regions: Vec<_> = self
            .regions_with_leader()
            .iter()
            .filter_map(|(id, at)| self.cluster.region(*at, *id))
            .collect();
        regions.sort_by(|a, b| a.region.start_key.cmp(&b.region.start_key));
        let mut at = bytes::Bytes::new();
        for status in &regions {
            if status.region.start_key != at {
                return Some(format!("no region with a leader begins at {at:?}"));
            }
            at = status.region.end_key.clone();
            if status.merging {
                return Some(format!("region {} is merging", status.region.id));
            }
        }
        if regions.is_empty() || !at.is_empty() {
            return Some(format!("no region with a leader begins at {at:?}, up to the end"));
        }
        for store in self.cluster.stores() {
            for here in self.cluster.regions(store) {
                let id = here.region.id;
                let Some(led) = regions.iter().find(|led| led.region.id == id) else {
                    return Some(format!(
                        "store {store} has a peer of region {id}, which no longer exists"
                    ));
                };
                if !led.region.peers.iter().any(|peer| peer.id == here.peer.id) {
                    let peer = here.peer.id;
                    return Some(format!("store {store}: region {id} does not list peer {peer}"));
                }
                if (&here.region, here.applied_index, here.state_hash)
                    != (&led.region, led.applied_index, led.state_hash)
                {
                    return Some(format!("store {store} differs in region {id}"));
                }
            }
        }
        for led in &regions {
            for peer in self.running_peers(&led.region) {
                if self.cluster.region(peer.store_id, led.region.id).is_none() {
                    let id = led.region.id;
                    let store = peer.store_id;
                    return Some(format!("region {id} has no peer on store {store}"));
                }
            }
        }
        None
    }

    fn wait_until_stable(&mut self) {
        let mut reason = None;
        for _ in 0..400 {
            self.cluster.tick(5);
            self.collect();
            self.schedule();
            reason = self.unstable_reason();
            if reason.is_none() {
                return;
            }
        }
        panic!("not stable: {}\n{}", reason.unwrap_or_default(), self.history());
    }

    fn history(&self) -> String {
        let mut text = self.events.join("\n");
        for store in self.cluster.stores() {
            for s in self.cluster.regions(store) {
                let raft = &s.raft;
                text += &format!(
                    "\nstore {store} region {} peer {} {:?} term {} leader {:?} last {} commit {} applied {} merging {:?} {:?}",
                    s.region.id,
                    s.peer.id,
                    raft.role,
                    raft.term,
                    raft.leader,
                    raft.last_index,
                    raft.commit,
                    s.applied_index,
                    s.merging,
                    s.region
                );
            }
        }
        text
    }

    fn check_data(&self) {
        for (key, known) in &self.known {
            let holder = self.cluster.region_with(key);
            for peer in self.running_peers(&holder) {
                let found = self.cluster.stored(peer.store_id, key);
                let fits = found == known.acknowledged
                    || found.as_ref().is_some_and(|found| known.uncertain.contains(found));
                assert!(
                    fits,
                    "{key} is {found:?} on store {}, not {:?}\n{}",
                    peer.store_id,
                    known.acknowledged,
                    self.history()
                );
            }
        }
    }
}

/// Numbers of events on all stores: splits, merges, changes of peers, peers created, peers
/// destroyed, writes.
type EventCounts = [u64; 6];

fn run(seed: u64, changes_members: bool) -> EventCounts {
    let mut simulation = Simulation { changes_members, ..Simulation::new(seed) };
    for _ in 0..120 {
        simulation.step();
    }
    simulation.end_faults();
    simulation.wait_until_stable();
    simulation.check_data();
    let mut counts = [0, 0, 0, 0, 0, simulation.count];
    for store in simulation.cluster.stores() {
        let counters = simulation.cluster.node(store).store.status().counters;
        let here = [
            counters.splits,
            counters.merges,
            counters.conf_changes,
            counters.peers_created,
            counters.peers_destroyed,
        ];
        counts.iter_mut().zip(here).for_each(|(sum, count)| *sum += count);
    }
    counts
}

/// Returns the events of the usual seeds, or `None` if the environment selects other ones.
#[expect(clippy::print_stdout, clippy::print_stderr, reason = "a failed test shows the output")]
fn run_seeds(changes_members: bool) -> Option<EventCounts> {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let first = number("FLOTILLA_SEED");
    let count = number("FLOTILLA_SEEDS");
    let first = first.unwrap_or(1);
    let mut counts = EventCounts::default();
    for seed in first..first + count.unwrap_or(40) {
        match std::panic::catch_unwind(|| run(seed, changes_members)) {
            Ok(sums) => counts.iter_mut().zip(sums).for_each(|(sum, count)| *sum += count),
            Err(panic) => {
                eprintln!("FLOTILLA_SEED={seed} FLOTILLA_SEEDS=1 repeats this");
                std::panic::resume_unwind(panic);
            }
        }
    }
    println!("splits, merges, changes, created, destroyed, writes: {counts:?}");
    count.is_none().then_some(counts)
}

#[test]
fn after_random_faults_the_cluster_recovers_and_keeps_acknowledged_writes() {
    if let Some(counts) = run_seeds(true) {
        assert!(counts.iter().all(|sum| *sum > 0), "nothing happened: {counts:?}");
    }
}

#[test]
fn random_splits_and_merges_lose_no_data() {
    if let Some([splits, merges, ..]) = run_seeds(false) {
        assert!(splits > 100 && merges > 100, "{splits} splits, {merges} merges");
    }
}
