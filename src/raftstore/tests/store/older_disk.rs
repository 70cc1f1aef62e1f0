//! A store comes back with an older copy of its disk.

use std::sync::Arc;

use raftstore::{RegionFilter, StoreMsg};

use super::cluster::{Cluster, put};
use super::members::ID;
use super::snapshots::small_log;

/// Store 3 has acknowledged 20 entries that it does not have any more.
fn with_older_disk() -> Cluster {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "early", "v");
    cluster.tick(3);
    let older = cluster.node(3).engine.clone_durable();
    for number in 0..20 {
        cluster.put(1, &format!("k{number}"), "v");
    }
    cluster.tick(3);
    cluster.crash(3);
    cluster.node(3).engine = Arc::new(older);
    cluster.restart(3);
    // The leader goes on sending.
    for number in 0..60 {
        cluster.put(1, &format!("k{number}"), "w");
        cluster.tick(1);
    }
    cluster
}

#[test]
fn its_peer_says_so_and_its_leader_reports_it_as_down() {
    let mut cluster = with_older_disk();
    let lost = cluster.status(3).lost_entries.expect("it has lost entries");
    assert!(lost > cluster.status(3).raft.last_index);
    assert_eq!(cluster.status(2).lost_entries, None);
    assert_eq!(down_stores(&mut cluster), [3]);
}

/// The stores whose peers the leader reports as down.
fn down_stores(cluster: &mut Cluster) -> Vec<u64> {
    let leader = cluster.leader_of(ID).expect("led");
    cluster.node(leader).seen.heartbeats.clear();
    cluster.send(leader, StoreMsg::ReportRegions);
    cluster.tick(25);
    let report = cluster.node(leader).seen.heartbeats.last().expect("the leader reports");
    report.down_peers.iter().map(|(peer, _)| peer.store_id).collect()
}

#[test]
fn its_peer_counts_neither_for_commits_nor_for_elections() {
    let mut cluster = with_older_disk();
    cluster.isolate(2);
    let write = cluster.write(1, put("k", "v"));
    cluster.tick(100);
    assert!(!matches!(write.take(), Some(Ok(_))), "one of three has the entry");
    cluster.blocked_links.clear();
    cluster.isolate(1);
    cluster.tick(200);
    for store in [2, 3] {
        assert_ne!(cluster.status(store).raft.role, raft::Role::Leader, "store {store}");
    }
    cluster.blocked_links.clear();
    cluster.elect();
}

#[test]
fn its_peer_does_not_vote_after_a_restart() {
    let mut cluster = with_older_disk();
    let lost = cluster.status(3).lost_entries;
    cluster.crash(1);
    cluster.crash_and_restart(&[3]);
    cluster.tick(200);
    assert_eq!(cluster.leader_of(ID), None);
    assert_eq!(cluster.status(3).lost_entries, lost);
}

#[test]
fn its_peer_is_reported_for_replacement_and_a_new_one_follows() {
    let mut cluster = with_older_disk();
    let damaged = cluster.node(3).store.status_of(RegionFilter::Damaged).regions;
    let reported = damaged[0].damaged_peer().expect("the scheduler is told");
    assert!(reported.has_lost_entries);
    cluster.remove_peer(reported.peer.unwrap().id, 3);
    cluster.until_gone(3);
    cluster.add_peer(900, 3);
    cluster.crash_and_restart(&[3]);
    cluster.until("the new peer follows", |cluster| cluster.follows(3));
    assert_eq!(cluster.status(3).damaged_peer(), None);
}

#[test]
fn a_peer_with_entries_that_a_later_leader_lacks_says_so_and_keeps_them() {
    // The log of the later leader is shorter than that of store 1, or longer, or compacted.
    for later_writes in [0, 20, 200] {
        let mut cluster = Cluster::led_by_with(1, |config| {
            if later_writes == 200 {
                small_log(config);
            }
        });
        let older = cluster.node(2).engine.clone_durable();
        cluster.crash(3);
        for number in 0..5 {
            cluster.put(1, &format!("k{number}"), "acknowledged");
        }
        cluster.tick(3);
        cluster.isolate(1);
        cluster.crash(2);
        cluster.node(2).engine = Arc::new(older);
        cluster.restart(2);
        cluster.restart(3);
        cluster.tick(100);
        let leader = cluster.leader_of(ID).expect("stores 2 and 3 are a majority");
        for _ in 0..later_writes {
            cluster.put(leader, "later", "v");
        }
        if later_writes == 200 {
            cluster.move_lead(5 - leader);
            cluster.tick(30);
            let first_index = cluster.status(5 - leader).raft.first_index;
            assert!(first_index > cluster.status(1).raft.last_index, "store 1 needs a snapshot");
        }
        cluster.blocked_links.clear();
        cluster.tick(100);
        assert!(cluster.status(1).has_diverged(), "after {later_writes} writes");
        cluster.crash_and_restart(&[1]);
        assert!(cluster.status(1).damaged_peer().expect("the scheduler is told").has_diverged);
        assert_eq!(cluster.stored(1, "k4").as_deref(), Some("acknowledged"));
    }
    assert!(!with_older_disk().status(3).has_diverged());
}

#[test]
fn a_peer_that_answers_but_takes_no_entries_is_reported_as_down() {
    let mut cluster = Cluster::led_by(1);
    cluster.entries_blocked = Some(3);
    cluster.put(1, "k", "v");
    cluster.tick(400);
    assert_eq!(down_stores(&mut cluster), [], "it may only be slow");
    cluster.tick(500);
    assert_eq!(down_stores(&mut cluster), [3]);
    cluster.entries_blocked = None;
    cluster.tick(50);
    assert_eq!(down_stores(&mut cluster), []);
}

#[test]
fn a_missing_peer_of_an_idle_region_is_reported_as_down() {
    // A restart that the leader's store notices, and one that it does not.
    for (away_ticks, wait_ticks) in [(30, 100), (0, 1300)] {
        let mut cluster = Cluster::with_members(3, &[1, 2]);
        let older = cluster.node(3).engine.clone_durable();
        cluster.add_peer(900, 3);
        cluster.until("an idle region", |cluster| {
            cluster.stores().all(|store| cluster.status(store).idle)
        });
        cluster.crash(3);
        cluster.tick(away_ticks);
        cluster.node(3).engine = Arc::new(older);
        cluster.restart(3);
        cluster.tick(wait_ticks);
        assert_eq!(down_stores(&mut cluster), [3], "away for {away_ticks} ticks");
    }
}
