//! Tests of single situations. A change of the group takes one round here, and regions stay where
//! a test puts them.

mod needed_machines;

use std::collections::{BTreeMap, BTreeSet};

use proto::flotillapb::{ConfigItem, ConfigRequest, SchedulerMember, SchedulerMembers};
use proto::internalpb::node_orders::Action;
use proto::internalpb::{Absence, MachineView, NodeOrders, NodeReport};
use proto::metapb::{self, StoreState};
use proto::pdpb::{self, MemberState};

use super::{Group, voters};
use crate::core::test_leader::{Leader, NOW, Records};
use crate::core::{Config, Error, RegionInfo};
use crate::membership;

const GROUP_ID: u64 = 77;
/// This many rounds exceed `store_disconnect_ms`.
const DISCONNECT: u64 = 22;
/// This many rounds exceed `max_store_down_ms`.
const DOWN: u64 = 125;

/// The first members have the ids of their stores. Store `n` runs at `hn:1`, and is named `nn`.
struct Nodes {
    leader: Leader,
    list: SchedulerMembers,
    /// The next report of each node that runs.
    running: BTreeMap<u64, NodeReport>,
    /// The members that run without a node.
    separate: BTreeSet<u64>,
    /// The nodes that can call others, but cannot be called.
    unreachable: BTreeSet<u64>,
    orders: BTreeMap<u64, NodeOrders>,
    /// The only region with data.
    region: metapb::Region,
    /// The fewest voters that the group has had.
    fewest_voters: usize,
}

fn member(id: u64, name: &str, host: u64) -> SchedulerMember {
    let peer_address = format!("h{host}:1");
    let client_url = format!("http://{peer_address}");
    SchedulerMember { id, name: name.into(), peer_address, client_url, ..Default::default() }
}

impl Nodes {
    /// Nodes in these zones, of which the first `members` have schedulers.
    fn new(zones: &str, members: u64) -> Nodes {
        let config = Config { max_store_down_ms: 60_000, ..Config::default() };
        let first = (1..=members).map(|id| member(id, &format!("n{id}"), id)).collect();
        let mut nodes = Nodes {
            leader: Leader::start_with(config, &Records::new(), 1, NOW),
            list: SchedulerMembers {
                group_id: GROUP_ID,
                version: 0,
                last_id: members,
                members: first,
            },
            running: BTreeMap::new(),
            separate: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            orders: BTreeMap::new(),
            region: metapb::Region::default(),
            fewest_voters: members as usize,
        };
        nodes.leader.ids(100);
        for (id, zone) in (1..).zip(zones.chars()) {
            nodes.start(id, id, zone).member_id = if id <= members { id } else { 0 };
        }
        nodes.place(&[1, 2, 3]);
        nodes
    }

    fn settled(zones: &str, members: u64) -> Nodes {
        let mut nodes = Nodes::new(zones, members);
        nodes.run(20);
        nodes
    }

    /// Starts an empty node at a host, which also gives it its name.
    fn start(&mut self, store_id: u64, host: u64, zone: char) -> &mut NodeReport {
        let labels = vec![metapb::StoreLabel { key: "zone".into(), value: zone.into() }];
        let address = format!("h{host}:1");
        let store = metapb::Store { id: store_id, address, labels, ..Default::default() };
        self.leader.decide(|core, now_ms| Ok((core.put_store(store, now_ms)?, ())));
        let name = format!("n{host}");
        let report = NodeReport { store_id, name, group_id: GROUP_ID, ..Default::default() };
        self.running.entry(store_id).insert_entry(report).into_mut()
    }

    fn stop(&mut self, store_id: u64) -> NodeReport {
        self.running.remove(&store_id).unwrap()
    }

    /// Moves the region to these stores. It covers all keys.
    fn place(&mut self, stores: &[u64]) {
        let peer =
            |&store_id: &u64| metapb::Peer { id: 50 + store_id, store_id, ..Default::default() };
        let conf_ver = self.region.region_epoch.unwrap_or_default().conf_ver + 1;
        self.region = metapb::Region {
            id: 50,
            region_epoch: Some(metapb::RegionEpoch { conf_ver, version: 9 }),
            peers: stores.iter().map(peer).collect(),
            ..Default::default()
        };
    }

