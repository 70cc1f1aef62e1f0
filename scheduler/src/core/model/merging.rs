//! Splits of large regions, merges of small ones, and operators requested by an administrator.

use proto::codec;
use proto::flotillapb::add_operator_request::{self as add, Wish as OperatorRequest};
use proto::flotillapb::{AddOperatorRequest, OperatorState};

use super::Model;
use crate::core::sentinel;

fn add_operator(model: &mut Model, request: OperatorRequest) -> Result<u64, String> {
    let request = AddOperatorRequest { wish: Some(request), ..Default::default() };
    let now_ms = model.now_ms;
    let (_, response) =
        model.core.add_operator(request, now_ms).map_err(|error| error.to_string())?;
    Ok(response.operators.first().map_or(0, |operator| operator.operator_id))
}

fn state_of(model: &Model, id: u64) -> OperatorState {
    let ended = model.finished_operators();
    ended.iter().find(|operator| operator.operator_id == id).unwrap().state()
}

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
    let pause = proto::flotillapb::BalanceRequest {
        action: 1,
        balancer: "balance-region".into(),
        ..Default::default()
    };
    let (change, _) = model.core.balance(&pause, model.now_ms).unwrap();
    model.core.apply(change, model.now_ms);
    model.regions.get_mut(&1).unwrap().bytes = 0;
    let right = model.regions[&2].meta.clone();
    model.run_until_idle(200);
    assert_eq!(model.regions.keys().copied().collect::<Vec<_>>(), [1, 3]);
    let joined = &model.regions[&1].meta;
    assert_eq!(joined.end_key, right.end_key);
    assert_eq!(
        crate::core::cluster::region_info::region_stores(joined),
        crate::core::cluster::region_info::region_stores(&right)
    );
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
    let pause = proto::flotillapb::BalanceRequest { action: 1, ..Default::default() };
    let now_ms = model.now_ms;
    let (change, _) = model.core.balance(&pause, now_ms).unwrap();
    model.core.apply(change, now_ms);
    model.run_until_idle(100);
    assert_eq!(model.operator_count(), 0, "balancers rest");

    let moved = add_operator(
        &mut model,
        OperatorRequest::MovePeer(add::MovePeer { region_id: 1, from_store_id: 1, to_store_id: 4 }),
    );
    model.run_until_idle(60);
    assert_eq!(state_of(&model, moved.unwrap()), OperatorState::Finished);
    let stores = crate::core::cluster::region_info::region_stores(&model.regions[&1].meta);
    assert_eq!(stores, [2, 3, 4].map(Model::store).into());

    let to = add_operator(
        &mut model,
        OperatorRequest::TransferLeader(add::TransferLeader { region_id: 1, to_store_id: 4 }),
    );
    model.run_until_idle(60);
    assert_eq!(state_of(&model, to.unwrap()), OperatorState::Finished);
    assert_eq!(model.counts()[&4], (1, 1));

    let key = codec::encode(b"000001x");
    let cut = add_operator(
        &mut model,
        OperatorRequest::Split(add::Split { region_id: 2, keys: vec![key.clone()] }),
    );
    model.run_until_idle(60);
    assert_eq!(state_of(&model, cut.unwrap()), OperatorState::Finished);
    assert_eq!(model.regions[&2].meta.end_key, key);

    // Their peers are on different stores, so they are moved first. The left region is the target,
    // in whatever order the two are named.
    let merged = add_operator(
        &mut model,
        OperatorRequest::Merge(add::Merge { region_id: 1, neighbour_region_id: 2 }),
    );
    model.run_until_idle(60);
    assert_eq!(state_of(&model, merged.unwrap()), OperatorState::Finished);
    assert!(!model.regions.contains_key(&2));
    assert_eq!(model.regions[&1].meta.end_key, key);
    let right = *model.regions.keys().find(|id| model.regions[id].meta.start_key == key).unwrap();
    let merged = add_operator(
        &mut model,
        OperatorRequest::Merge(add::Merge { region_id: right, neighbour_region_id: 1 }),
    );
    model.run_until_idle(60);
    assert_eq!(state_of(&model, merged.unwrap()), OperatorState::Finished);
    assert!(!model.regions.contains_key(&right));
    assert!(model.regions[&1].meta.end_key > key);

    let region_ids = model.regions.keys().copied().collect();
    add_operator(&mut model, OperatorRequest::Scatter(add::Scatter { region_ids })).unwrap();
    model.run_until_idle(60);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
}

/// The merge cannot succeed without the dead peer, and while it runs neither region is repaired.
#[test]
fn a_merge_is_cancelled_to_repair_either_region() {
    let mut model = Model::new(4);
    model.create_regions(&vec![vec![1, 2, 3]; 2], 20 << 20);
    let pause = proto::flotillapb::BalanceRequest { action: 1, ..Default::default() };
    let (change, _) = model.core.balance(&pause, model.now_ms).unwrap();
    model.core.apply(change, model.now_ms);
    model.run(2);
    // The scheduler does not know of it yet.
    model.alive.remove(&3);
    let asked = OperatorRequest::Merge(add::Merge { region_id: 1, neighbour_region_id: 2 });
    let id = add_operator(&mut model, asked).unwrap();
    model.run(45);
    let running: Vec<_> =
        model.core.schedule.operators.running().map(|running| running.id).collect();
    assert!(!running.contains(&id), "it still holds both regions");
    assert_eq!(state_of(&model, id), OperatorState::Cancelled);
    model.run_until_idle(100);
    model.assert_replicated(3);
    assert_eq!(model.regions.len(), 2);
}
