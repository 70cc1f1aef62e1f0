//! Splits of large regions, merges of small ones, and operators requested by an administrator.

use proto::codec;
use proto::flotillapb::OperatorState;
use proto::flotillapb::add_operator_request::{self as add, Wish as OperatorRequest};

use super::{Model, merge, move_peer, split, transfer};
use crate::core::cluster::region_info::region_stores;
use crate::core::sentinel;

#[test]
fn small_neighbours_are_merged_but_not_across_the_sentinel() {
    let mut model = Model::new(4);
    model.set("split_merge_interval_ms", "10000");
    model.create_regions(
        &(0..8).map(|at| (0..3).map(|n| (at + n) % 4 + 1).collect()).collect::<Vec<_>>(),
        0,
    );
    // The last boundary is never removed.
    model.regions.get_mut(&7).unwrap().meta.end_key = sentinel();
    model.regions.get_mut(&8).unwrap().meta.start_key = sentinel();
    model.run(9);
    assert_eq!(model.regions.len(), 8, "nothing is merged before its time");
    model.run_until_idle(400);
    assert_eq!(model.regions.len(), 2, "{:?}", model.regions);
    model.assert_replicated(3);
    let last = model.regions.values().find(|region| region.meta.end_key.is_empty()).unwrap();
    assert_eq!(last.meta.start_key, sentinel());
}

/// The first region has no left neighbour, so it is the merge target; the small region is the one
/// whose peers are moved.
#[test]
fn a_larger_neighbour_is_merged_into_a_small_first_region() {
    let mut model = Model::new(5);
    model.set("split_merge_interval_ms", "10000");
    model.create_regions(&[vec![1, 2, 3], vec![3, 4, 5], vec![1, 2, 3]], 20 << 20);
    model.pause("balance-region");
    model.regions.get_mut(&1).unwrap().bytes = 0;
    let right = model.regions[&2].meta.clone();
    model.run_until_idle(200);
    assert_eq!(model.regions.keys().copied().collect::<Vec<_>>(), [1, 3]);
    let joined = &model.regions[&1].meta;
    assert_eq!(joined.end_key, right.end_key);
    assert_eq!(region_stores(joined), region_stores(&right));
    model.assert_replicated(3);
}

#[test]
fn large_regions_are_split_and_not_merged_again_at_once() {
    let mut model = Model::new(3);
    model.set("split_merge_interval_ms", "60000");
    model.create_regions(&[vec![1, 2, 3]], 300 << 20);
    model.run(70);
    assert_eq!(model.regions.len(), 2);
    for region in model.regions.values_mut() {
        region.bytes = 0;
    }
    model.run(40);
    assert_eq!(model.regions.len(), 2, "cut a minute ago");
    model.run_until_idle(200);
    assert_eq!(model.regions.len(), 1);
}

#[test]
fn requested_operators_are_executed() {
    let mut model = Model::new(4);
    model.create_regions(&vec![vec![1, 2, 3]; 4], 20 << 20);
    model.pause("");
    model.run_until_idle(100);
    assert_eq!(model.operator_count(), 0, "balancers rest");

    let moved = model.add_operator(move_peer(1, 1, 4)).unwrap().operator_id;
    model.run_until_idle(60);
    assert_eq!(model.ended(moved).0, OperatorState::Finished);
    let stores = region_stores(&model.regions[&1].meta);
    assert_eq!(stores, [2, 3, 4].map(Into::into).into());

    let to = model.add_operator(transfer(1, 4)).unwrap().operator_id;
    model.run_until_idle(60);
    assert_eq!(model.ended(to).0, OperatorState::Finished);
    assert_eq!(model.counts()[&4], (1, 1));

    let key = codec::encode(b"000001x");
    let cut = model.add_operator(split(2, vec![key.clone()])).unwrap().operator_id;
    model.run_until_idle(60);
    assert_eq!(model.ended(cut).0, OperatorState::Finished);
    assert_eq!(model.regions[&2].meta.end_key, key);

    // Their peers are on different stores, so they are moved first. The left region is the target,
    // in whatever order the two are named.
    let merged = model.add_operator(merge(1, 2)).unwrap().operator_id;
    model.run_until_idle(60);
    assert_eq!(model.ended(merged).0, OperatorState::Finished);
    assert!(!model.regions.contains_key(&2));
    assert_eq!(model.regions[&1].meta.end_key, key);
    let right = *model.regions.keys().find(|id| model.regions[id].meta.start_key == key).unwrap();
    let merged = model.add_operator(merge(right, 1)).unwrap().operator_id;
    model.run_until_idle(60);
    assert_eq!(model.ended(merged).0, OperatorState::Finished);
    assert!(!model.regions.contains_key(&right));
    assert!(model.regions[&1].meta.end_key > key);

    let region_ids = model.regions.keys().copied().collect();
    model.add_operator(OperatorRequest::Scatter(add::Scatter { region_ids })).unwrap();
    model.run_until_idle(60);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
}

/// The merge cannot succeed without the dead peer, and while it runs neither region is repaired.
#[test]
fn a_merge_is_cancelled_to_repair_either_region() {
    let mut model = Model::new(4);
    model.create_regions(&vec![vec![1, 2, 3]; 2], 20 << 20);
    model.pause("");
    model.run(2);
    // The scheduler does not know of it yet.
    model.alive.remove(&3);
    let id = model.add_operator(merge(1, 2)).unwrap().operator_id;
    model.run(45);
    let running: Vec<_> =
        model.core.schedule.operators.running().map(|running| running.id).collect();
    assert!(!running.contains(&id), "it still holds both regions");
    assert_eq!(model.ended(id).0, OperatorState::Cancelled);
    model.run_until_idle(100);
    model.assert_replicated(3);
    assert_eq!(model.regions.len(), 2);
}
