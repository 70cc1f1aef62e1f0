//! Changes of leadership: every waiting client is answered, and no acknowledged write is lost.

use raftstore::command::WriteResult;
use raftstore::{RegionError, StoreMsg};

use super::cluster::{Cluster, Slot, header, put};

#[test]
fn a_deposed_leader_answers_its_pending_requests() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(1);
    let proposed = cluster.write(1, put("k", "lost"));
    let read = cluster.ask_read(1);
    cluster.settle();
    assert!(proposed.take().is_none());
    let leader = {
        cluster.node(1).down = true;
        let leader = cluster.elect();
        cluster.node(1).down = false;
        leader
    };
    cluster.put(leader, "k", "kept");
    cluster.blocked_links.clear();
    cluster.tick(6);
    assert_eq!(proposed.take(), Some(Err(RegionError::StaleCommand)));
    assert!(matches!(read.take(), Some(Err(RegionError::NotLeader { .. }))));
    assert_eq!(cluster.stored(1, "k").as_deref(), Some("kept"));
}

#[test]
fn the_hint_names_the_leader_only_when_it_is_known() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(1);
    // One election timeout passes until the ticks of an idle leader begin.
    cluster.tick(3 * cluster.config.election_timeout_ticks as usize);
    let slot = cluster.write(1, put("k", "v"));
    let Some(Err(RegionError::NotLeader { leader, .. })) = slot.take() else {
        panic!("an isolated leader steps down");
    };
    assert_eq!(leader, None);
}

#[test]
fn during_a_transfer_requests_are_refused_without_a_leader_hint() {
    let mut cluster = Cluster::led_by(1);
    cluster.begin_transfer(3);
    cluster.isolate(3);
    let write = cluster.write(1, put("k", "v"));
    let refused = write.take().expect("at once").unwrap_err();
    assert_eq!(refused, RegionError::NotLeader { region: super::cluster::REGION, leader: None });
    cluster.tick(20);
    cluster.put(1, "k", "v");
}

#[test]
fn a_leader_serves_while_the_target_of_a_transfer_is_unreachable_or_stopping() {
    for is_stopping in [false, true] {
        let mut cluster = Cluster::led_by(1);
        cluster.put(1, "k", "v");
        let term = cluster.status(1).raft.term;
        match is_stopping {
            true => cluster.send(3, StoreMsg::Drain),
            false => cluster.isolate(3),
        }
        cluster.ask_transfer(1, 30);
        for _ in 0..2 * cluster.config.election_timeout_ticks {
            cluster.put(1, "k", "v");
            assert!(cluster.lease_read(1, "k").is_some());
            cluster.tick(1);
        }
        cluster.blocked_links.clear();
        cluster.tick(4);
        assert_eq!((cluster.leader(), cluster.status(1).raft.term), (1, term), "it was given up");
    }
}

#[test]
fn the_lease_returns_after_a_transfer_whose_target_has_not_caught_up() {
    let mut cluster = Cluster::led_by(1);
    cluster.entries_blocked = Some(3);
    cluster.put(1, "k", "v");
    cluster.begin_transfer(3);
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.tick(20);
    cluster.put(1, "k", "w");
    assert_eq!(cluster.lease_read(1, "k"), Some(Some("w".to_owned())));
}

/// Store 1 transfers its leadership to store 2, which alone has got its last write, and steps down.
fn transfer_with_an_uncommitted_write() -> (Cluster, Slot<WriteResult>) {
    let mut cluster = Cluster::led_by(1);
    cluster.node(1).stall_log = true;
    cluster.entries_blocked = Some(3);
    let write = cluster.write(1, put("k", "v"));
    cluster.settle();
    cluster.ask_transfer(1, 20);
    cluster.settle();
    assert_eq!(cluster.leader(), 2);
    assert_eq!(write.take(), None);
    (cluster, write)
}

#[test]
fn a_write_that_is_committed_after_a_transfer_is_acknowledged() {
    let (mut cluster, write) = transfer_with_an_uncommitted_write();
    cluster.node(1).stall_log = false;
    cluster.tick(4);
    assert_eq!(write.take(), Some(Ok(WriteResult::Applied)));
}

#[test]
fn after_a_transfer_a_write_waits_for_an_election_timeout_at_most() {
    let (mut cluster, write) = transfer_with_an_uncommitted_write();
    cluster.isolate(1);
    cluster.tick(cluster.config.election_timeout_ticks as usize);
    assert_eq!(write.take(), Some(Err(RegionError::StaleCommand)));
}

