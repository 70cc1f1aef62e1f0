//! Unequal disks, wrong estimates and differing limits: placement is quick, and comes to rest.

use std::collections::BTreeSet;

use proto::flotillapb::add_operator_request::{Scatter, Wish as OperatorRequest};
use proto::flotillapb::balance_request::Action;
use proto::flotillapb::change_store_request::{Change, Drain};
use proto::flotillapb::{AddOperatorRequest, BalanceRequest, OperatorState};

use super::{Model, SeededRng};

const MIB: u64 = 1 << 20;

/// Stores with disks of these sizes, and regions on the first three.
fn with_disks(disks_mib: &[u64], regions: usize, bytes: u64) -> Model {
    let mut model = Model::new(disks_mib.len() as u64);
    model.disks = (1..).zip(disks_mib).map(|(store, mib)| (store, (mib * MIB, 0))).collect();
    model.split_above(64 * MIB, 640_000);
    // The stores report before the regions do.
    model.run(1);
    model.create_regions(&vec![vec![1, 2, 3]; regions], bytes);
    model
}

/// Updates existing records, so that estimates are off by up to 8 MiB. Returns the number of moves,
/// splits and merges.
fn overwrite(model: &mut Model, seconds: u64) -> u64 {
    let before = model.changes;
    let mut rng = SeededRng::new(model.steps);
    for _ in 0..seconds {
        for region in model.regions.values_mut().filter(|region| region.bytes > 0) {
            region.flow = rng.below(MIB);
            region.overwritten = (region.overwritten + region.flow) % (8 * MIB);
        }
        model.run(1);
    }
    model.changes - before
}

/// Checks that the used shares of the disks differ by at most a tenth.
fn assert_equally_full(model: &Model) {
    let share = |(&store, &(size, _)): (&u64, &(u64, u64))| model.used_bytes(store) * 1000 / size;
    let shares: Vec<u64> = model.disks.iter().map(share).collect();
    let least = shares.iter().min().unwrap();
    let most = shares.iter().max().unwrap();
    assert!(most - least <= most / 10, "per mille: {shares:?}");
}

#[test]
fn stores_are_filled_by_their_share_of_the_capacity() {
    let mut model = with_disks(&[8000, 8000, 8000, 4000, 2000], 150, 20 * MIB);
    model.run_until_idle(100);
    assert_equally_full(&model);
}

#[test]
fn a_repair_leaves_the_reserve_of_a_small_disk_free() {
    let mut model = with_disks(&[8000, 8000, 8000, 250], 30, 40 * MIB);
    model.run_until_idle(100);
    model.alive.remove(&3);
    model.run(40);
    assert_eq!(model.used_bytes(4), 200 * MIB);
    let reason = &model.store_view(3).lacking_copies[0].reason;
    assert_eq!(reason, "2 of 3 copies: no other store has enough free space");
}

#[test]
fn peers_leave_a_store_below_its_reserve_and_do_not_return() {
    let mut model = with_disks(&[2000; 4], 40, 20 * MIB);
    model.run_until_idle(100);
    model.disks.insert(4, (2000 * MIB, 1990 * MIB - model.used_bytes(4)));
    model.run_until_idle(100);
    assert!(model.store_stats(4).available >= 100 * MIB);
    let used = model.used_bytes(4);
    overwrite(&mut model, 30);
    assert!(model.used_bytes(4) <= used);
    assert_eq!(overwrite(&mut model, 60), 0);
}

#[test]
fn a_full_store_gets_no_leaders_and_the_others_are_balanced() {
    let mut model = with_disks(&[2000; 3], 0, 0);
    model.disks.insert(3, (2000 * MIB, 2000 * MIB));
    model.run(1);
    model.create_regions(&vec![vec![1, 2, 3]; 60], 0);
    model.run(30);
    assert_eq!(model.core.schedule.operators.started("balance-leader"), 30);
    assert_eq!(model.counts()[&2].0, 30);
}

#[test]
fn leaders_are_balanced_if_all_stores_are_below_the_reserve() {
    let mut model = with_disks(&[2000; 3], 0, 0);
    model.disks.values_mut().for_each(|disk| disk.1 = 1990 * MIB);
    model.run(1);
    model.create_regions(&vec![vec![1, 2, 3]; 60], 0);
    model.run(30);
    assert!(model.counts().values().all(|count| count.0 == 20));
}

