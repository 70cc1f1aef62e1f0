//! Leaders leave a store that cannot serve, and stay where no other store is better.

use proto::metapb::Impairment;
use raft::Role;
use raftstore::command::WriteResult;
use raftstore::{RegionError, StoreMsg};

use super::cluster::{Cluster, put};
use super::ticks::idle_region;

fn pass_timeouts(cluster: &mut Cluster, count: usize) {
    cluster.tick(count * cluster.config.election_timeout_ticks as usize);
}

#[test]
fn an_idle_leader_leaves_blocked_threads_and_does_not_return() {
    let mut cluster = idle_region();
    cluster.send(1, StoreMsg::ThreadBlocked(true));
    cluster.tick(3);
    let leader = cluster.leader();
    assert_ne!(leader, 1);
    let answer = cluster.ask_transfer(leader, cluster.status(1).peer.id);
    assert!(matches!(answer.take(), Some(Err(RegionError::Refused { .. }))));
}

#[test]
fn an_idle_leader_whose_store_only_sends_is_replaced_without_a_request() {
    let mut cluster = idle_region();
    cluster.blocked_links.extend([(2, 1), (3, 1)]);
    pass_timeouts(&mut cluster, 7);
    assert_eq!(cluster.nodes[0].store.impairment(), Impairment::Unreached);
    assert_ne!(cluster.status(1).raft.role, Role::Leader);
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn a_leader_without_a_scheduler_leaves_only_for_a_store_that_has_one() {
    let mut cluster = idle_region();
    let term = cluster.status(1).raft.term;
    (1..=3).for_each(|store| cluster.send(store, StoreMsg::SchedulerReachable(false)));
    pass_timeouts(&mut cluster, 20);
    cluster.send(3, StoreMsg::SchedulerReachable(true));
    // A scheduler that returns is not reached by all at the same moment.
    pass_timeouts(&mut cluster, 4);
    assert_eq!((cluster.leader(), cluster.status(1).raft.term), (1, term));
    pass_timeouts(&mut cluster, 6);
    assert_eq!(cluster.leader(), 3);
}

#[test]
fn a_leader_keeps_followers_whose_syncs_outlast_election_timeouts() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    (1..=3).for_each(|store| cluster.node(store).stall_log = true);
    let waiting = cluster.write(1, put("k", "v"));
    pass_timeouts(&mut cluster, 6);
    (1..=3).for_each(|store| cluster.node(store).stall_log = false);
    cluster.settle();
    assert_eq!(waiting.take(), Some(Ok(WriteResult::Applied)));
    assert_eq!((cluster.leader(), cluster.status(1).raft.term), (1, term));
}

#[test]
fn a_leader_whose_only_follower_never_finishes_a_sync_makes_way_for_a_majority() {
    let mut cluster = Cluster::of(5, &[1, 2, 3, 4, 5], |_| {});
    cluster.elect();
    cluster.move_lead(1);
    cluster.node(2).stall_log = true;
    cluster.blocked_links.extend([(1, 4), (4, 1), (1, 5), (5, 1)]);
    let _waiting = cluster.write(1, put("k", "v"));
    pass_timeouts(&mut cluster, 22);
    let leader = cluster.leader();
    assert_ne!(leader, 1);
    cluster.put(leader, "after", "v");
}

#[test]
fn a_store_that_nobody_has_reached_since_its_start_is_unreached() {
    let mut cluster = idle_region();
    cluster.crash(3);
    cluster.blocked_links.extend([(1, 3), (2, 3)]);
    cluster.restart(3);
    pass_timeouts(&mut cluster, 2);
    assert_eq!(cluster.nodes[2].store.impairment(), Impairment::Unreached);
    cluster.blocked_links.clear();
    pass_timeouts(&mut cluster, 4);
    assert_eq!(cluster.nodes[2].store.impairment(), Impairment::None);
}
