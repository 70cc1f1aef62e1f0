//! With more regions than one step or one tick looks at, lists are complete and all work is found.

use proto::flotillapb::{ListRegionsRequest, RegionView};
use proto::ids::StoreId;

use super::*;
use crate::core::walk::{HasRange, REGIONS_PER_STEP, Walk};

const REGIONS: u64 = 3 * REGIONS_PER_STEP as u64;

/// A cluster whose regions have all reported. Each has its peers on three consecutive stores.
fn reported(stores: u64, regions: u64) -> Model {
    let mut model = Model::new(stores);
    let ring = |first: u64| (first..first + 3).map(|place| place % stores + 1).collect();
    model.create_regions(&Vec::from_iter((0..regions).map(ring)), 20 << 20);
    (1..=regions).for_each(|region| model.heartbeat(region));
    model
}

fn ids(views: &[RegionView]) -> Vec<u64> {
    views.iter().map(|view| view.region.as_ref().unwrap().id).collect()
}

fn steps_of_store_listing(model: &Model) -> usize {
    let mut listing = model.core.begin_store_listing(StoreId::default(), model.now_ms).unwrap();
    (1..).find(|_| !listing.step(&model.core, model.now_ms).unwrap()).unwrap()
}

#[test]
fn a_list_of_regions_goes_on_where_its_last_step_has_ended() {
    let model = reported(3, REGIONS);
    let key = |region: u64| model.regions[&region].meta.start_key.clone();
    let list = |request| ids(&model.core.list_regions(&request, model.now_ms).unwrap().regions);
    let all = ListRegionsRequest::default;
    assert_eq!(list(all()), Vec::from_iter(1..=REGIONS));
    assert_eq!(list(ListRegionsRequest { store_id: 2, ..all() }), Vec::from_iter(1..=REGIONS));
    for limit in [1, 256, 257, 600] {
        let expected = Vec::from_iter(1..=u64::from(limit));
        assert_eq!(list(ListRegionsRequest { limit, ..all() }), expected);
        assert_eq!(list(ListRegionsRequest { limit, store_id: 2, ..all() }), expected);
    }
    for end in [266, 267, 700] {
        let range = ListRegionsRequest { start_key: key(10), end_key: key(end), ..all() };
        assert_eq!(list(range), Vec::from_iter(10..end));
    }
}

#[test]
fn regions_that_merge_between_two_steps_are_listed_once() {
    let mut model = reported(3, REGIONS);
    let mut listing = model.core.begin_region_listing(&Default::default(), model.now_ms).unwrap();
    assert!(listing.step(&model.core, model.now_ms).unwrap());

    let last_read = REGIONS_PER_STEP as u64;
    let end_key = model.regions[&(last_read + 1)].meta.end_key.clone();
    let merged = &mut model.regions.get_mut(&(last_read - 1)).unwrap().meta;
    merged.end_key = end_key;
    merged.region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: 5 });
    model.heartbeat(last_read - 1);

    let views = model.core.complete(listing, model.now_ms).unwrap().regions;
    assert_eq!(views.len() as u64, REGIONS - 2);
    assert!(views.windows(2).all(|pair| pair[0].range().1 == pair[1].range().0));
}

#[test]
fn a_list_of_stores_looks_only_at_the_regions_of_troubled_stores() {
    let mut model = reported(6, 2 * REGIONS);
    assert_eq!(steps_of_store_listing(&model), 1);

    // No region reports the failure, as when all are idle.
    model.alive.remove(&1);
    model.regions.values_mut().for_each(|region| region.cut_off = true);
    model.run(11);
    let view = model.core.cluster_view(model.now_ms);
    let doubtful = view.doubtful_regions(0.into(), usize::MAX);
    assert_eq!(doubtful.len() as u64, REGIONS, "half of the regions have a peer on store 1");
    let lacking = [1, 2, 3, 4].map(|store| model.store_view(store).lacking_copies_count);
    assert_eq!(lacking, [REGIONS, REGIONS * 2 / 3, REGIONS / 3, 0]);
}

#[test]
fn a_list_of_stores_finds_regions_with_too_few_voters() {
    let mut model = reported(6, 2 * REGIONS);
    model.set("max_replicas", "5");
    assert_eq!(model.store_view(4).lacking_copies_count, REGIONS);
    // Four steps explain the first regions of all stores, and six count the others.
    assert!(steps_of_store_listing(&model) <= 11, "{}", steps_of_store_listing(&model));
}

#[test]
fn a_long_queue_of_repairs_is_listed_without_targets_but_with_obstacles() {
    let mut model = reported(6, REGIONS);
    let placement = |model: &Model| {
        let request = ListRegionsRequest { region_id: 1, ..Default::default() };
        model.core.list_regions(&request, model.now_ms).unwrap().regions.remove(0).placement
    };
    model.set("replica_schedule_limit", "0");
    model.set("max_replicas", "4");
    assert!(placement(&model).contains("waiting to add"), "{}", placement(&model));
    model.run(1);
    assert!(placement(&model).ends_with("waiting for limits"), "{}", placement(&model));
    (4..=6).for_each(|store| model.drain(store));
    assert!(placement(&model).ends_with("no other store is up"), "{}", placement(&model));
}

#[test]
fn the_search_for_urgent_repairs_reaches_the_last_region() {
    let mut placement = vec![vec![2, 3, 1]; 5000];
    placement.push(vec![2, 3]);
    let mut model = Model::new(5);
    model.create_regions(&placement, 20 << 20);
    for balancer in ["balance-leader", "balance-region"] {
        model.pause(balancer);
    }
    model.set("replica_schedule_limit", "0");
    // The region reports before the scheduler acts, and no region reports again. So only the search
    // can queue it.
    (1..=5001).rev().for_each(|region| model.heartbeat(region));
    model.regions.values_mut().for_each(|region| region.cut_off = true);
    model.drain(1);
    model.add_store(6, &[]);
    for _ in 0..3 {
        model.step();
    }
    model.set("replica_schedule_limit", "1");
    model.step();
    let started = model.core.schedule.operators.list_running(9, model.now_ms);
    assert_eq!(Vec::from_iter(started.iter().map(|operator| operator.region_id)), [5001]);
}

#[test]
fn many_stores_come_to_an_even_rest_with_short_slices() {
    let mut model = reported(40, 1200);
    (41..=60).for_each(|store| model.add_store(store, &[]));
    model.run_until_idle(300);
    model.assert_even(|_| true, 1);
    for store in (1..=60).map(StoreId::new) {
        assert_eq!(model.core.schedule.operators.influence(store), Default::default());
    }
}