#[test]
fn a_drain_transfers_no_leadership_to_a_full_store() {
    let mut model = with_disks(&[2000; 4], 6, 0);
    model.pause("");
    model.disks.insert(2, (2000 * MIB, 2000 * MIB));
    model.run(2);
    model.drain(1);
    model.run(60);
    assert_eq!(model.counts().get(&1).map_or(0, |count| count.1), 0);
}

#[test]
fn overwrites_move_nothing() {
    let mut model = with_disks(&[8000; 5], 30, 2 * MIB);
    overwrite(&mut model, 60);
    assert_eq!(overwrite(&mut model, 90), 0);
}

#[test]
fn a_gap_of_two_regions_moves_nothing() {
    let mut model = with_disks(&[8000; 4], 2, 20 * MIB);
    model.run_until_idle(100);
    assert_eq!(model.used_bytes(4), 0);
}

#[test]
fn a_leader_that_has_not_measured_does_not_change_the_size() {
    let mut model = with_disks(&[8000; 3], 6, 20 * MIB);
    model.set("split_merge_interval_ms", "0");
    model.measure_steps = 100_000;
    model.run_until_idle(100);
    assert_eq!((model.regions.len(), model.store_view(1).region_bytes), (6, 120 * MIB));
}

#[test]
fn what_the_stores_would_split_is_not_merged() {
    for (bytes, keys) in [(MIB, u64::MAX), (u64::MAX, 10_000)] {
        let mut model = with_disks(&[8000; 3], 1, 12 * MIB);
        model.split_above(bytes, keys);
        model.set("split_merge_interval_ms", "3000");
        model.run(40);
        assert_eq!(model.core.schedule.operators.started("merge-small"), 0);
        assert_eq!(model.regions.len(), 16);
    }
}

#[test]
fn balancers_use_their_limits_in_every_tick() {
    for (paused, balancer) in
        [("balance-region", "balance-leader"), ("balance-leader", "balance-region")]
    {
        let mut model = with_disks(&[8000; 5], 300, 0);
        model.pause(paused);
        model.set("leader_schedule_limit", "0");
        model.set("region_schedule_limit", "0");
        model.run(1);
        model.set("leader_schedule_limit", "20");
        model.set("region_schedule_limit", "20");
        model.set("store_operator_limit", "20");
        model.catch_up_steps = 100_000;
        let started = |model: &Model| model.core.schedule.operators.started(balancer);
        (0..50).find(|_| {
            model.step();
            started(&model) > 0
        });
        assert_eq!(started(&model), 20, "{balancer}");
        // Transfers are done at once; moves still hold their slots.
        model.step();
        assert_eq!(started(&model), if balancer == "balance-leader" { 40 } else { 20 });
    }
}

#[test]
fn a_merge_does_not_restart_the_wait_after_a_split() {
    let mut model = with_disks(&[8000; 4], 64, 0);
    model.set("split_merge_interval_ms", "120000");
    model.run(119);
    assert_eq!(model.regions.len(), 64);
    model.run(110);
    assert_eq!(model.regions.len(), 1);
}

#[test]
fn seven_hundred_regions_are_scattered_completely_and_within_the_store_limit() {
    let mut model = with_disks(&[8000; 5], 700, 0);
    model.pause("");
    model.set("store_operator_limit", "64");
    model.run(1);
    let request = |last| AddOperatorRequest {
        wish: Some(OperatorRequest::Scatter(Scatter { region_ids: (1..=last).collect() })),
        ..Default::default()
    };
    let refusal = model.core.add_operator(request(701), model.now_ms).unwrap_err().to_string();
    assert!(refusal.contains("region 701"), "{refusal}");
    assert_eq!(model.operator_count(), 0);
    let (change, response) = model.core.add_operator(request(700), model.now_ms).unwrap();
    model.heartbeat(700);
    assert_eq!(model.changes, 0, "no id is used before its window is committed");
    model.core.apply(change, model.now_ms);
    model.step();
    assert_eq!(model.counts()[&4].1, 64);
    model.run(10);
    let ended = model.finished_operators();
    assert_eq!(response.operators.len(), ended.len());
    model.assert_even(|_| true, 1);
    assert!(ended.iter().all(|operator| operator.state() == OperatorState::Finished));
    model.assert_replicated(3);
}

