//! Plans from inventories, and their effect on an empty scheduler.

use super::super::RegionInfo;
use super::super::test_leader::{HOUR_MS, Leader, NOW, Records};
use super::*;

/// The boundary 0 is the start or the end of the key space.
fn region(id: u64, range: [u32; 2], version: u64) -> metapb::Region {
    let key =
        |at: u32| if at == 0 { Bytes::new() } else { proto::codec::encode(&at.to_be_bytes()) };
    let [start_key, end_key] = range.map(key);
    let peers = vec![metapb::Peer { id: id + 1, store_id: 1, ..Default::default() }];
    let region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version });
    metapb::Region { id, start_key, end_key, region_epoch, peers }
}

fn inventory(old: &Leader, store: u64, regions: &[metapb::Region]) -> InventoryResponse {
    InventoryResponse { report: Some(old.report(store)), regions: regions.to_vec() }
}

fn recovered(plan: &RecoveryPlan) -> Leader {
    let mut leader = Leader::start(&Records::new(), 7, NOW - HOUR_MS);
    for (dry_run, cluster_id, was_recovered) in
        [(true, 7, false), (false, 1, false), (false, 1, true)]
    {
        let request = RecoverSchedulerRequest { dry_run, ..plan.request.clone() };
        assert_eq!(leader.decide(|core, now_ms| core.recover(request, now_ms)), was_recovered);
        assert_eq!(leader.core.cluster_id(), cluster_id);
    }
    leader
}

fn regions_of(leader: &Leader) -> Vec<metapb::Region> {
    leader.core.scan_regions(b"", b"", usize::MAX).iter().map(|info| info.meta.clone()).collect()
}

#[test]
fn the_latest_of_everything_is_recovered() {
    let mut old = Leader::with_stores();
    let lagging = inventory(&old, 1, &[region(10, [0, 7], 1), region(30, [7, 0], 1)]);
    old.pass(HOUR_MS);
    old.set_gc_life(HOUR_MS);
    old.register(4, 100);
    let safe_point = old.timestamp().unwrap();
    old.decide(|core, now_ms| core.update_safe_point(safe_point, now_ms));
    let current = [region(10, [0, 5], 2), region(20, [5, 0], 9)];
    let plan = plan_recovery(&[lagging.clone(), inventory(&old, 2, &current), lagging]).unwrap();
    assert_eq!((&plan.missing_stores[..], plan.unknown_ranges), (&[3, 4][..], 0));
    let mut leader = recovered(&plan);
    assert!(!leader.merge(&old.report(2)), "recovered records are no older copy");
    old.pass(5000);
    assert!(recovered(&plan).merge(&old.report(3)), "a missing store may know more");
    assert!(leader.timestamp().unwrap() > old.timestamp().unwrap());
    assert!(leader.ids(1) > old.ids(50_000));
    let leader = Leader::start(&leader.records, 8, NOW);
    assert_eq!(regions_of(&leader), current);
    assert_eq!(leader.core.checkpoint().stores, old.core.checkpoint().stores);
    assert_eq!((leader.core.safe_point(), leader.core.settings.gc_life_ms), (safe_point, HOUR_MS));
}

#[test]
fn a_heartbeat_replaces_the_placeholder_of_an_unknown_range() {
    let all = [region(10, [0, 5], 1), region(20, [5, 7], 1), region(30, [7, 0], 1)];
    let plan = plan_recovery(&[inventory(&Leader::with_stores(), 1, &all[1..2])]).unwrap();
    assert_eq!((plan.regions, plan.unknown_ranges), (1, 2));
    let mut leader = recovered(&plan);
    assert_eq!(leader.core.region_count(), 3);
    for meta in all.clone() {
        let report = RegionInfo { leader: Some(meta.peers[0]), meta, ..Default::default() };
        leader.decide(|core, now_ms| core.region_heartbeat(report, now_ms));
    }
    assert_eq!(regions_of(&Leader::start(&leader.records, 8, NOW)), all);
}

#[test]
fn regions_beyond_one_write_are_left_to_their_heartbeats() {
    let all: Vec<_> = (0..9000).map(|at| region(u64::from(at) * 2 + 10, [at, at + 1], 1)).collect();
    let plan = plan_recovery(&[inventory(&Leader::with_stores(), 1, &all)]).unwrap();
    assert_eq!((plan.regions, plan.request.regions.len()), (9000, REGIONS_MAX + 1));
    assert_eq!(validate_regions(&plan.request.regions), Ok(()));
}

#[test]
fn without_checkpoints_stores_are_found_by_their_peers() {
    let report = CheckpointReport { cluster_id: 1, store_id: 2, id_max: 11, ..Default::default() };
    let regions = vec![region(10, [0, 0], 1)];
    let plan = plan_recovery(&[InventoryResponse { report: Some(report), regions }]).unwrap();
    assert_eq!((&plan.missing_stores[..], plan.has_checkpoint), (&[1][..], false));
    assert!(recovered(&plan).ids(1) > ID_MARGIN);
}

#[test]
fn other_clusters_and_faulty_regions_are_refused() {
    let whole = [region(10, [0, 0], 1)];
    let ours = inventory(&Leader::with_stores(), 1, &whole);
    let mut other = Leader::start(&Records::new(), 7, NOW);
    let mixed = plan_recovery(&[ours.clone(), inventory(&other, 2, &whole)]).unwrap_err();
    assert!(mixed.to_string().contains("different clusters"), "{mixed}");
    let request = plan_recovery(&[ours]).unwrap().request;
    for regions in [vec![], vec![region(10, [5, 0], 1)], [whole.clone(), whole].concat()] {
        let faulty = RecoverSchedulerRequest { regions, ..request.clone() };
        assert!(matches!(other.core.recover(faulty, NOW), Err(Error::Invalid { .. })));
    }
    other.register(1, 100);
    assert!(matches!(other.core.recover(request, NOW), Err(Error::Refused(_))));
}
