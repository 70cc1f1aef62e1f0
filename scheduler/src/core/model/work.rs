//! Busy stores are relieved with default settings, and a steady load then moves nothing.

use std::ops::Range;

use proto::flotillapb::GatewayRegistration;
use proto::internalpb::Machine;
use proto::metapb::Impairment;
use proto::pdpb::{StoreActivity, StoreStats, Timings};

use super::Model;
use super::workload::{GET, KEYS_PER_REGION, PUT, Workload, key};
use crate::overview::{HotSpotKind, Selection};

const MIB: u64 = 1 << 20;
/// The most work that the busiest store may have, over the mean.
pub(super) const EVEN: f64 = 1.25;

/// A balanced cluster whose regions began on consecutive stores.
pub(super) fn cluster(stores: u64, regions: u64) -> Model {
    let ring = |first: u64| (first..first + 3).map(|place| place % stores + 1).collect();
    Model::balanced(stores, &Vec::from_iter((0..regions).map(ring)))
}

pub(super) fn uniform(kind: (u64, u64), keys: Range<u64>, rate_of_each: u64) -> Workload {
    Workload::default().with(kind, keys.map(|key| (key, rate_of_each)))
}

fn made(model: &Model) -> u64 {
    model.core.schedule.operators.started("balance-hot")
}

/// Checks that the load is spread after this time, and then stays for ten minutes.
fn assert_spread_and_at_rest(model: &mut Model, seconds: u64, what: &str) {
    model.run(seconds);
    let busiest = model.busiest_over_mean();
    assert!(busiest <= EVEN, "{what}: the busiest store has {busiest:.2} times the mean");
    model.run(180 - seconds);
    let changes = model.changes;
    model.run(600);
    assert_eq!(model.changes, changes, "{what}: {:?}", model.finished_operators().first());
}

#[test]
fn the_load_of_one_region_spreads_over_all_stores() {
    for stores in [3, 6, 9, 12] {
        for (name, kind) in [("gets", GET), ("puts", PUT)] {
            let mut model = cluster(stores, 2);
            model.workload = uniform(kind, 0..KEYS_PER_REGION, 20);
            assert_spread_and_at_rest(&mut model, 90, &format!("{name} on {stores} stores"));
            let regions = model.regions.len() as u64;
            assert!(regions <= 6 * stores, "{regions} regions for {name} on {stores} stores");
        }
    }
}

#[test]
fn a_relief_ends_although_its_own_steps_disturb_the_measurements() {
    for stores in [6, 9, 12] {
        for (name, kind) in [("gets", GET), ("puts", PUT)] {
            let mut model = cluster(stores, 2);
            model.catch_up_steps = 30;
            model.workload = uniform(kind, 0..KEYS_PER_REGION, 20);
            model.workload.is_saturating = true;
            assert_spread_and_at_rest(&mut model, 150, &format!("{name} on {stores} stores"));
        }
    }
}

#[test]
fn skewed_and_mixed_loads_spread() {
    let all = 120 * KEYS_PER_REGION;
    let zipf = |rank: u64| (rank, 20_000 / (rank + 20));
    let scan = (0, 50_000);
    for stores in [6, 12] {
        let workloads = [
            ("the newest tenth", uniform(GET, all - all / 10..all, 2)),
            ("zipfian, adjacent", Workload::default().with(GET, (0..10_000).map(zipf))),
            ("scans beside puts", uniform(PUT, 0..2000, 10).with(scan, (9000..9500).zip([4; 500]))),
        ];
        for (name, workload) in workloads {
            // The cluster has grown from three stores, which keep the newest regions.
            let mut model = Model::balanced(stores, &vec![vec![1, 2, 3]; 120]);
            model.workload = workload;
            assert_spread_and_at_rest(&mut model, 90, &format!("{name} on {stores} stores"));
        }
    }
}

#[test]
fn a_hundred_stores_share_the_load_of_three_regions() {
    let mut model = cluster(100, 100);
    let keys = (0..3 * KEYS_PER_REGION).map(|key| (key, 100));
    model.workload = uniform(PUT, 0..3 * KEYS_PER_REGION, 100).with(GET, keys);
    assert_spread_and_at_rest(&mut model, 150, "100 stores");
}

