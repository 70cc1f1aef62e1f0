//! All peers of a region compare their data.

use engine::{Cf, Engine, WriteBatch};
use raftstore::command::WriteResult;
use raftstore::keys::{self, RawCf};
use raftstore::msg::ConsistencyHash;
use raftstore::{RegionError, RegionFilter, StoreMsg};

use super::cluster::{Cluster, Slot, append, header};
use super::splits::open_session;

fn check(cluster: &mut Cluster, store: u64) -> Slot<ConsistencyHash> {
    let (slot, reply) = Slot::new();
    cluster.send(store, StoreMsg::CheckConsistency { header: header(), reply });
    // The followers learn with the next heartbeat that they have to hash their data.
    cluster.tick(4);
    slot
}

fn poisoned(cluster: &Cluster) -> Vec<u64> {
    let stopped = cluster.nodes.iter().filter(|node| node.store.status().poisoned.is_some());
    stopped.map(|node| node.id.get()).collect()
}

#[test]
fn equal_peers_agree_and_the_leader_reports_the_index() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    cluster.write_applied(1, open_session(9));
    let appended = cluster.write(1, append("k", "w", 9, 1));
    cluster.settle();
    assert_eq!(appended.take(), Some(Ok(WriteResult::Appended { value_bytes: 2 })));
    let before = cluster.status(1).applied_index;
    let answer = check(&mut cluster, 1).take().expect("answered").expect("agreed");
    assert_eq!(answer.index, before.next());
    assert_eq!((answer.damaged, answer.silent), (vec![], vec![]));
    // Followers learn of the commit with the next heartbeat.
    cluster.tick(4);
    assert_eq!(poisoned(&cluster), [0; 0]);
    assert_eq!(cluster.status(3).applied_index, cluster.status(1).applied_index);
}

/// Changes a byte of a value on one store.
fn flip(cluster: &mut Cluster, store: u64, value: &'static str) {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, keys::raw(RawCf::Default, b"k"), value);
    cluster.node(store).engine.write(&batch).unwrap();
}

fn damaged(cluster: &Cluster) -> Vec<u64> {
    let reports_damage = |store: &u64| {
        let selected = cluster.nodes[*store as usize - 1].store.status_of(RegionFilter::Damaged);
        assert_eq!(selected.regions.len(), cluster.status(*store).damage.iter().count());
        !selected.regions.is_empty()
    };
    cluster.stores().filter(reports_damage).collect()
}

#[test]
fn a_flipped_byte_stops_the_peer_that_holds_it_for_good() {
    for late in [false, true] {
        let mut cluster = Cluster::led_by(1);
        cluster.put(1, "k", "value");
        cluster.tick(4);
        flip(&mut cluster, 3, "valuf");
        cluster.node(3).stall_apply = late;
        let slot = check(&mut cluster, 1);
        assert_eq!(slot.take().is_none(), late, "3 is alive, so its hash is awaited");
        cluster.tick(if late { 210 } else { 4 });
        cluster.node(3).stall_apply = false;
        cluster.settle();
        assert_eq!(damaged(&cluster), [3], "late: {late}");
        let [alarm] = &cluster.node(3).seen.alarms[..] else { panic!("one alarm") };
        assert!(alarm.starts_with("region 2: the data of peer 30 differ"), "{alarm}");
        cluster.crash_and_restart(&[3]);
        assert_eq!(damaged(&cluster), [3], "late: {late}");
        assert_eq!(poisoned(&cluster), [0; 0]);
        cluster.put(1, "k", "w");
    }
}

#[test]
fn a_restart_between_the_hash_and_the_verdict_does_not_hide_the_damage() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "value");
    cluster.tick(4);
    flip(&mut cluster, 3, "valuf");
    cluster.node(2).stall_apply = true;
    let slot = check(&mut cluster, 1);
    // The entry that asks for the hash is not applied again.
    cluster.node(3).engine.sync().unwrap();
    cluster.crash_and_restart(&[3]);
    cluster.node(2).stall_apply = false;
    cluster.tick(4);
    assert_eq!(slot.take().unwrap().unwrap().damaged.len(), 1);
    assert_eq!(damaged(&cluster), [3]);
    assert_eq!(cluster.node(3).seen.alarms.len(), 1);
}

#[test]
fn a_damaged_leader_is_outvoted_and_hands_its_leadership_over() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "value");
    cluster.tick(4);
    flip(&mut cluster, 1, "valuf");
    let answer = check(&mut cluster, 1).take().expect("answered").expect("there is a majority");
    assert_eq!(answer.damaged.iter().map(|peer| peer.store_id).collect::<Vec<_>>(), [1]);
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.tick(4);
    assert_eq!(damaged(&cluster), [1]);
    let leader = cluster.leader();
    assert_ne!(leader, 1);
    cluster.put(leader, "k", "w");
}

#[test]
fn a_damaged_peer_that_is_elected_serves_nothing() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "value");
    cluster.tick(4);
    flip(&mut cluster, 3, "valuf");
    let answer = check(&mut cluster, 1).take().expect("answered").expect("there is a majority");
    assert_eq!(answer.damaged.len(), 1);
    cluster.tick(4);
    let slot = cluster.ask_transfer(1, 30);
    cluster.settle();
    assert_eq!((slot.take(), cluster.leader()), (Some(Ok(())), 3));
    assert_eq!(cluster.lease_read(3, "k"), None);
    let refused = cluster.write(3, append("k", "w", 9, 1)).take();
    assert!(matches!(refused, Some(Err(RegionError::NotLeader { .. }))), "{refused:?}");
    cluster.tick(20);
    assert_ne!(cluster.leader(), 3);
}

#[test]
fn two_damaged_peers_hand_the_leadership_to_the_third() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "value");
    // A check finds one damaged peer of three at most.
    for store in [3, 2] {
        cluster.tick(4);
        flip(&mut cluster, store, "valuf");
        let answer = check(&mut cluster, 1).take().expect("answered").expect("there is a majority");
        assert!(answer.damaged.iter().any(|peer| peer.store_id == store));
        flip(&mut cluster, store, "value");
    }
    cluster.tick(4);
    assert_eq!(damaged(&cluster), [2, 3]);
    cluster.ask_transfer(1, 20);
    cluster.settle();
    assert_eq!(cluster.leader(), 2);
    cluster.tick(20);
    assert_eq!(cluster.leader(), 1);
    cluster.put(1, "k", "w");
}

#[test]
fn without_a_majority_nobody_is_stopped_and_an_alarm_is_raised() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "value");
    cluster.tick(4);
    flip(&mut cluster, 2, "valug");
    flip(&mut cluster, 3, "valuf");
    let refused = check(&mut cluster, 1).take().expect("answered");
    assert!(matches!(refused, Err(RegionError::Refused { .. })), "{refused:?}");
    cluster.tick(4);
    assert_eq!(damaged(&cluster), [0; 0]);
    assert_eq!(cluster.node(1).seen.alarms.len(), 1);
    cluster.put(1, "k", "w");
}

#[test]
fn only_the_leader_checks_and_a_deposed_one_reports_it() {
    let mut cluster = Cluster::led_by(1);
    let refused = check(&mut cluster, 2).take().expect("at once");
    assert!(matches!(refused, Err(RegionError::NotLeader { .. })));
    cluster.isolate(1);
    let slot = check(&mut cluster, 1);
    assert!(slot.take().is_none(), "nothing is committed");
    cluster.tick(40);
    assert!(matches!(slot.take(), Some(Err(RegionError::NotLeader { .. }))));
}