    fn set_max_replicas(&mut self, count: u64) {
        let value = count.to_string();
        let set = vec![ConfigItem { name: "max_replicas".into(), value, ..Default::default() }];
        self.leader.decide(|core, _| core.configure(&ConfigRequest { header: None, set }));
    }

    fn group(&self) -> Group {
        let reachable = self.running.values().filter(|it| !self.unreachable.contains(&it.store_id));
        let active = reachable.filter(|it| it.group_id == GROUP_ID).map(|it| it.member_id);
        let active = active.chain(self.separate.iter().copied());
        let active: Vec<u64> =
            active.filter(|id| membership::find(&self.list, *id).is_some()).collect();
        let voters = self.list.members.iter().filter(|it| it.state() != MemberState::Joining);
        let voters = voters.map(|member| member.id).collect();
        Group {
            list: self.list.clone(),
            leader: active[0],
            voters,
            active,
            broken_links: Vec::new(),
        }
    }

    /// Takes rounds of half a second.
    fn run(&mut self, rounds: u64) {
        for _ in 0..rounds {
            self.leader.pass(500);
            self.complete_group_changes();
            self.send_heartbeats();
            for store_id in Vec::from_iter(self.running.keys().copied()) {
                self.report(store_id);
            }
            self.tend();
        }
    }

    fn complete_group_changes(&mut self) {
        let active = self.group().active;
        self.list.members.retain(|member| member.state() != MemberState::Leaving);
        for member in self.list.members.iter_mut().filter(|it| active.contains(&it.id)) {
            member.set_state(MemberState::Voter);
        }
        self.fewest_voters = self.fewest_voters.min(self.voters().len());
    }

    fn send_heartbeats(&mut self) {
        let Leader { core, now_ms, .. } = &mut self.leader;
        self.running.retain(|&store_id, _| {
            core.store_heartbeat(pdpb::StoreStats { store_id, ..Default::default() }, *now_ms)
                .is_ok()
        });
        let leader = self.region.peers.iter().find(|it| self.running.contains_key(&it.store_id));
        let meta = self.region.clone();
        let report = RegionInfo { meta, leader: leader.copied(), term: 9, ..Default::default() };
        self.leader.decide(|core, now_ms| core.region_heartbeat(report, now_ms));
    }

    fn report(&mut self, store_id: u64) {
        let group = self.group();
        let report = self.running.get_mut(&store_id).unwrap();
        let orders = self.leader.decide(|core, now_ms| core.report_node(report, &group, now_ms));
        match orders.action() {
            Action::Keep => {}
            Action::Discard => report.member_id = 0,
            Action::Join => {
                let address = &self.leader.core.store(store_id.into()).unwrap().meta.address;
                let host = address[1..address.len() - 2].parse().unwrap();
                let join_token = self.list.last_id + 1;
                let new = SchedulerMember { join_token, ..member(0, &orders.name, host) };
                self.list = membership::join(&self.list, &new, &group.active).unwrap().unwrap();
                report.member_id = self.list.last_id;
            }
        }
        report.replaces.clear();
        self.orders.insert(store_id, orders);
    }

    fn tend(&mut self) {
        let group = self.group();
        let change = self.leader.decide(|core, now_ms| core.tend_nodes(&group, now_ms));
        let follow = |change| membership::follow(&self.list, &group.list, change, &group.active);
        if let Some(Ok(Some(next))) = change.map(follow) {
            self.list = next;
        }
    }

    fn view(&self, store_id: u64) -> MachineView {
        let stores = self.leader.core.stores().map(|store| store.meta.id);
        let silent = stores.filter(|id| !self.running.contains_key(id));
        let absences =
            Vec::from_iter(silent.map(|store_id| Absence { store_id, ..Default::default() }));
        let listed = self.leader.core.list_machines(&self.group(), &absences, self.leader.now_ms);
        listed.machines.into_iter().find(|view| view.store_id == store_id).unwrap()
    }

