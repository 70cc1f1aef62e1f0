//! Members join and leave over real stores in simulated time, with seeded crashes, partitions and
//! stalled disks. A member ends for good as soon as any replica's list says that it is removed.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[expect(dead_code, reason = "the tests of the raftstore use the rest")]
#[path = "../../src/raftstore/tests/store/cluster.rs"]
mod cluster;

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Cluster, Slot, put};
use raftstore::command::WriteResult;
use raftstore::membership::is_voter;
use raftstore::{AdminCommand, AdminRequest, RegionStatus, StoreMsg};
use scheduler::journal;
use scheduler::membership::{self, Member, MemberList, MemberState, Step};

const SEEDS: u64 = if cfg!(debug_assertions) { 24 } else { 60 };
const STORES: u64 = 14;
const TICKS: usize = 600;

struct Run {
    seed: u64,
    random: u64,
    cluster: Cluster,
    /// Every list that a replica has held, by version.
    lists: BTreeMap<u64, MemberList>,
    writes: Vec<(String, Slot<WriteResult>)>,
}

fn member(id: u64, join_token: u64) -> Member {
    let name = id.to_string();
    let peer_address = name.clone();
    let client_url = name.clone();
    Member { id, name, peer_address, client_url, join_token, ..Member::default() }
}

impl Run {
    fn new(seed: u64) -> Run {
        let last_id = [1, 3, 5][seed as usize % 3];
        let mut cluster = Cluster::of(STORES, &[], |config| config.hibernate_ticks = 0);
        let region = journal::region(&(1..=last_id).map(Into::into).collect::<Vec<_>>());
        for id in 1..=last_id {
            cluster.send(id, StoreMsg::Bootstrap { region: region.clone(), reply: Slot::new().1 });
        }
        cluster.settle();
        let members = (1..=last_id).map(|id| member(id, 0)).collect();
        let lists = [(0, MemberList { group_id: 1, version: 0, last_id, members })].into();
        Run { seed, random: seed, cluster, lists, writes: Vec::new() }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn latest(&self) -> MemberList {
        self.lists.last_key_value().unwrap().1.clone()
    }

    fn any_member(&mut self) -> u64 {
        let members = self.latest().members;
        members[self.below(members.len() as u64) as usize].id
    }

    fn list_at(&mut self, id: u64) -> MemberList {
        let stored = membership::read(self.cluster.node(id).engine.as_ref()).unwrap();
        stored.unwrap_or_else(|| self.lists[&0].clone())
    }

    /// The peers that consider themselves the leader.
    fn leaders(&self) -> Vec<RegionStatus> {
        let running = self.cluster.nodes.iter().filter(|node| !node.down);
        let peers = running.filter_map(|node| node.store.region_status(journal::REGION));
        peers.filter(|peer| peer.raft.role == raft::Role::Leader).collect()
    }

    fn fault(&mut self) {
        let id = self.any_member();
        match self.below(80) {
            0 | 1 => self.cluster.crash(id),
            2 => self.cluster.isolate(id),
            3 => self.cluster.node(id).stall_apply = true,
            4 => self.cluster.node(id).stall_log = true,
            5..10 => self.heal(),
            _ => {}
        }
    }

    fn heal(&mut self) {
        self.cluster.blocked_links.clear();
        for Member { id, .. } in self.latest().members {
            let node = self.cluster.node(id);
            node.stall_apply = false;
            node.stall_log = false;
            if node.down {
                self.cluster.restart(id);
            }
        }
    }

    /// Requests do not wait for earlier ones, and take all members for running.
    fn request(&mut self, leader: &RegionStatus) {
        let id = leader.peer.id;
        let header = journal::header(leader.raft.term);
        let list = self.list_at(id);
        let running: Vec<u64> = self.cluster.stores().collect();
        let decision = match self.below(20) {
            0 if list.last_id < STORES => {
                membership::join(&list, &member(list.last_id + 1, self.random), &running)
            }
            1 => membership::remove(&list, self.any_member(), &running),
            2..6 => {
                let key = self.writes.len().to_string();
                let outcome = self.cluster.write_with(id, header, put(&key, "v"));
                return self.writes.push((key, outcome));
            }
            _ => return,
        };
        if let Ok(Some(next)) = decision {
            self.cluster.write_with(id, header, membership::request(&list, &next));
        }
    }

    fn step(&mut self, leader: &RegionStatus) {
        let id = leader.peer.id;
        let list = self.list_at(id);
        for step in membership::steps(&list, leader, &[]) {
            let mut header = journal::header(leader.raft.term);
            match step {
                Step::Write(next) => {
                    self.cluster.write_with(id, header, membership::request(&list, &next));
                    return;
                }
                Step::ChangePeer(change) => {
                    header.epoch = leader.region.region_epoch.unwrap();
                    let command = AdminCommand::ChangePeers(vec![change]);
                    let (outcome, reply) = Slot::new();
                    self.cluster.send(id, StoreMsg::Admin(AdminRequest { header, command, reply }));
                    if outcome.take() == Some(Ok(())) {
                        return;
                    }
                }
            }
        }
    }

    /// Collects the lists, and ends the members that are removed.
    fn observe(&mut self) {
        for id in 1..=self.latest().last_id {
            let list = self.list_at(id);
            let first = self.lists.entry(list.version).or_insert_with(|| list.clone());
            assert_eq!(*first, list, "seed {}: two lists of one version", self.seed);
        }
        let latest = self.latest();
        for node in &mut self.cluster.nodes {
            node.down |= membership::is_removed(&latest, node.id.get());
        }
    }

    fn tick(&mut self, with_faults: bool) {
        for leader in self.leaders() {
            if with_faults {
                self.request(&leader);
            }
            self.step(&leader);
        }
        // Faults meet entries at every stage of their replication.
        for _ in 0..self.below(5) {
            self.cluster.round();
            self.observe();
        }
        if with_faults {
            self.fault();
        }
        self.cluster.tick(1);
        self.observe();
    }

    fn check_settled(&mut self) {
        let seed = self.seed;
        let list = self.latest();
        let [leader] = &self.leaders()[..] else { panic!("seed {seed}: no leader of {list:?}") };
        let is_settled = |member: &Member| member.state() == MemberState::Voter;
        assert!(list.members.iter().all(is_settled), "seed {seed}: {list:?} {leader:?}");
        let listed: BTreeSet<_> = list.members.iter().map(|member| (member.id, true)).collect();
        let peers = leader.region.peers.iter().map(|peer| (peer.id, is_voter(peer)));
        assert_eq!(listed, peers.collect(), "seed {seed}");
        for (key, outcome) in &self.writes {
            let has_key = |member: &Member| self.cluster.stored(member.id, key).is_some();
            let is_acknowledged = outcome.take() == Some(Ok(WriteResult::Applied));
            assert!(!is_acknowledged || list.members.iter().all(has_key), "seed {seed}: {key}");
        }
    }
}

#[test]
fn every_accepted_change_completes_and_no_write_is_lost() {
    let mut all_replaced = 0;
    for seed in 0..SEEDS {
        let mut run = Run::new(seed);
        (0..TICKS).for_each(|_| run.tick(true));
        run.heal();
        (0..TICKS / 2).for_each(|_| run.tick(false));
        run.check_settled();
        all_replaced += u64::from(run.latest().members[0].id > run.lists[&0].last_id);
    }
    assert!(all_replaced > SEEDS / 2, "all first members were replaced in {all_replaced} runs");
}