#[test]
fn many_lukewarm_regions_leave_a_busy_store() {
    let mut model = cluster(6, 600);
    let led_by_first = model.regions.values().filter(|region| {
        region.meta.peers.iter().any(|peer| peer.id == region.leader && peer.store_id == 1)
    });
    let rates = led_by_first.map(|region| ((region.meta.id - 1) * KEYS_PER_REGION, 100));
    model.workload = Workload::default().with(GET, rates);
    assert_spread_and_at_rest(&mut model, 60, "lukewarm regions");
    assert_eq!(model.regions.len(), 600);
    model.assert_even(|_| true, 2);
}

#[test]
fn a_hot_range_is_followed_when_it_moves_and_its_old_regions_merge_again() {
    let mut model = cluster(6, 10);
    model.regions.values_mut().for_each(|region| region.bytes = MIB);
    for first in [0, 4000, 8000] {
        model.workload = uniform(PUT, first..first + 1000, 20);
        model.run(90);
        assert!(model.busiest_over_mean() <= EVEN, "{first}: {}", model.busiest_over_mean());
    }
    let most = model.regions.len();
    for _ in 0..90 {
        model.run(10);
        assert!(model.busiest_over_mean() <= 1.5, "merges undo the spreading");
    }
    assert!(model.regions.len() < most / 2, "{} of {most} regions", model.regions.len());
    let changes = model.changes;
    model.run(600);
    assert_eq!(model.changes, changes);
}

#[test]
fn neither_little_work_nor_a_short_burst_moves_anything() {
    let mut model = cluster(6, 12);
    let changes = model.changes;
    model.workload = uniform(GET, 0..400, 1);
    model.run(120);
    model.workload = uniform(GET, 0..1000, 100);
    model.run(10);
    model.workload = Workload::default();
    model.run(120);
    assert_eq!(model.changes, changes);
}

/// How one store's requests use a machine of two cores.
#[derive(Clone, Copy, Debug)]
struct Usage {
    requests: u64,
    own_millicores: u32,
    idle_millicores: u32,
}

const SATURATED: Usage = Usage { requests: 20_000, own_millicores: 900, idle_millicores: 200 };

/// Runs for a time, while each store reports this usage of the machine with the given id.
fn run_on_machines(model: &mut Model, seconds: u64, machine_ids: &[u64], usage: Usage) {
    let Usage { requests, own_millicores, idle_millicores } = usage;
    let reads = Some(Timings { count: requests, ..Timings::default() });
    let activity = StoreActivity { interval_ms: 1000, reads, ..StoreActivity::default() };
    for _ in 0..seconds / 5 {
        for (store_id, &id) in (1..).zip(machine_ids) {
            let activity = Some(Box::new(activity));
            let stats = StoreStats { activity, ..model.store_stats(store_id) };
            model.core.store_heartbeat(stats, model.now_ms).unwrap();
            let machine =
                Machine { store_id, id, all_millicores: 2000, idle_millicores, own_millicores };
            model.core.report_machine(machine, model.now_ms);
        }
        model.run(5);
    }
}

fn cluster_with_one_busy_region() -> Model {
    let mut model = cluster(3, 2);
    model.workload = uniform(GET, 0..KEYS_PER_REGION, 20);
    model
}

#[test]
fn the_stores_of_a_full_machine_share_no_work_until_it_has_room() {
    let mut model = cluster_with_one_busy_region();
    let with_room = Usage { idle_millicores: 1000, ..SATURATED };
    run_on_machines(&mut model, 60, &[7, 7, 7], SATURATED);
    run_on_machines(&mut model, 15, &[7, 7, 7], with_room);
    run_on_machines(&mut model, 60, &[7, 7, 7], SATURATED);
    assert_eq!(made(&model), 0);

    run_on_machines(&mut model, 120, &[7, 7, 7], with_room);
    assert!(model.busiest_over_mean() <= EVEN, "{}", model.busiest_over_mean());
}

