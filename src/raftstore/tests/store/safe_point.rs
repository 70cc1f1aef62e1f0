//! The safe point of a region: it reaches every peer and survives splits, snapshots and restarts.
//! Readers know it before any data are deleted because of it.

use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::{ReadMiss, ReadRequest, RegionError, StoreMsg};

use super::cluster::{Cluster, Slot, header};
use super::members::ID;
use super::merges::{check_merged, request_merge, two_regions};
use super::snapshots::small_log;

fn raise(safe_point: u64) -> Request {
    Request::Mutate { mutations: vec![RegionWrite::RaiseSafePoint { safe_point }], session: None }
}

fn send(cluster: &mut Cluster, id: u64, safe_point: u64) -> Slot<WriteResult> {
    let leader = cluster.leader_of(id).unwrap();
    let header = cluster.header_of(id);
    let slot = cluster.write_with(leader, header, raise(safe_point));
    cluster.settle();
    slot
}

fn raised(cluster: &mut Cluster, id: u64, safe_point: u64) {
    assert_eq!(send(cluster, id, safe_point).take(), Some(Ok(WriteResult::Applied)));
    cluster.tick(4);
}

/// The safe points of a region's peers, by store.
fn of(cluster: &Cluster, id: u64) -> Vec<u64> {
    let statuses = cluster.stores().filter_map(|store| cluster.region(store, id));
    statuses.map(|status| status.gc_safe_point).collect()
}

/// The safe point that a reader by lease gets.
fn seen(cluster: &Cluster, store: u64, id: u64) -> Result<u64, ReadMiss> {
    let header = cluster.header_of(id);
    let read = |grant: raftstore::Grant<'_>| grant.gc_safe_point();
    cluster.reader(store).read_granted(&header, || cluster.now, read)
}

/// The safe point that a reader by permit gets.
fn permitted(cluster: &mut Cluster, id: u64) -> u64 {
    let leader = cluster.leader_of(id).unwrap();
    let header = cluster.header_of(id);
    let (slot, reply) = Slot::new();
    cluster.send(leader, StoreMsg::Read(ReadRequest { header, reply }));
    cluster.settle();
    let permit = slot.take().expect("answered").expect("a permit");
    permit.read_granted(|grant| grant.gc_safe_point()).expect("still valid")
}

#[test]
fn the_safe_point_rises_on_every_peer_and_never_falls() {
    let mut cluster = Cluster::led_by(1);
    assert_eq!((of(&cluster, ID), seen(&cluster, 1, ID)), (vec![0; 3], Ok(0)));
    raised(&mut cluster, ID, 70);
    assert_eq!((of(&cluster, ID), seen(&cluster, 1, ID)), (vec![70; 3], Ok(70)));
    raised(&mut cluster, ID, 60);
    assert_eq!((of(&cluster, ID), seen(&cluster, 1, ID)), (vec![70; 3], Ok(70)));
    cluster.move_lead(2);
    assert_eq!(seen(&cluster, 2, ID), Ok(70));
    let hashes: Vec<_> = (1..=3).map(|store| cluster.status(store).state_hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    for store in 1..=3 {
        cluster.crash_and_restart(&[store]);
    }
    cluster.elect();
    assert_eq!(permitted(&mut cluster, ID), 70);
}

#[test]
fn readers_see_the_safe_point_before_it_is_applied() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(1).stall_apply = true;
    let slot = cluster.write(1, raise(70));
    cluster.settle();
    assert_eq!(slot.take(), None, "not applied");
    let read = |grant: raftstore::Grant<'_>| grant.gc_safe_point();
    assert_eq!(cluster.reader(1).read_granted(&header(), || cluster.now, read), Ok(70));
    cluster.node(1).stall_apply = false;
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
    let permit = cluster.ask_read(1);
    cluster.settle();
    let permit = permit.take().unwrap().unwrap();
    assert_eq!(permit.read_granted(|grant| grant.gc_safe_point()), Ok(70));
    // A reader that began earlier sees it too, if it asks after it has taken its snapshot.
    let asked = permit.read_granted(|grant| {
        cluster.write_applied(1, raise(80));
        grant.gc_safe_point()
    });
    assert_eq!(asked, Ok(80));
}

#[test]
fn a_refused_write_does_not_raise_the_safe_point() {
    let mut cluster = Cluster::led_by(1);
    let stale = raftstore::RequestHeader { term: Some(raft::Term(1)), ..header() };
    let slot = cluster.write_with(1, stale, raise(90));
    assert_eq!(slot.take(), Some(Err(RegionError::StaleCommand)));
    let slot = cluster.write(2, raise(90));
    assert!(matches!(slot.take(), Some(Err(RegionError::NotLeader { .. }))));
    cluster.tick(4);
    assert_eq!((of(&cluster, ID), seen(&cluster, 1, ID)), (vec![0; 3], Ok(0)));
}

#[test]
fn a_split_copies_the_safe_point() {
    let mut cluster = Cluster::led_by(1);
    raised(&mut cluster, ID, 70);
    let parts = cluster.split(ID, &["g", "p"]);
    cluster.until_led();
    cluster.until_equal();
    for id in parts.into_iter().chain([ID]) {
        assert_eq!(of(&cluster, id), [70; 3], "region {id}");
        assert_eq!(permitted(&mut cluster, id), 70, "region {id}");
    }
    cluster.crash_and_restart(&[3]);
    cluster.until_equal();
    assert_eq!(of(&cluster, ID), [70; 3]);
}

#[test]
fn a_merge_keeps_the_higher_safe_point() {
    for (of_source, of_target) in [(80, 70), (70, 80)] {
        let (mut cluster, source) = two_regions();
        raised(&mut cluster, ID, of_target);
        raised(&mut cluster, source, of_source);
        assert_eq!(request_merge(&mut cluster, source, ID), Ok(()));
        check_merged(&mut cluster, source, ID);
        cluster.until_equal();
        assert_eq!(of(&cluster, ID), [80; 3]);
        assert_eq!(permitted(&mut cluster, ID), 80);
    }
}

#[test]
fn a_snapshot_contains_the_safe_point() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.isolate(3);
    raised(&mut cluster, ID, 70);
    for i in 0..100 {
        cluster.put(1, &format!("k{i}"), "v");
    }
    cluster.tick(30);
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert_eq!(cluster.node(3).store.status().counters.snapshots_installed, 1);
    assert_eq!(of(&cluster, ID), [70; 3]);
    cluster.crash_and_restart(&[3]);
    cluster.tick(4);
    assert_eq!(of(&cluster, ID), [70; 3]);
    cluster.move_lead(3);
    assert_eq!(permitted(&mut cluster, ID), 70);
}