    fn remove(&mut self, store_id: u64) -> Result<(), Error> {
        let obstacle = self.view(store_id).removal_obstacle;
        let group = self.group();
        let change =
            self.leader.core.remove_node(store_id, &obstacle, &group, self.leader.now_ms)?;
        self.leader.decide(|_, _| Ok((change, ())));
        Ok(())
    }

    /// The names of the voters, in order.
    fn voters(&self) -> Vec<&str> {
        let voters = self.list.members.iter().filter(|it| it.state() == MemberState::Voter);
        let mut names: Vec<&str> = voters.map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        names
    }

    fn state(&self, store_id: u64) -> StoreState {
        self.leader.core.store(store_id.into()).unwrap().meta.state()
    }
}

#[test]
fn a_node_gets_a_scheduler_again_after_a_late_volume() {
    let mut nodes = Nodes::settled("aaa", 3);
    let volume = nodes.stop(3);
    nodes.run(DISCONNECT);
    nodes.start(4, 3, 'a');
    nodes.run(10);
    assert_eq!(nodes.running[&4].member_id, 4);
    nodes.stop(4);
    nodes.run(DISCONNECT);
    *nodes.start(3, 3, 'a') = volume;
    nodes.run(10);
    assert_eq!(nodes.voters(), ["n1", "n2", "n3"]);
    assert_eq!(nodes.running[&3].member_id, 5);
}

#[test]
fn a_dead_scheduler_is_replaced_after_the_time_for_copies() {
    let mut nodes = Nodes::settled("aaaaa", 3);
    let dead = nodes.stop(3);
    nodes.run(DOWN - 20);
    assert_eq!(nodes.voters(), ["n1", "n2", "n3"]);
    assert_ne!(nodes.view(1).needed_for, "");
    nodes.run(30);
    assert_eq!((nodes.voters(), nodes.fewest_voters), (vec!["n1", "n2", "n4"], 3));
    nodes.running.insert(3, dead);
    nodes.run(5);
    assert_eq!((nodes.voters().len(), nodes.running[&3].member_id), (3, 0));
}

#[test]
fn a_dead_scheduler_stays_without_a_successor() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.stop(3);
    nodes.run(2 * DOWN);
    assert_eq!(nodes.voters(), ["n1", "n2", "n3"]);
}

#[test]
fn schedulers_spread_over_zones() {
    let nodes = Nodes::settled("aabbc", 3);
    assert_eq!((nodes.voters(), nodes.fewest_voters), (vec!["n1", "n3", "n5"], 3));
}

#[test]
fn a_node_that_could_not_be_called_gets_another_turn() {
    let mut nodes = Nodes::new("aabc", 3);
    nodes.unreachable.insert(4);
    nodes.run(DISCONNECT + 10);
    assert_eq!(nodes.list.members.len(), 3);
    nodes.unreachable.clear();
    nodes.run(DOWN);
    assert_eq!(nodes.voters(), ["n1", "n3", "n4"]);
}

#[test]
fn five_voters_stay_five_after_the_upgrade_until_the_setting_changes() {
    let mut nodes = Nodes::settled("aaaaa", 5);
    nodes.leader = Leader::start(&nodes.leader.records, 2, nodes.leader.now_ms);
    nodes.start(6, 6, 'a').replaces = "h5:1".into();
    nodes.run(20);
    assert_eq!((nodes.voters(), nodes.fewest_voters), (vec!["n1", "n2", "n3", "n4", "n6"], 5));
    nodes.set_max_replicas(3);
    nodes.run(20);
    assert_eq!(nodes.voters().len(), 3);
}

