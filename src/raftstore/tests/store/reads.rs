//! Reads return every write that was acknowledged before, with and without a lease.

use raftstore::{ReadMode, RegionError, Reply, StoreMsg};

use super::cluster::{Cluster, Slot, put};

fn read(permit: &raftstore::ReadPermit, cluster: &Cluster, store: u64, key: &str) -> String {
    permit.read(|_| cluster.stored(store, key)).unwrap().unwrap_or_default()
}

fn by_pings() -> Cluster {
    let mut cluster = Cluster::led_by_with(1, |config| config.reads = ReadMode::ReadIndex);
    cluster.put(1, "k", "v");
    cluster.tick(4);
    cluster
}

#[test]
fn a_lease_expires_without_pings() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    assert_eq!(cluster.lease_read(1, "k"), Some(Some("v".to_owned())));
    assert_eq!(cluster.lease_read(2, "k"), None, "a follower has none");
    cluster.now = cluster.now + cluster.lease();
    assert_eq!(cluster.lease_read(1, "k"), None, "whatever the store does meanwhile");
}

#[test]
fn a_lease_needs_no_disk() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(2).stall_log = true;
    cluster.node(3).stall_log = true;
    let write = cluster.write(1, put("k", "v"));
    cluster.tick(60);
    assert_eq!((write.take(), cluster.lease_read(1, "k")), (None, Some(None)));
}

#[test]
fn one_ping_to_one_follower_confirms_all_reads_of_a_turn() {
    let mut cluster = by_pings();
    assert_eq!(cluster.lease_read(1, "k"), None);
    let slots: Vec<Slot<_>> = (0..10).map(|_| cluster.ask_read(1)).collect();
    cluster.turn_only(1);
    let are_pings = cluster.wire.iter().map(|(_, message)| message.ping.is_some());
    assert_eq!(Vec::from_iter(are_pings), [true]);
    assert!(slots.iter().all(|slot| slot.take().is_none()));
    cluster.settle();
    for slot in slots {
        let permit = slot.take().unwrap().unwrap();
        assert_eq!(read(&permit, &cluster, 1, "k"), "v");
    }
}

#[test]
fn a_silent_follower_delays_reads_once_and_until_the_next_tick() {
    // One tick of two sends the periodic pings anyway.
    for (silent, phase) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
        let mut cluster = by_pings();
        cluster.tick(phase);
        cluster.isolate(silent);
        let first = cluster.ask_read(1);
        cluster.settle();
        cluster.tick(1);
        assert!(matches!(first.take(), Some(Ok(_))));
        cluster.tick(2);
        let second = cluster.ask_read(1);
        cluster.settle();
        assert!(matches!(second.take(), Some(Ok(_))));
    }
}

#[test]
fn a_ping_from_before_a_read_does_not_confirm_it() {
    let mut cluster = by_pings();
    let first = cluster.ask_read(1);
    cluster.turn_only(1);
    cluster.deliver();
    let second = cluster.ask_read(1);
    cluster.turn_only(2);
    cluster.turn_only(3);
    cluster.deliver();
    assert!(matches!(first.take(), Some(Ok(_))));
    assert!(second.take().is_none(), "the clock has not moved, but its ping is not even sent");
    cluster.settle();
    assert!(matches!(second.take(), Some(Ok(_))));
}

#[test]
fn a_read_sends_its_ping_while_an_earlier_one_is_unanswered() {
    let mut cluster = by_pings();
    let first = cluster.ask_read(1);
    cluster.turn_only(1);
    cluster.wire.clear();
    let second = cluster.ask_read(1);
    cluster.settle();
    assert!(matches!((first.take(), second.take()), (Some(Ok(_)), Some(Ok(_)))));
}

#[test]
fn pings_confirm_a_read_without_any_disk() {
    let mut cluster = by_pings();
    for store in 1..=3 {
        cluster.node(store).stall_log = true;
    }
    let _write = cluster.write(1, put("k", "w"));
    cluster.settle();
    let slot = cluster.ask_read(1);
    let now = cluster.now;
    for store in 1..=3 {
        let pings = cluster.node(store).store.ready_pings(now);
        cluster.wire.extend(pings.into_iter().map(|ping| (store.into(), ping)));
        cluster.deliver();
    }
    assert_eq!(read(&slot.take().unwrap().unwrap(), &cluster, 1, "k"), "v");
}

#[test]
fn the_only_voter_needs_no_ping() {
    let mut cluster = Cluster::of(1, &[1], |config| config.reads = ReadMode::ReadIndex);
    cluster.elect();
    cluster.put(1, "k", "v");
    assert_eq!(cluster.lease_read(1, "k"), Some(Some("v".to_owned())));
}

#[test]
fn a_store_attests_only_to_the_regions_that_later_pings_confirm() {
    let mut cluster = by_pings();
    let confirmed_regions = |cluster: &mut Cluster| {
        let (sender, replies) = std::sync::mpsc::channel();
        let reply = Reply::new(move |outcome| sender.send(outcome).unwrap());
        cluster.send(1, StoreMsg::ConfirmLeases(reply));
        assert_eq!(replies.try_recv(), Err(std::sync::mpsc::TryRecvError::Empty));
        cluster.tick(6);
        let last_ping = replies.try_recv().unwrap().unwrap();
        cluster.reader(1).leases(Some(last_ping), cluster.now).len()
    };
    assert_eq!(confirmed_regions(&mut cluster), 1);
    cluster.isolate(1);
    assert_eq!(confirmed_regions(&mut cluster), 0);
}

#[test]
fn a_read_waits_until_its_index_is_applied() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "old");
    // After a transfer that has failed, reads need a read index.
    cluster.begin_transfer(2);
    cluster.isolate(2);
    cluster.tick(20);
    cluster.node(1).stall_apply = true;
    let _write = cluster.write(1, put("k", "new"));
    cluster.settle();
    let slot = cluster.ask_read(1);
    cluster.settle();
    assert!(slot.take().is_none(), "committed, but not applied");
    cluster.node(1).stall_apply = false;
    cluster.settle();
    let permit = slot.take().unwrap().unwrap();
    assert_eq!(read(&permit, &cluster, 1, "k"), "new");
}

#[test]
fn a_leader_without_a_quorum_serves_no_read() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    cluster.isolate(1);
    let slot = cluster.ask_read(1);
    cluster.tick(8);
    assert_eq!(cluster.lease_read(1, "k"), None, "the lease is over before anybody may be elected");
    cluster.tick(40);
    let error = slot.take().expect("never left without an answer").unwrap_err();
    assert!(matches!(error, RegionError::NotLeader { .. } | RegionError::ReadIndexNotReady { .. }));
}

#[test]
fn a_read_survives_a_lost_round() {
    let mut cluster = by_pings();
    cluster.isolate(1);
    let slot = cluster.ask_read(1);
    // The read gives up on pings after six ticks, and then loses its first round of heartbeats.
    cluster.tick(7);
    cluster.blocked_links.clear();
    cluster.tick(6);
    assert!(matches!(slot.take(), Some(Ok(_))), "another round was started");
}

#[test]
fn a_transfer_ends_the_lease_for_the_rest_of_the_term() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    cluster.begin_transfer(2);
    cluster.isolate(2);
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.tick(20);
    assert_eq!(cluster.leader(), 1, "MsgTimeoutNow was lost");
    cluster.put(1, "k", "w");
    assert_eq!(cluster.lease_read(1, "k"), None, "it may still arrive");
    let slot = cluster.ask_read(1);
    cluster.settle();
    assert!(matches!(slot.take(), Some(Ok(_))), "a quorum can still be asked");
}