#[test]
fn a_scatter_does_not_wait_for_a_store_that_has_failed() {
    let mut model = with_disks(&[8000; 6], 12, 0);
    model.pause("");
    model.run(1);
    model.alive.remove(&6);
    let scatter = Scatter { region_ids: (1..=12).collect() };
    let request =
        AddOperatorRequest { header: None, wish: Some(OperatorRequest::Scatter(scatter)) };
    let (change, _) = model.core.add_operator(request, model.now_ms).unwrap();
    model.core.apply(change, model.now_ms);
    model.run(15);
    assert_eq!(model.core.schedule.operators.running().count(), 0);
    let ended = model.finished_operators();
    assert!(ended.iter().any(|operator| operator.state() == OperatorState::Cancelled));
    model.assert_replicated(3);
}

#[test]
fn scattered_regions_that_are_filled_in_key_order_stay_where_they_are() {
    let mut model = with_disks(&[80_000; 12], 120, 0);
    model.pause("");
    model.run(1);
    let scatter = Scatter { region_ids: (1..=120).collect() };
    let request =
        AddOperatorRequest { header: None, wish: Some(OperatorRequest::Scatter(scatter)) };
    let (change, _) = model.core.add_operator(request, model.now_ms).unwrap();
    model.core.apply(change, model.now_ms);
    model.run(45);
    model.assert_even(|_| true, 1);

    let resume = BalanceRequest { action: Action::Resume.into(), ..Default::default() };
    let (change, _) = model.core.balance(&resume, model.now_ms).unwrap();
    model.core.apply(change, model.now_ms);
    let mut written_to = BTreeSet::new();
    for region in 1..=120 {
        let region = model.regions.get_mut(&region).unwrap();
        region.bytes = 32 * MIB;
        written_to.extend(region.meta.peers.iter().map(|peer| peer.id));
        model.run(2);
    }
    model.run_until_idle(100);
    let peers = model.regions.values().flat_map(|region| &region.meta.peers);
    let copied = peers.filter(|peer| !written_to.contains(&peer.id)).count();
    let moves = model.core.schedule.operators.started("balance-region");
    assert_eq!((copied, moves), (0, 0));
}

#[test]
fn a_thousand_regions_on_unequal_stores_end_balanced_whole_and_still() {
    let mut model = with_disks(&[100_000, 90_000, 80_000, 50_000, 30_000], 1000, 0);
    model.set("split_merge_interval_ms", "20000");
    model.set("max_store_down_ms", "12000");
    model.set("region_schedule_limit", "64");
    model.set("store_operator_limit", "32");
    let mut rng = SeededRng::new(1);
    for region in model.regions.values_mut() {
        region.bytes = match rng.below(20) {
            0 => 0,
            1 => 100 * MIB,
            _ => (10 + rng.below(40)) * MIB,
        };
    }
    let total = |model: &Model| model.regions.values().map(|region| region.bytes).sum::<u64>();
    let bytes = total(&model);
    overwrite(&mut model, 5);
    let backup = model.backup();
    model.alive.remove(&2);
    overwrite(&mut model, 40);
    assert_eq!(model.used_bytes(2), 0, "repaired");
    model.alive.insert(2);
    model.drain(4);
    overwrite(&mut model, 30);
    assert_eq!(model.used_bytes(4), 0, "drained");
    model.change_store(4, Change::Drain(Drain { cancel: true }));
    overwrite(&mut model, 5);
    model.restore(backup);
    assert!((0..10).any(|_| overwrite(&mut model, 25) == 0), "it does not come to rest");
    assert_eq!(overwrite(&mut model, 40), 0);

    model.assert_replicated(3);
    assert_equally_full(&model);
    let leaders: Vec<u64> = model.counts().values().map(|count| count.0).collect();
    assert!(leaders.iter().max().unwrap() - leaders.iter().min().unwrap() <= 1, "{leaders:?}");
    assert_eq!((total(&model), model.core.region_count()), (bytes, model.regions.len()));
    assert!(model.region_views().iter().all(|view| view.placement.is_empty()));
}
