//! Stores without disk space: they are not written to, and their regions go on.

use raftstore::{DiskUsage, RegionError, StoreMsg};

use super::cluster::{Cluster, REGION};

fn set_disk(cluster: &mut Cluster, store: u64, usage: DiskUsage) {
    cluster.send(store, StoreMsg::DiskUsage(usage));
    cluster.tick(5);
}

#[test]
fn a_full_follower_gets_nothing_until_it_has_space() {
    // With the lower limit it needs a snapshot.
    for limit in [4096, 4] {
        let mut cluster = Cluster::led_by_with(1, |config| config.log_gc_count_limit = limit);
        set_disk(&mut cluster, 3, DiskUsage::Full);
        let before = cluster.status(3).raft;
        (0..50).for_each(|_| cluster.put(1, "k", "v"));
        cluster.tick(1000);
        let after = cluster.status(3).raft;
        assert_eq!((after.last_index, after.term), (before.last_index, before.term));
        assert_eq!(cluster.reader(1).full_follower(REGION), None);
        let report = cluster.node(1).seen.heartbeats.pop().unwrap();
        assert_eq!(
            (report.pending_peers.len(), report.down_peers.len()),
            (1, 0),
            "it can be moved"
        );
        set_disk(&mut cluster, 3, DiskUsage::Low);
        cluster.until_equal();
    }
}

#[test]
fn entries_are_committed_when_all_disks_are_full() {
    let mut cluster = Cluster::led_by(1);
    set_disk(&mut cluster, 3, DiskUsage::Exhausted);
    cluster.put(1, "k", "v");
    set_disk(&mut cluster, 2, DiskUsage::Exhausted);
    set_disk(&mut cluster, 1, DiskUsage::Exhausted);
    cluster.put(1, "k", "w");
    cluster.tick(10);
    assert_eq!(cluster.stored(3, "k"), None, "it has no space to catch up");
}

#[test]
fn a_full_follower_is_needed_while_another_one_is_down() {
    let mut cluster = Cluster::led_by(1);
    set_disk(&mut cluster, 3, DiskUsage::Full);
    cluster.put(1, "k", "v");
    cluster.isolate(2);
    cluster.tick(20);
    cluster.put(1, "k", "w");
    cluster.tick(100);
    assert_eq!(cluster.reader(1).full_follower(REGION), Some(3.into()));
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert_eq!(cluster.reader(1).full_follower(REGION), None);
}

#[test]
fn a_store_without_space_gives_its_leadership_up_and_gets_none() {
    let mut cluster = Cluster::led_by(1);
    cluster.until("an idle region", |cluster| cluster.status(1).idle);
    set_disk(&mut cluster, 1, DiskUsage::Low);
    let leader = cluster.leader();
    assert_ne!(leader, 1);
    let slot = cluster.ask_transfer(leader, 10);
    assert!(matches!(slot.take(), Some(Err(RegionError::Refused { .. }))));
}

fn until_idle(cluster: &mut Cluster) {
    cluster.until("an idle region", |cluster| cluster.stores().all(|s| cluster.status(s).idle));
}

#[test]
fn an_idle_region_takes_data_again_when_a_majority_has_space() {
    let mut cluster = Cluster::led_by(1);
    set_disk(&mut cluster, 2, DiskUsage::Full);
    set_disk(&mut cluster, 3, DiskUsage::Full);
    until_idle(&mut cluster);
    assert_eq!(cluster.reader(1).full_follower(REGION), Some(3.into()));
    set_disk(&mut cluster, 2, DiskUsage::Normal);
    assert_eq!(cluster.reader(1).full_follower(REGION), None);
}

#[test]
fn a_leader_without_space_leaves_when_the_others_can_lead_again() {
    let mut cluster = Cluster::led_by(1);
    (2..=3).for_each(|store| cluster.send(store, StoreMsg::ThreadBlocked(true)));
    until_idle(&mut cluster);
    set_disk(&mut cluster, 1, DiskUsage::Low);
    assert_eq!(cluster.leader(), 1);
    (2..=3).for_each(|store| cluster.send(store, StoreMsg::ThreadBlocked(false)));
    cluster.tick(5);
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn an_idle_leader_without_space_leaves_when_the_others_have_some() {
    let mut cluster = Cluster::led_by(1);
    (1..=3).rev().for_each(|store| set_disk(&mut cluster, store, DiskUsage::Low));
    until_idle(&mut cluster);
    (2..=3).for_each(|store| set_disk(&mut cluster, store, DiskUsage::Normal));
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn an_idle_leader_reports_a_follower_as_pending_while_it_is_full() {
    let mut cluster = Cluster::led_by(1);
    for (usage, pending) in [(DiskUsage::Full, 1), (DiskUsage::Normal, 0), (DiskUsage::Full, 1)] {
        set_disk(&mut cluster, 3, usage);
        cluster.tick(cluster.config.sleeping_heartbeat_ticks as usize);
        assert_eq!(cluster.node(1).seen.heartbeats.pop().unwrap().pending_peers.len(), pending);
    }
}

#[test]
fn a_region_becomes_idle_while_a_full_follower_lags() {
    let mut cluster = Cluster::led_by(1);
    set_disk(&mut cluster, 1, DiskUsage::Full);
    let leader = cluster.leader();
    cluster.put(leader, "k", "v");
    until_idle(&mut cluster);
    for _ in 0..cluster.config.sleeping_heartbeat_ticks {
        cluster.tick(1);
        assert!(cluster.status(leader).idle);
    }
    assert_eq!(cluster.stored(1, "k"), None);
    set_disk(&mut cluster, 1, DiskUsage::Normal);
    cluster.until_equal();
}

#[test]
fn a_full_follower_gets_the_entries_of_a_region_that_takes_only_deletions() {
    let mut cluster = Cluster::led_by(1);
    for (store, usage) in [(3, DiskUsage::Full), (2, DiskUsage::Low), (1, DiskUsage::Low)] {
        set_disk(&mut cluster, store, usage);
    }
    cluster.put(1, "k", "v");
    cluster.until_equal();
    assert_eq!(cluster.reader(1).full_follower(REGION), Some(3.into()), "new data are refused");
}