#[test]
fn five_voters_can_be_replaced_at_once() {
    assert_eq!(voters::MEMBERS_MAX, membership::MEMBERS_MAX);
    let mut nodes = Nodes::settled("aaaaa", 5);
    for old in 1..=5 {
        nodes.start(old + 10, old + 10, 'a').replaces = format!("h{old}:1");
    }
    nodes.run(40);
    assert_eq!(nodes.voters(), ["n11", "n12", "n13", "n14", "n15"]);
    assert_eq!(nodes.fewest_voters, 5);
}

#[test]
fn silent_voters_leave_while_a_running_one_waits_for_that() {
    let mut nodes = Nodes::settled("aaaaaaa", 7);
    nodes.set_max_replicas(3);
    (4..=7).for_each(|store_id| nodes.remove(store_id).unwrap());
    nodes.tend();
    assert_eq!(nodes.list.members[6].state(), MemberState::Leaving);
    (4..=6).for_each(|store_id| drop(nodes.stop(store_id)));
    nodes.tend();
    assert_eq!(nodes.list.members[5].state(), MemberState::Leaving);
}

#[test]
fn a_refused_removal_changes_nothing() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.stop(3);
    let before = nodes.leader.records.clone();
    let refusal = nodes.remove(2).unwrap_err().to_string();
    assert!(refusal.contains("n3 does not answer"), "{refusal}");
    assert_eq!(nodes.leader.records, before);
    nodes.run(20);
    assert_eq!((nodes.state(2), nodes.voters().len()), (StoreState::Up, 3));
}

#[test]
fn a_removal_that_could_not_end_is_refused() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.set_max_replicas(3);
    let refusal = nodes.remove(3).unwrap_err().to_string();
    assert!(refusal.contains("only 2 stores would be left"), "{refusal}");
}

#[test]
fn a_removed_node_ends_after_its_vote_and_its_copies_have_moved() {
    let mut nodes = Nodes::settled("aaaa", 3);
    nodes.remove(3).unwrap();
    nodes.run(10);
    assert_eq!((nodes.voters(), nodes.fewest_voters), (vec!["n1", "n2", "n4"], 3));
    nodes.remove(3).unwrap();
    assert_eq!(nodes.state(3), StoreState::Offline);
    nodes.place(&[1, 2, 4]);
    nodes.run(3);
    assert_eq!(nodes.state(3), StoreState::Tombstone);
}

#[test]
fn a_node_is_not_removed_while_its_scheduler_asks_to_join() {
    let mut nodes = Nodes::settled("aaaa", 3);
    nodes.running.get_mut(&4).unwrap().is_joining = true;
    nodes.remove(4).unwrap();
    nodes.run(10);
    assert_eq!(nodes.state(4), StoreState::Offline);
    nodes.stop(4);
    nodes.run(10);
    assert_eq!(nodes.state(4), StoreState::Tombstone);
}

#[test]
fn an_unreachable_successor_takes_no_vote_away_and_can_be_removed() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.set_max_replicas(3);
    nodes.unreachable.insert(4);
    nodes.start(4, 4, 'a').replaces = "h3:1".into();
    nodes.place(&[1, 2, 3, 4]);
    nodes.region.peers[3].set_role(metapb::PeerRole::Learner);
    nodes.run(3 * DOWN);
    assert_eq!((nodes.voters(), nodes.fewest_voters), (vec!["n1", "n2", "n3"], 3));
    assert_ne!(nodes.orders[&4].awaited, "");
    nodes.remove(4).unwrap();
    assert_eq!(nodes.state(3), StoreState::Up);
}

#[test]
fn a_replaced_node_stays_if_its_successor_dies_unless_it_was_removed() {
    for (is_removed, state) in [(false, StoreState::Up), (true, StoreState::Offline)] {
        let mut nodes = Nodes::settled("aaa", 3);
        if is_removed {
            nodes.remove(3).unwrap();
        }
        nodes.start(4, 4, 'a').replaces = "h3:1".into();
        nodes.run(1);
        nodes.stop(4);
        nodes.run(DOWN);
        assert_eq!(nodes.state(3), state);
    }
}

