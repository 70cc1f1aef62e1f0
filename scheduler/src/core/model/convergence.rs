//! From random placements to a balanced cluster in which no operator is started any more.

use proto::metapb::PeerRole;

use super::workload::{GET, KEYS_PER_REGION, Workload};
use super::{Model, SeededRng};

/// `count` different stores of `all`.
fn some_stores(rng: &mut SeededRng, all: u64, count: u64) -> Vec<u64> {
    let mut stores: Vec<u64> = (1..=all).collect();
    while stores.len() as u64 > count {
        let gone = rng.below(stores.len() as u64);
        stores.remove(gone as usize);
    }
    let first = rng.below(stores.len() as u64);
    stores.rotate_left(first as usize);
    stores
}

/// A random placement with any number of peers; some regions have an unfinished membership change.
fn random_model(seed: u64) -> Model {
    let mut rng = SeededRng::new(seed);
    let stores = 3 + rng.below(5);
    let mut model = Model::new(stores);
    let regions = 5 + rng.below(40);
    let placement: Vec<Vec<u64>> = (0..regions)
        .map(|_| {
            let count = 1 + rng.below(stores.min(5));
            some_stores(&mut rng, stores, count)
        })
        .collect();
    // The regions are too large to be merged, and too small to be split.
    model.create_regions(&placement, 20 << 20);
    for region in model.regions.values_mut() {
        let last = region.meta.peers.len() - 1;
        if last == 0 {
            continue;
        }
        match rng.below(6) {
            0 => region.meta.peers[last].set_role(PeerRole::Learner),
            1 => region.meta.peers[last].set_role(PeerRole::DemotingVoter),
            2 => region.meta.peers[last].set_role(PeerRole::IncomingVoter),
            _ => {}
        }
    }
    model
}

#[test]
fn random_placements_become_balanced_and_stay() {
    for seed in 0..25 {
        let mut model = random_model(seed);
        let took = model.run_until_idle(600);
        model.assert_replicated(3);
        model.assert_even(|_| true, 1);
        let made = model.operator_count();
        let peers = model.regions.len() * 5;
        assert!(made <= peers * 2 + 20, "seed {seed}: {made} operators, {took} s");
        model.run(120);
        assert_eq!(model.operator_count(), made, "seed {seed}: at rest, and yet it moves");
        assert!(
            model.finished_operators().iter().all(|operator| operator.reason.is_empty()),
            "seed {seed}: {:?}",
            model.finished_operators()
        );
    }
}

#[test]
fn store_sizes_differ_by_at_most_a_fifth() {
    for seed in 0..6 {
        let mut rng = SeededRng::new(seed);
        let stores = 4 + rng.below(3);
        let mut model = Model::new(stores);
        let placement: Vec<Vec<u64>> = (0..120).map(|_| some_stores(&mut rng, 3, 3)).collect();
        model.create_regions(&placement, 0);
        for region in model.regions.values_mut() {
            region.bytes = (16 + rng.below(80)) << 20;
        }
        model.run_until_idle(900);
        let bytes: Vec<u64> =
            (1..=stores).map(|store| model.store_view(store).region_bytes).collect();
        let most = *bytes.iter().max().unwrap();
        let least = *bytes.iter().min().unwrap();
        assert!(most - least <= most / 5, "seed {seed}: {bytes:?}");
        let made = model.operator_count();
        model.run(60);
        assert_eq!(model.operator_count(), made, "seed {seed}");
    }
}

#[test]
fn a_new_store_receives_its_share_of_regions() {
    let mut model = Model::balanced(3, &vec![vec![1, 2, 3]; 30]);
    model.assert_even(|_| true, 0);
    model.add_store(4, &[]);
    model.run_until_idle(300);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
    let moved = model.finished_operators().len();
    assert!(moved <= 22 + 40, "{moved} operators for 22 peers");
}

#[test]
fn hot_leaders_are_exchanged_for_cold_ones() {
    let mut model = Model::balanced(3, &vec![vec![1, 2, 3]; 12]);
    // All load is on the leaders of store 1.
    let hot = model.regions.values().filter(|region| {
        region.meta.peers.iter().any(|peer| peer.id == region.leader && peer.store_id == 1)
    });
    let rates = hot.map(|region| ((region.meta.id - 1) * KEYS_PER_REGION, 5000));
    model.workload = Workload::default().with(GET, rates);
    model.run(30);
    model.run_until_idle(200);
    model.assert_even(|_| true, 0);
    assert_eq!(model.busiest_over_mean(), 1.5, "no store leads more than two of the four");
    let made = model.operator_count();
    model.run(120);
    assert_eq!(model.operator_count(), made, "hot leaders go back and forth");
}

#[test]
fn ten_thousand_regions_are_checked_in_slices() {
    let mut model = Model::new(4);
    let placement: Vec<Vec<u64>> = (0..10_000u64)
        .map(|at| {
            let first = at % 4;
            (0..3).map(|next| (first + next) % 4 + 1).collect()
        })
        .collect();
    model.create_regions(&placement, 20 << 20);
    let regions: Vec<u64> = model.regions.keys().copied().collect();
    regions.into_iter().for_each(|region| model.heartbeat(region));
    let begun = std::collections::BTreeSet::from([1u64, 2, 3, 4]);
    assert_eq!(model.alive, begun);
    for _ in 0..50 {
        model.now_ms += 100;
        let (change, instruction) = model.core.tick(model.now_ms);
        model.core.apply(change, model.now_ms);
        assert!(instruction.len() < 100, "{} at once", instruction.len());
    }
}
