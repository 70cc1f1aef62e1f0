//! A relief outlasts a dip in the load, and does not wait for a silent store. Its splits are undone
//! when the load has ended.

use proto::pdpb::SplitLimits;

use super::Model;
use super::work::{EVEN, cluster, uniform};
use super::workload::{GET, KEYS_PER_REGION, PUT, Workload};

const MIB: u64 = 1 << 20;

#[test]
fn a_dip_in_the_load_does_not_undo_a_relief() {
    // After eleven minutes, the parts of the splits are old enough to be merged.
    for busy_seconds in [180, 660] {
        for (stores, kind) in [(3, GET), (6, GET), (6, PUT), (9, PUT)] {
            let what = format!("{kind:?} on {stores} stores for {busy_seconds} s");
            let load = || uniform(kind, 0..KEYS_PER_REGION, 20);
            let mut model = cluster(stores, 2);
            model.workload = load();
            model.run(busy_seconds);
            assert!(model.busiest_over_mean() <= EVEN, "{what}: no relief");
            let regions = model.regions.len();

            model.workload = Workload::default();
            model.run(90);
            model.workload = load();
            let busiest = model.busiest_over_mean();
            assert!(busiest <= EVEN, "{what}: the busiest store has {busiest:.2} times the mean");
            assert!(model.regions.len() >= regions * 3 / 4, "{what}: the parts are merged");
        }
    }
}

#[test]
fn leaders_are_evened_out_once_a_load_is_forgotten() {
    let mut model = cluster(3, 2);
    model.pause("merge-small");
    model.workload = uniform(GET, 0..KEYS_PER_REGION, 20).with(GET, (0..50).zip([400; 50]));
    model.run(180);
    model.workload = Workload::default();
    model.run(900);
    model.assert_even(|_| true, 1);
}

#[test]
fn a_load_spreads_while_a_store_is_silent() {
    for (stores, kind) in [(3, GET), (6, GET), (6, PUT)] {
        let mut model = cluster(stores, 2);
        model.set("max_store_down_ms", "600000");
        let silent = model.regions[&1].meta.peers[2].store_id;
        model.alive.remove(&silent);
        model.workload = uniform(kind, 0..KEYS_PER_REGION, 20);
        model.run(150);
        let busiest = model.busiest_over_mean();
        assert!(busiest <= EVEN, "{kind:?} on {stores} stores: {busiest:.2} times the mean");

        model.alive.insert(silent);
        model.run(150);
        model.assert_replicated(3);
    }
}

#[test]
fn a_load_spreads_over_two_stores_while_the_third_is_down() {
    let mut model = cluster(3, 2);
    model.alive.remove(&3);
    model.run(60);
    model.workload = uniform(GET, 0..KEYS_PER_REGION, 20);
    model.run(90);
    assert!(model.busiest_over_mean() <= EVEN, "{}", model.busiest_over_mean());
}

#[test]
fn no_peer_of_a_region_with_a_silent_store_moves_for_its_data() {
    let mut model = cluster(3, 30);
    model.set("max_store_down_ms", "600000");
    model.alive.remove(&3);
    model.run(15);
    model.add_store(4, &[]);
    model.run(60);
    assert_eq!(model.counts()[&4], (0, 0));
}

/// Two regions of this size, on stores with the default limits.
fn with_region_bytes(bytes: u64) -> Model {
    let mut model = cluster(6, 2);
    let limits = SplitLimits { bytes: 64 * MIB, keys: 640_000, requests_per_second: 30_000 };
    model.split_limits = Some(limits);
    model.regions.values_mut().for_each(|region| region.bytes = bytes);
    model.run(10);
    model
}

#[test]
fn the_parts_of_a_split_for_load_merge_again_after_the_load() {
    let mut model = with_region_bytes(44 * MIB);
    let boundary = model.regions[&2].meta.start_key.clone();
    model.workload = uniform(PUT, 0..KEYS_PER_REGION, 20);
    model.run(900);
    assert!(model.regions.len() > 6 && model.busiest_over_mean() <= EVEN);

    model.workload = Workload::default();
    model.run(1200);
    let ends = Vec::from_iter(model.regions.values().map(|region| &region.meta.end_key[..]));
    assert_eq!(ends, [&boundary[..], b""]);
}

#[test]
fn of_the_splits_by_stores_only_those_for_load_are_undone() {
    for (keys_per_second, regions) in [(40_000, 2), (100, 3)] {
        let mut model = with_region_bytes(44 * MIB);
        model.regions.get_mut(&1).unwrap().read_keys = keys_per_second;
        model.run(2);
        model.split(1, &[super::workload::key(500)]);
        model.regions.values_mut().for_each(|region| region.read_keys = 0);
        model.run(700);
        assert_eq!(model.regions.len(), regions, "{keys_per_second} keys a second");
    }
}