#[test]
fn a_successor_waits_for_the_copies_and_the_vote() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.start(4, 4, 'a').replaces = "h3:1".into();
    nodes.run(10);
    assert_eq!((nodes.voters(), nodes.fewest_voters), (vec!["n1", "n2", "n4"], 3));
    assert!(nodes.orders[&4].awaited.contains("n3"), "{:?}", nodes.orders[&4]);
    nodes.place(&[1, 2, 4]);
    nodes.run(3);
    assert_eq!(nodes.orders[&4].awaited, "");
}

#[test]
fn a_replacement_is_recorded_only_once_the_store_is_registered() {
    let mut nodes = Nodes::settled("aaa", 3);
    let replaces = "h3:1".to_owned();
    let early = NodeReport { store_id: 4, name: "n4".into(), replaces, ..Default::default() };
    let group = nodes.group();
    let orders = nodes.leader.decide(|core, now_ms| core.report_node(&early, &group, now_ms));
    assert!(!orders.is_recorded);
    nodes.start(4, 4, 'a');
    // The first answer is lost.
    for _ in 0..2 {
        let orders = nodes.leader.decide(|core, now_ms| core.report_node(&early, &group, now_ms));
        assert!(orders.is_recorded && orders.replacement.contains("leaves"), "{orders:?}");
    }
    assert_eq!(nodes.state(3), StoreState::Offline);
}

#[test]
fn an_emptied_node_does_not_replace_again() {
    // The address has a node at first, or has none.
    for zones in ["aaaa", "aaa"] {
        let mut nodes = Nodes::settled(zones, 3);
        nodes.start(5, 5, 'a').replaces = "h4:1".into();
        nodes.run(10);
        nodes.start(6, 4, 'a');
        nodes.stop(5);
        nodes.run(DISCONNECT);
        nodes.start(7, 5, 'a').replaces = "h4:1".into();
        nodes.run(1);
        assert!(nodes.orders[&7].replacement.contains("ignored"), "{:?}", nodes.orders[&7]);
        assert_eq!(nodes.state(6), StoreState::Up);
    }
}

#[test]
fn two_machines_can_replace_each_other_in_turn() {
    let mut nodes = Nodes::settled("aaaa", 3);
    for (store_id, host, old_host) in [(5, 5, 4), (6, 4, 5), (7, 5, 4)] {
        nodes.start(store_id, host, 'a').replaces = format!("h{old_host}:1");
        nodes.run(10);
        assert_eq!(nodes.state(store_id - 1), StoreState::Tombstone);
    }
}

#[test]
fn separate_schedulers_are_never_touched() {
    let mut nodes = Nodes::new("abcab", 0);
    nodes.list.members = (1..=5).map(|id| member(id, &format!("s{id}"), 20 + id)).collect();
    nodes.list.last_id = 5;
    // One of them is dead.
    nodes.separate.extend(1..=4);
    let before = nodes.list.clone();
    nodes.run(10);
    nodes.set_max_replicas(3);
    nodes.remove(5).unwrap();
    nodes.run(2 * DOWN);
    assert_eq!(nodes.list, before);
}

#[test]
fn a_scheduler_that_an_administrator_has_removed_is_not_restarted() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.list = membership::remove(&nodes.list, 3, &[1, 2, 3]).unwrap().unwrap();
    let group = nodes.group();
    nodes.leader.decide(|core, _| Ok((core.note_removed_member(3, &group), ())));
    nodes.run(DOWN);
    assert_eq!((nodes.voters(), nodes.running[&3].member_id), (vec!["n1", "n2"], 3));
    // The administrator deletes its directory.
    nodes.running.get_mut(&3).unwrap().member_id = 0;
    nodes.run(5);
    assert_eq!(nodes.voters(), ["n1", "n2", "n3"]);
}

#[test]
fn a_scheduler_that_was_removed_before_the_upgrade_is_not_restarted() {
    let mut nodes = Nodes::new("aaa", 3);
    nodes.list.members.pop();
    nodes.list.version += 1;
    nodes.run(DOWN);
    assert_eq!((nodes.voters(), nodes.running[&3].member_id), (vec!["n1", "n2"], 3));
}

