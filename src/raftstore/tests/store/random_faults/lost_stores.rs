//! Stores are lost at a random moment of a random run, and the others recover while they crash and
//! the lost ones return. Then the regions cover the key space, serve and have equal replicas. An
//! acknowledged write is gone only if its region had no majority and no survivor had it.

use engine::{Cf, Engine};
use prost::Message as _;
use proto::eraftpb;
use proto::flotillapb::{RecoveredRange, RecoveryPlan};
use raftstore::command::Command;
use raftstore::recovery::{self, fence_of};
use raftstore::{AdminCommand, keys};

use super::{KEYS, KnownValues, STORES, Simulation};
use crate::cluster::put;
use crate::members::learner;
use crate::recovery::Disk;

type LostDisks = Vec<(u64, Disk)>;

fn has_key(range: &RecoveredRange, key: &str) -> bool {
    range.start_key <= key && (range.end_key.is_empty() || range.end_key > key)
}

impl Simulation {
    fn wait(&mut self, ticks: u64) {
        for _ in 0..ticks / 5 {
            self.cluster.tick(5);
            self.collect();
            self.schedule();
        }
    }

    fn run_until_loss(&mut self) -> LostDisks {
        // Merges need equal members, so some runs have few membership changes.
        let other_steps = 1 + self.rng.below(8);
        for _ in 0..20 + self.rng.below(160) {
            match self.rng.below(4 + other_steps) {
                0 => self.request_split(),
                1 => self.request_merge(),
                2 | 3 => self.write(),
                _ => self.step(),
            }
            self.cluster.round();
            self.collect();
            self.schedule();
        }
        let mut stores: Vec<u64> = self.cluster.stores().collect();
        let mut disks = Vec::new();
        for _ in 0..2 + self.rng.below(STORES - 2) {
            let store = stores.remove(self.rng.below(stores.len() as u64) as usize);
            self.log(format!("lose {store}"));
            disks.push((store, self.cluster.lose(store)));
        }
        self.cluster.blocked_links.clear();
        for store in stores {
            // A crash forgets the commit index, which leaves more of the log unapplied.
            if self.cluster.node(store).down || self.rng.below(2) == 0 {
                self.crash(store);
                self.cluster.restart(store);
            }
            let node = self.cluster.node(store);
            node.stall_apply = false;
            node.stall_log = false;
        }
        disks
    }

    /// The lost stores run for a while. The scheduler does not hear them.
    fn return_for_a_while(&mut self, disks: &mut LostDisks) {
        disks.iter().for_each(|(store, disk)| self.cluster.bring_back(*store, disk.clone()));
        self.cluster.tick(60);
        disks.iter_mut().for_each(|(store, disk)| *disk = self.cluster.lose(*store));
    }

    fn plan(&mut self, lost: &[u64]) -> RecoveryPlan {
        let mut known: Vec<_> = self.regions.values().cloned().collect();
        known.sort_by_key(super::epoch_of);
        let plan = self.cluster.plan(lost, &known);
        plan.unwrap_or_else(|error| panic!("{error}\n{}", self.history()))
    }

    /// Whether a store has a write in its data or in a log.
    fn has_write(&self, store: u64, key: &str, value: &str) -> bool {
        let disk = self.cluster.nodes[store as usize - 1].engine.snapshot();
        for id in self.ids_on(store) {
            let mut log = disk.iter(Cf::Raft, keys::log_range_all(id.into()));
            let mut more = log.seek_to_first().unwrap();
            // What is applied may have been split off and moved away since.
            let applied = self.cluster.region(store, id).unwrap().applied_index.0;
            while more {
                let entry = eraftpb::Entry::decode(log.value()).unwrap();
                if let Ok(Command::Write { requests, .. }) = Command::decode(entry.data)
                    && entry.index > applied
                    && requests.contains(&put(key, value))
                {
                    return true;
                }
                more = log.next().unwrap();
            }
        }
        self.cluster.stored(store, key).as_deref() == Some(value)
    }

    /// Forgets the writes that may be lost.
    fn allow_losses(&mut self, plan: &RecoveryPlan) {
        for key in KEYS {
            let value = self.known.get(key).and_then(|known| known.acknowledged.clone());
            let Some(value) = value else { continue };
            let survives = self.cluster.stores().any(|store| self.has_write(store, key, &value));
            if !survives && plan.ranges.iter().any(|range| has_key(range, key)) {
                self.known.remove(key);
            }
        }
    }