#[test]
fn work_spreads_to_other_machines_and_where_that_costs_little() {
    let without_idle_time = Usage { idle_millicores: 0, ..SATURATED };
    let cases = [
        ("separate machines", [7, 8, 9], without_idle_time),
        ("few large requests", [7, 7, 7], Usage { requests: 1000, ..without_idle_time }),
        ("a small quota", [7, 7, 7], Usage { own_millicores: 120, ..without_idle_time }),
    ];
    for (name, machine_ids, usage) in cases {
        let mut model = cluster_with_one_busy_region();
        run_on_machines(&mut model, 90, &machine_ids, usage);
        assert!(model.busiest_over_mean() <= EVEN, "{name}: {}", model.busiest_over_mean());
    }
}

#[test]
fn the_pause_and_the_threshold_keep_a_busy_store_as_it_is() {
    let switches: [fn(&mut Model); 2] = [
        |model| model.pause("balance-hot"),
        |model| model.set("hot_region_bytes_per_s", "100000000"),
    ];
    for switch_off in switches {
        let mut model = cluster(6, 12);
        switch_off(&mut model);
        model.workload = uniform(GET, 0..2000, 20);
        model.run(60);
        assert_eq!(made(&model), 0);
    }
}

#[test]
fn a_hot_key_and_ascending_keys_are_not_split_and_the_latter_are_named() {
    let ascending = Workload::default().with(PUT, (0..1000).zip([20; 1000]));
    let cases = [
        (uniform(GET, 7..8, 20_000), false, vec![]),
        (ascending, true, vec![(HotSpotKind::KeysInOrder, "000000999", 1)]),
    ];
    for (workload, is_ascending, named) in cases {
        let mut model = cluster(6, 12);
        model.workload = workload;
        model.workload.is_ascending = is_ascending;
        model.run(120);
        assert_eq!(made(&model), 0);
        let overview = model.core.overview(Selection::default(), model.now_ms);
        let spots = overview.hot_spots.iter().map(|spot| (spot.kind, &*spot.key, spot.region));
        assert_eq!(Vec::from_iter(spots), named);
        let newest = &overview.work_history.last().unwrap().work;
        assert!(newest[0] > 0 && newest[1..] == [0; 11], "{newest:?}");
    }
}

#[test]
fn the_keys_of_a_gateway_are_not_split_for_load_but_those_of_a_less_busy_region_are() {
    let mut model = cluster(3, 2);
    let gateway = GatewayRegistration { prefix: "000000".into(), ..Default::default() };
    model.core.registrations.gateways.push(gateway);
    model.workload = uniform(GET, 0..1000, 20).with(GET, (1000..2000).zip([19; 1000]));
    model.run(120);
    assert_eq!(region_of_key(&model, 0), region_of_key(&model, 999));
    assert_ne!(region_of_key(&model, 1000), region_of_key(&model, 1999));
}

fn region_of_key(model: &Model, number: u64) -> u64 {
    model.regions.values().find(|region| region.meta.contains(&key(number))).unwrap().meta.id
}

#[test]
fn a_busy_gateway_is_parted_from_less_busy_keys_of_its_region() {
    let mut model = cluster(6, 1);
    let gateway = GatewayRegistration { prefix: "000001".into(), ..Default::default() };
    model.core.registrations.gateways.push(gateway);
    model.workload = uniform(GET, 0..3000, 5).with(GET, (1000..2000).zip([15; 1000]));
    model.run(180);
    let [before, first, last, behind] = [999, 1000, 1999, 2000].map(|at| region_of_key(&model, at));
    assert!(before != first && first == last && last != behind);
    let changes = model.changes;
    model.run(900);
    assert_eq!(model.changes, changes);
}

