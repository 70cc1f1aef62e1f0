//! The log is compacted, and a peer that needs compacted entries gets a snapshot.

use raftstore::Config;
use raftstore::command::WriteResult;
use raftstore::snapshot::SnapshotFiles;

use super::cluster::{Cluster, put};

pub(crate) fn small_log(config: &mut Config) {
    config.log_gc_count_limit = 10;
    config.log_gc_ticks = 2;
}

fn write_many(cluster: &mut Cluster, leader: u64, count: usize) {
    for i in 0..count {
        cluster.put(leader, &format!("k{i}"), &format!("v{i}"));
    }
}

/// Isolates store 3, and writes until the leader has compacted the entries that it lacks.
fn leave_behind(cluster: &mut Cluster) {
    cluster.isolate(3);
    write_many(cluster, 1, 200);
    cluster.tick(30);
}

#[test]
fn the_log_is_compacted_on_every_peer() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    write_many(&mut cluster, 1, 50);
    cluster.tick(10);
    for store in 1..=3 {
        let status = cluster.status(store);
        let kept = status.raft.last_index.next().distance_from(status.raft.first_index);
        assert!(kept <= 15, "store {store} keeps {kept} entries");
    }
    cluster.crash_and_restart(&[2]);
    cluster.put(1, "k", "v");
    cluster.tick(6);
    assert_eq!(cluster.stored(2, "k").as_deref(), Some("v"));
}

#[test]
fn large_entries_leave_the_log_without_a_tick_once_all_peers_have_them() {
    let mut cluster = Cluster::led_by(1);
    let value = "v".repeat(100 << 10);
    (0..40).for_each(|_| cluster.put(1, "k", &value));
    let log = cluster.status(1).raft;
    let kept = log.last_index.distance_from(log.first_index);
    assert!(kept <= 10, "the leader keeps {kept} entries");

    cluster.node(3).stall_log = true;
    (0..40).for_each(|_| cluster.put(1, "k", &value));
    assert!(cluster.status(1).raft.first_index <= log.last_index.next(), "a peer needs these");
}

#[test]
fn an_idle_region_keeps_no_large_entries() {
    let mut cluster = Cluster::led_by_with(1, |config| config.log_gc_ticks = 2);
    (0..4).for_each(|_| cluster.put(1, "k", &"v".repeat(200 << 10)));
    let last_put = cluster.status(1).raft.last_index;
    cluster.tick(20);
    for store in 1..=3 {
        assert!(cluster.status(store).raft.first_index > last_put, "store {store}");
    }
    let last = cluster.status(1).raft.last_index;
    cluster.tick(20);
    assert_eq!(cluster.status(1).raft.last_index, last, "the compactions end");
}

#[test]
fn a_peer_that_was_unreachable_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.put(1, "early", "v");
    leave_behind(&mut cluster);
    assert!(cluster.status(1).raft.first_index > cluster.status(3).raft.last_index);
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v199"));
    assert_eq!(cluster.stored(3, "early").as_deref(), Some("v"));
    assert_eq!(cluster.status(3).state_hash, cluster.status(1).state_hash);
    assert_eq!(cluster.node(3).store.status().counters.snapshots_installed, 1);
    cluster.put(1, "late", "v");
    cluster.tick(6);
    assert_eq!(cluster.stored(3, "late").as_deref(), Some("v"));
    cluster.crash_and_restart(&[3]);
    cluster.tick(5);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v199"));
}

#[test]
fn a_snapshot_that_is_lost_is_sent_again() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    leave_behind(&mut cluster);
    // Responses arrive, snapshots do not.
    cluster.blocked_links.clear();
    cluster.node(3).stall_log = true;
    cluster.tick(3);
    cluster.crash_and_restart(&[3]);
    cluster.tick(40);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v199"));
}

#[test]
fn an_installation_waits_for_the_applier() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.node(3).stall_apply = true;
    write_many(&mut cluster, 1, 5);
    leave_behind(&mut cluster);
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert!(cluster.status(3).installing, "the applier still has older entries pending");
    assert_eq!(cluster.stored(3, "k199"), None);
    cluster.put(1, "late", "v");
    cluster.node(3).stall_apply = false;
    cluster.tick(5);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v199"));
    assert_eq!(cluster.stored(3, "late").as_deref(), Some("v"), "what came meanwhile follows");
    assert_eq!(cluster.status(3).state_hash, cluster.status(1).state_hash);
}

#[test]
fn a_crash_after_the_marker_finishes_the_installation_at_the_next_start() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.node(3).stall_apply = true;
    write_many(&mut cluster, 1, 5);
    leave_behind(&mut cluster);
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert!(cluster.status(3).installing);
    cluster.crash_and_restart(&[3]);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v199"), "before anything else");
    cluster.tick(5);
    assert_eq!(cluster.status(3).state_hash, cluster.status(1).state_hash);
}

#[test]
fn a_crash_before_the_marker_leaves_the_old_peer() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    write_many(&mut cluster, 1, 5);
    cluster.tick(2);
    let before = cluster.status(3).raft.last_index;
    leave_behind(&mut cluster);
    cluster.blocked_links.clear();
    cluster.node(3).stall_log = true;
    cluster.tick(8);
    assert!(cluster.status(3).installing);
    cluster.crash(3);
    cluster.isolate(3);
    cluster.restart(3);
    assert_eq!(cluster.status(3).raft.last_index, before, "its log is as it was");
    assert_eq!(cluster.stored(3, "k199"), None);
    assert_eq!(cluster.node(3).files.list().unwrap(), [], "the unused file is deleted");
    cluster.blocked_links.clear();
    cluster.tick(40);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v199"));
}

#[test]
fn a_second_installation_waits_until_the_first_is_registered() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    leave_behind(&mut cluster);
    cluster.node(3).stall_apply = true;
    cluster.blocked_links.clear();
    cluster.tick(20);
    let installed =
        |cluster: &mut Cluster| cluster.node(3).store.status().counters.snapshots_installed;
    assert_eq!(installed(&mut cluster), 1);
    leave_behind(&mut cluster);
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert_eq!(installed(&mut cluster), 1, "the applier has not registered the first");
    cluster.node(3).stall_apply = false;
    cluster.tick(20);
    assert_eq!(installed(&mut cluster), 2);
    assert_eq!(cluster.status(3).state_hash, cluster.status(1).state_hash);
}

#[test]
fn a_leader_that_still_installs_its_snapshot_acknowledges_writes_afterwards() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.node(3).stall_installs = true;
    leave_behind(&mut cluster);
    cluster.blocked_links.clear();
    cluster.tick(20);
    cluster.move_lead(3);
    assert!(cluster.status(3).installing);
    let write = cluster.write(3, put("late", "v"));
    cluster.settle();
    cluster.node(3).stall_installs = false;
    cluster.tick(5);
    assert_eq!(write.take(), Some(Ok(WriteResult::Applied)));
}