#[test]
fn a_node_that_has_lost_its_scheduler_waits_while_that_still_seems_active() {
    let mut nodes = Nodes::settled("aaa", 3);
    let group = nodes.group();
    let report = NodeReport { member_id: 0, is_arriving: true, ..nodes.running[&3].clone() };
    let orders = nodes.leader.decide(|core, now_ms| core.report_node(&report, &group, now_ms));
    assert_ne!(orders.awaited, "");
}

#[test]
fn the_first_nodes_are_ready_only_when_their_list_is_stored() {
    let mut nodes = Nodes::new("aaa", 3);
    nodes.send_heartbeats();
    // The first report of a node only gets it recorded.
    for store_id in [1, 2, 3, 1, 2, 3] {
        nodes.report(store_id);
    }
    assert_eq!(nodes.list.version, 0);
    assert!(nodes.orders.values().all(|it| it.awaited.contains("list")), "{:?}", nodes.orders);
    nodes.run(2);
    assert_eq!(nodes.list.version, 1);
    assert!(nodes.orders.values().all(|it| it.awaited.is_empty()), "{:?}", nodes.orders);
}

#[test]
fn two_of_the_first_three_nodes_are_ready_without_a_stored_list() {
    let mut nodes = Nodes::new("aaa", 3);
    nodes.stop(3);
    nodes.run(5);
    assert_eq!(nodes.list.version, 0);
    assert!(nodes.orders.values().all(|it| it.awaited.is_empty()), "{:?}", nodes.orders);
}

#[test]
fn a_removal_does_not_wait_for_a_node_with_a_scheduler_of_another_group() {
    let mut nodes = Nodes::settled("aaaa", 3);
    let foreign = nodes.running.get_mut(&4).unwrap();
    foreign.group_id = GROUP_ID + 1;
    foreign.member_id = 1;
    nodes.remove(3).unwrap();
    nodes.run(10);
    assert_eq!((nodes.voters(), nodes.running[&4].member_id), (vec!["n1", "n2"], 1));
}

#[test]
fn a_node_at_the_address_of_a_silent_voter_does_not_hold_up_the_others() {
    let mut nodes = Nodes::settled("aaaaa", 3);
    nodes.stop(3);
    nodes.run(DISCONNECT);
    nodes.start(4, 3, 'a').name = "n4".into();
    nodes.set_max_replicas(5);
    nodes.run(5);
    assert_eq!(nodes.voters(), ["n1", "n2", "n3", "n5"]);
}

#[test]
fn names_are_unique_and_plain() {
    let mut nodes = Nodes::settled("aaa", 3);
    let long = "x".repeat(64);
    nodes.start(4, 4, 'a').name = "n1".into();
    nodes.start(5, 5, 'a').name.clone_from(&long);
    nodes.start(6, 6, 'a').name.clone_from(&long);
    nodes.run(3);
    let names = [1, 4, 5, 6].map(|store_id| nodes.view(store_id).name);
    assert_eq!(names, ["n1", "n1-4", &long, &format!("{}-6", &long[..62])]);

    let group = nodes.group();
    for name in ["", "a b", "ä", &"x".repeat(65)] {
        let report = NodeReport { store_id: 4, name: name.into(), ..Default::default() };
        let refusal = nodes.leader.core.report_node(&report, &group, NOW).unwrap_err();
        assert!(matches!(refusal, Error::Invalid { field: "name", .. }), "{refusal}");
    }
}

#[test]
fn a_new_disk_takes_over_the_name_of_its_machine() {
    let mut nodes = Nodes::settled("aaa", 3);
    nodes.stop(3);
    nodes.run(DISCONNECT);
    nodes.start(4, 3, 'a');
    nodes.run(10);
    assert_eq!((nodes.view(4).name.as_str(), nodes.voters()), ("n3", vec!["n1", "n2", "n3"]));
}