/// Store 1 proposes two writes, and steps down. Only the first awaits its outcome.
fn step_down_with_an_awaited_write() -> (Cluster, Slot<WriteResult>) {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(1);
    cluster.isolate(2);
    let (awaited, reply) = Slot::new();
    let request = put("k", "v");
    let reply = reply.awaiting_outcome(true);
    cluster.send(1, StoreMsg::Write(raftstore::WriteRequest { header: header(), request, reply }));
    let repeatable = cluster.write(1, put("other", "v"));
    cluster.tick(4 * cluster.config.election_timeout_ticks as usize);
    assert_eq!((awaited.take(), repeatable.take()), (None, Some(Err(RegionError::StaleCommand))));
    (cluster, awaited)
}

#[test]
fn a_write_that_awaits_its_outcome_is_acknowledged_in_a_later_term() {
    let (mut cluster, write) = step_down_with_an_awaited_write();
    cluster.node(3).down = true;
    cluster.blocked_links.clear();
    assert_eq!(cluster.elect(), 1);
    assert_eq!(write.take(), Some(Ok(WriteResult::Applied)));
}

#[test]
fn a_write_awaits_its_outcome_until_it_is_overwritten_or_ten_timeouts_have_passed() {
    for is_overwritten in [true, false] {
        let (mut cluster, write) = step_down_with_an_awaited_write();
        let timeout = cluster.config.election_timeout_ticks as usize;
        if is_overwritten {
            cluster.blocked_links.retain(|(from, to)| *from == 1 || *to == 1);
            cluster.elect();
            cluster.blocked_links.clear();
        }
        cluster.tick(if is_overwritten { timeout } else { 7 * timeout });
        assert_eq!(write.take(), Some(Err(RegionError::StaleCommand)));
    }
}

#[test]
fn a_transfer_to_a_store_without_a_peer_is_refused() {
    let mut cluster = Cluster::led_by(1);
    let slot = cluster.ask_transfer(1, 99);
    assert!(matches!(slot.take(), Some(Err(RegionError::MismatchPeerId { .. }))));
}

#[test]
fn a_draining_store_transfers_its_leaderships() {
    let mut cluster = Cluster::led_by(2);
    cluster.put(2, "k", "v");
    cluster.send(2, StoreMsg::Drain);
    cluster.settle();
    assert!(cluster.node(2).seen.drained);
    let leader = cluster.leader();
    assert_ne!(leader, 2);
    cluster.put(leader, "k", "w");
}

#[test]
fn a_draining_store_does_not_wait_if_all_others_are_stopping() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    (1..=3).for_each(|store| cluster.send(store, StoreMsg::Drain));
    cluster.tick(2);
    assert!(cluster.node(1).seen.drained);
}

#[test]
fn a_draining_store_tries_the_next_peer_if_the_first_is_stopping() {
    for stopping in [2, 3] {
        let mut cluster = Cluster::led_by(1);
        cluster.put(1, "k", "v");
        cluster.send(stopping, StoreMsg::Drain);
        cluster.send(1, StoreMsg::Drain);
        cluster.tick(4);
        assert_eq!(cluster.leader(), 5 - stopping);
    }
}

#[test]
fn a_new_leader_sends_a_region_heartbeat_at_once_and_then_regularly() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.region_heartbeat_ticks = 50;
        config.hibernate_ticks = 0;
    });
    assert!(!cluster.node(1).seen.heartbeats.is_empty());
    cluster.node(1).seen.heartbeats.clear();
    cluster.isolate(3);
    cluster.tick(50);
    let heartbeats = std::mem::take(&mut cluster.node(1).seen.heartbeats);
    assert_eq!(heartbeats.len(), 1);
    assert_eq!(heartbeats[0].leader.store_id, 1);
    cluster.tick(50);
    let heartbeats = std::mem::take(&mut cluster.node(1).seen.heartbeats);
    assert_eq!(heartbeats[0].down_peers.iter().map(|(p, _)| p.store_id).collect::<Vec<_>>(), [3]);
}

#[test]
fn acknowledged_writes_survive_the_loss_of_every_unsynced_byte() {
    let mut cluster = Cluster::led_by(1);
    for i in 0..20 {
        cluster.put(1, &format!("k{i}"), "v");
    }
    cluster.crash_and_restart(&[1, 2, 3]);
    let leader = cluster.elect();
    for i in 0..20 {
        assert_eq!(cluster.stored(leader, &format!("k{i}")).as_deref(), Some("v"));
    }
    cluster.put(leader, "more", "v");
}
