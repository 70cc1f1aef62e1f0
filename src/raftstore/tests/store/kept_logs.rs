//! How much log a leader keeps for a peer that is absent, or that gets a snapshot.

use raftstore::{DiskUsage, StoreMsg};

use super::cluster::Cluster;
use super::snapshots::small_log;

/// Overwrites one key, with this many bytes in all.
fn overwrite(cluster: &mut Cluster, bytes: usize) {
    let value = "v".repeat(64 << 10);
    (0..bytes / value.len()).for_each(|_| cluster.put(1, "k", &value));
    cluster.tick(60);
}

fn kept_entries(cluster: &Cluster) -> u64 {
    let log = cluster.status(1).raft;
    log.last_index.next().distance_from(log.first_index)
}

/// Lets store 3 return, and counts the snapshots that it has needed.
fn snapshots_to_catch_up(cluster: &mut Cluster) -> u64 {
    cluster.blocked_links.clear();
    cluster.tick(60);
    assert_eq!(cluster.status(3).state_hash, cluster.status(1).state_hash);
    cluster.node(3).store.status().counters.snapshots_installed
}

#[test]
fn many_small_entries_cost_no_snapshot() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(3);
    (0..5000).for_each(|number| cluster.put(1, "counter", &number.to_string()));
    cluster.tick(60);
    assert_eq!(snapshots_to_catch_up(&mut cluster), 0);
}

#[test]
fn the_log_for_an_absent_peer_grows_to_the_size_of_the_region() {
    for (missed_bytes, snapshots) in [(6 << 20, 0), (12 << 20, 1)] {
        let mut cluster = Cluster::led_by_with(1, |config| config.split_check_ticks = 5);
        (0..8).for_each(|number| cluster.put(1, &format!("row{number}"), &"v".repeat(1 << 20)));
        cluster.tick(60);
        cluster.isolate(3);
        overwrite(&mut cluster, missed_bytes);
        assert_eq!(snapshots_to_catch_up(&mut cluster), snapshots, "{missed_bytes} bytes");
    }
}

#[test]
fn absent_peers_get_half_of_the_total_and_nothing_once_they_need_a_snapshot() {
    let mut cluster = Cluster::led_by_with(1, |config| config.log_gc_total_bytes = 4 << 20);
    cluster.isolate(3);
    overwrite(&mut cluster, 2 << 20);
    assert!(kept_entries(&cluster) >= 32);
    for _ in 0..2 {
        overwrite(&mut cluster, 1 << 20);
        assert!(kept_entries(&cluster) < 8);
    }
    assert_eq!(snapshots_to_catch_up(&mut cluster), 1);
}

#[test]
fn a_log_of_few_large_entries_is_compacted_after_a_restart() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(3);
    overwrite(&mut cluster, 1 << 20);
    cluster.crash_and_restart(&[1, 2]);
    cluster.tick(100);
    assert!(kept_entries(&cluster) >= 16);
    assert_eq!(snapshots_to_catch_up(&mut cluster), 0);

    cluster.tick(1300);
    assert!(kept_entries(&cluster) < 4);
}

#[test]
fn a_low_disk_ends_the_log_for_an_absent_peer() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(3);
    overwrite(&mut cluster, 2 << 20);
    assert!(kept_entries(&cluster) >= 32);
    cluster.until("an idle region", |cluster| cluster.status(1).idle);
    cluster.send(2, StoreMsg::DiskUsage(DiskUsage::Low));
    cluster.tick(60);
    assert!(kept_entries(&cluster) < 8);
}

#[test]
fn the_writes_during_a_snapshot_cost_no_second_one() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.isolate(3);
    overwrite(&mut cluster, 1 << 20);
    cluster.blocked_links.clear();
    cluster.node(1).stall_snapshots = true;
    cluster.tick(20);
    assert_eq!(cluster.node(1).seen.snapshots.len(), 1);
    for _ in 0..50 {
        (0..10).for_each(|_| cluster.put(1, "k", "v"));
        cluster.tick(1);
    }
    cluster.node(1).stall_snapshots = false;
    assert_eq!(snapshots_to_catch_up(&mut cluster), 1);
    assert!(kept_entries(&cluster) <= 15);
}

#[test]
fn a_peer_that_lacks_few_but_large_entries_is_reported_until_it_has_them() {
    let mut cluster = Cluster::led_by_with(1, |config| config.region_heartbeat_ticks = 10);
    let reported = |cluster: &mut Cluster| {
        let pending = cluster.node(1).seen.heartbeats.last().unwrap().pending_peers.len();
        (pending, cluster.status(1).far_behind.len())
    };
    cluster.entries_blocked = Some(3);
    overwrite(&mut cluster, 6 << 20);
    assert_eq!(reported(&mut cluster), (0, 0));
    overwrite(&mut cluster, 6 << 20);
    assert_eq!(reported(&mut cluster), (1, 1));
    cluster.entries_blocked = None;
    assert_eq!(snapshots_to_catch_up(&mut cluster), 0);
    assert_eq!(reported(&mut cluster), (0, 0));
}