    /// No range of the plan can be read.
    fn check_needed(&mut self, plan: &RecoveryPlan) {
        for key in
            KEYS.into_iter().filter(|key| plan.ranges.iter().any(|range| has_key(range, key)))
        {
            let region = self.cluster.try_region_with(key);
            if let Some(id) = region.map(|region| region.id)
                && let Some(leader) = self.cluster.leader_of(id)
            {
                let (slot, reply) = crate::cluster::Slot::new();
                let read = raftstore::ReadRequest { header: self.cluster.header_of(id), reply };
                self.cluster.send(leader, raftstore::StoreMsg::Read(read));
                self.cluster.settle();
                assert!(!matches!(slot.take(), Some(Ok(_))), "{key} serves\n{}", self.history());
            }
        }
    }

    fn fence_all(&mut self, plan: &RecoveryPlan) {
        self.log(format!("{plan:?}"));
        plan.surviving_store_ids
            .iter()
            .for_each(|store| self.cluster.fence(*store, fence_of(plan)));
    }

    fn apply_with_faults(&mut self, mut plan: RecoveryPlan, disks: &mut LostDisks) {
        self.fence_all(&plan);
        let mut left = plan.surviving_store_ids.clone();
        while let Some(store) = self.rng.pick(&left) {
            match self.rng.below(10) {
                0 => self.return_for_a_while(disks),
                1 | 2 => self.wait(200),
                3 => {
                    self.crash(store);
                    let engine = self.cluster.node(store).engine.clone();
                    engine.fail_next_sync("a loss of power");
                    let executed = recovery::execute(&*engine, &plan);
                    assert!(
                        matches!(executed, Err(recovery::ExecuteError::Engine(_))),
                        "{executed:?}"
                    );
                    self.crash(store);
                    self.cluster.restart(store);
                }
                // The administrator plans again instead of repeating the command.
                4 => {
                    self.wait(200);
                    let next = self.plan(&plan.lost_store_ids);
                    if next.id != plan.id {
                        plan = next;
                        self.fence_all(&plan);
                        left.clone_from(&plan.surviving_store_ids);
                    }
                }
                repeated => {
                    self.crash(store);
                    self.cluster.execute(store, &plan);
                    left.retain(|other| *other != store || repeated == 5);
                }
            }
        }
    }

    fn add_copies(&mut self, stores: &[u64]) {
        for (id, leader) in self.regions_with_leader() {
            let peers = self.cluster.region(leader, id).unwrap().region.peers.clone();
            if let Some(store) =
                stores.iter().find(|store| peers.iter().all(|peer| peer.store_id != **store))
            {
                self.cluster.last_id += 1;
                let change = learner(self.cluster.last_id, *store);
                self.admin(id, leader, AdminCommand::ChangePeers(vec![change]));
            }
        }
    }
}

fn run(seed: u64) -> RecoveryPlan {
    let mut simulation = Simulation::new(seed);
    let mut disks = simulation.run_until_loss();
    let lost: Vec<u64> = disks.iter().map(|(store, _)| *store).collect();
    simulation.wait(200);
    let plan = simulation.plan(&lost);
    simulation.check_needed(&plan);
    simulation.allow_losses(&plan);
    simulation.apply_with_faults(plan.clone(), &mut disks);
    simulation.wait_until_stable();
    simulation.add_copies(&plan.surviving_store_ids);
    simulation.wait_until_stable();
    simulation.check_data();
    for key in KEYS {
        simulation.cluster.put_anywhere(key, "last");
        let known = KnownValues { acknowledged: Some("last".to_owned()), uncertain: Vec::new() };
        simulation.known.insert(key, known);
    }
    simulation.return_for_a_while(&mut disks);
    simulation.wait_until_stable();
    simulation.check_data();
    assert_eq!(simulation.plan(&lost).ranges, []);
    plan
}

#[test]
fn after_stores_are_lost_a_recovery_keeps_every_write_that_a_survivor_has() {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let first = number("FLOTILLA_SEED").unwrap_or(1);
    let count = number("FLOTILLA_SEEDS");
    let mut ranges = Vec::new();
    let mut failed = Vec::new();
    for seed in first..first + count.unwrap_or(120) {
        match std::panic::catch_unwind(|| run(seed)) {
            Ok(plan) => ranges.extend(plan.ranges),
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "repeat with FLOTILLA_SEEDS=1 and FLOTILLA_SEED one of {failed:?}");
    let losses: std::collections::BTreeSet<_> = ranges.iter().map(RecoveredRange::loss).collect();
    let has_replayed = ranges.iter().any(|range| range.unapplied_entries > 0);
    assert!(count.is_some() || losses.len() == 3 && has_replayed, "too few cases: {losses:?}");
}