#[test]
fn a_restarted_store_gets_its_leaders_back_although_all_stores_write_as_much() {
    let mut model = cluster(3, 60);
    let large_put = (100_000, 2000);
    let rates = (0..60).map(|region| (region * KEYS_PER_REGION, 10));
    model.workload = Workload::default().with(large_put, rates);
    model.run(60);
    model.alive.remove(&3);
    model.run(25);
    assert_eq!(model.counts()[&1].0 + model.counts()[&2].0, 60);
    model.alive.insert(3);
    model.run(30);
    model.assert_even(|_| true, 0);
}

#[test]
fn relief_keeps_one_peer_in_each_zone() {
    let mut model = Model::new(0);
    for store in 1..=9 {
        model.add_store(store, &[("zone", &format!("zone-{}", store % 3))]);
    }
    model.create_regions(&vec![vec![1, 2, 3]; 2], 20 * MIB);
    model.workload = uniform(PUT, 0..1000, 20);
    assert_spread_and_at_rest(&mut model, 90, "three zones");
    for region in model.regions.values() {
        let mut zones = Vec::from_iter(region.meta.peers.iter().map(|peer| peer.store_id % 3));
        zones.sort_unstable();
        assert_eq!(zones, [0, 1, 2]);
    }
}

#[test]
fn an_even_load_does_not_fill_small_disks_like_large_ones() {
    let mut model = Model::new(5);
    let disks_mib = [100_000, 100_000, 100_000, 50_000, 25_000];
    model.disks = (1..).zip(disks_mib).map(|(store, mib)| (store, (mib * MIB, 0))).collect();
    model.run(1);
    model.create_regions(&vec![vec![1, 2, 3]; 300], 60 * MIB);
    model.workload = Workload::default().with(PUT, (0..300).map(|at| (at * KEYS_PER_REGION, 100)));
    model.run(180);
    let changes = model.changes;
    model.run(120);
    assert_eq!(model.changes, changes);
    // With equal work, the smallest disk would be four times as full as the largest.
    let fullness = |store: u64| (model.used_bytes(store) / disks_mib[store as usize - 1]) as f64;
    assert!(fullness(5) <= 1.25 * fullness(1), "{:?}", [1, 2, 3, 4, 5].map(fullness));
}

#[test]
fn all_new_stores_of_a_doubled_cluster_are_filled_at_once() {
    let mut model = cluster(48, 960);
    model.catch_up_steps = 100_000;
    (49..=96).for_each(|store| model.add_store(store, &[]));
    model.run(8);
    let counts = model.counts();
    assert!((49..=96).all(|store| counts[&store].1 >= 2), "{counts:?}");
}

#[test]
fn nearly_idle_regions_stay_on_a_busy_store() {
    let mut model = cluster(6, 120);
    let rare_reads = (1..120).map(|region| (region * KEYS_PER_REGION, 1));
    model.workload = uniform(GET, 7..8, 20_000).with(GET, rare_reads);
    let changes = model.changes;
    model.run(120);
    assert_eq!(model.changes, changes, "{:?}", model.finished_operators().first());
}

#[test]
fn a_store_that_is_too_busy_to_report_on_time_is_relieved() {
    let mut model = cluster_with_one_busy_region();
    let busy = model.regions[&1].meta.peers.iter().find(|peer| peer.id == model.regions[&1].leader);
    let store_id = busy.unwrap().store_id;
    for _ in 0..20 {
        model.run(5);
        let impairment = Impairment::NoScheduler.into();
        let stats = StoreStats { impairment, ..model.store_stats(store_id) };
        model.core.store_heartbeat(stats, model.now_ms).unwrap();
    }
    assert!(model.busiest_over_mean() <= EVEN, "{}", model.busiest_over_mean());
}

#[test]
fn a_load_that_drives_its_leader_from_store_to_store_is_split() {
    let mut model = cluster_with_one_busy_region();
    for _ in 0..4 {
        model.run(10);
        let region = &model.regions[&1];
        let peers = &region.meta.peers;
        let leader_at = peers.iter().position(|peer| peer.id == region.leader).unwrap();
        let successor = peers[(leader_at + 1) % peers.len()];
        model.transfer(1, successor);
    }
    assert!(model.regions.len() > 2, "{} regions", model.regions.len());
}
