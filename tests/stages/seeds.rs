//! Tests of the simulator itself, and a few seeds of each of its parts.

use simulator::config::{Profile, SimConfig};
use simulator::run::{run_gateways, run_nodes};
use simulator::trace::Timeline;
use simulator::{backups, guarded, run, run_with};

/// The same seed produces the same events.
#[test]
fn a_seed_runs_the_same_way_twice() {
    for seed in [1, 2, 3] {
        let first = run(seed);
        let second = run_with(seed, Timeline::last(50));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
    }
}

/// Gateways are futures, so a library that wakes them in a random order changes some of their runs.
#[test]
fn gateways_run_the_same_way_twice() {
    for seed in 4..24 {
        assert_eq!(run_gateways(seed).hash, run_gateways(seed).hash, "seed {seed}");
    }
}

/// Nodes are cheap to simulate, so they get more seeds than the other parts.
#[test]
fn nodes_pass_and_run_the_same_way_twice() {
    for seed in 0..100 {
        let report = run_nodes(seed);
        assert_eq!(report.failure, None, "seed {seed}");
        assert_eq!(report.hash, run_nodes(seed).hash, "seed {seed}");
    }
}

#[test]
fn schedulers_are_restored_and_recovered() {
    let seeds = (0..).filter(|seed| SimConfig::draw(*seed).profile == Profile::LostSchedulers);
    for report in seeds.take(2).map(run) {
        assert_eq!(report.failure, None, "{report}");
    }
}

#[test]
fn a_lost_majority_is_recovered() {
    let seeds = (0..).filter(|seed| SimConfig::draw(*seed).profile == Profile::LostMajority);
    for report in seeds.take(10).map(run) {
        assert_eq!(report.failure, None, "{report}");
    }
}

/// Every scenario reaches its situation and passes all checks.
#[test]
fn the_scenarios_pass() {
    for scenario in simulator::scenarios::all() {
        for seed in [0, 1] {
            let report = scenario.run(seed, Timeline::none());
            assert_eq!(report.failure, None, "{report}");
        }
    }
}

/// Different seeds produce different events.
#[test]
fn seeds_differ() {
    assert_ne!(run(4).hash, run(5).hash);
}

/// Every test run checks a few seeds; `make sim SEEDS=n` checks more.
#[test]
fn some_seeds_pass() {
    for seed in 100..106 {
        let report = run(seed);
        assert_eq!(report.failure, None, "{report}");
    }
}

#[test]
fn regions_serve_during_partial_failures() {
    let seeds = (0..).filter(|seed| SimConfig::draw(*seed).profile == Profile::Availability);
    for report in seeds.take(12).map(run) {
        assert_eq!(report.failure, None, "{report}");
    }
}

/// The seeds must also reach what their checks are about.
#[test]
fn gateways_serve_etcds_api_under_faults() {
    let runs: Vec<_> = (0..40).map(|seed| (seed, simulator::etcd::run(seed))).collect();
    let mut sums = [0; 8];
    for (seed, outcome) in runs {
        let counts = outcome.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        let simulator::etcd::Counts { revisions, old_reads, watched_events, locks, .. } = counts;
        let seen = [
            revisions,
            old_reads,
            watched_events,
            locks,
            counts.expired_keys,
            counts.unknown_writes,
            counts.breaks,
            counts.cancelled_watches,
        ];
        sums.iter_mut().zip(seen).for_each(|(sum, one)| *sum += one);
    }
    assert!(sums.iter().all(|sum| *sum >= 100), "{sums:?}");
}

/// The seed decides at which gateway the first writes arrive.
#[test]
fn calls_through_a_gateway_take_no_more_round_trips_than_with_etcd() {
    for seed in 0..6 {
        simulator::etcd::count_round_trips(seed)
            .unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

#[test]
fn a_gateway_reads_only_the_values_that_it_returns() {
    for seed in 0..3 {
        simulator::etcd::count_reads(seed)
            .unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

/// The drills must also reach what their checks are about.
#[test]
fn backups_are_saved_followed_and_restored_under_faults() {
    let run = |seed| backups::run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    let seeds: Vec<u64> = (0..).filter(|seed| backups::is_part_of(*seed)).take(30).collect();
    let drills: Vec<_> = seeds.iter().copied().map(run).collect();
    assert_eq!(run(seeds[0]), drills[0]);
    let sum = |count: fn(&backups::Counts) -> u64| drills.iter().map(count).sum::<u64>();
    assert!(sum(|drill| drill.saves) >= 30 && sum(|drill| drill.moments) >= 100, "{drills:?}");
    assert!(sum(|drill| drill.kills) >= 30 && sum(|drill| drill.power_cuts) >= 30, "{drills:?}");
    assert!(sum(|drill| drill.resumed_saves) >= 5, "{drills:?}");
    assert!(sum(|drill| drill.later_chains) >= 5, "{drills:?}");
    assert!(
        sum(|drill| drill.backlogs) >= 10 && sum(|drill| drill.resumed_copies) >= 5,
        "{drills:?}"
    );
    assert!(sum(|drill| drill.resumed_restores) >= 2, "{drills:?}");
    assert!(sum(|drill| drill.expired_moments) >= 10, "{drills:?}");
    assert!(sum(|drill| drill.refusals_after_loss) >= 2, "{drills:?}");
    let mut pairs = backups::pairs::Pairs::default();
    drills.iter().for_each(|drill| pairs.add(&drill.pairs));
    // These few drills reach most of the 66 pairs. `make sim` requires all.
    assert!(pairs.missing().len() <= 20, "{pairs}");
}

/// The runs must also reach what their checks are about.
#[test]
fn guarded_commits_take_effect_once_under_faults() {
    let run = |seed| guarded::run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    let seeds: Vec<u64> = (0..).filter(|seed| guarded::is_part_of(*seed)).take(20).collect();
    let runs: Vec<_> = seeds.iter().copied().map(run).collect();
    assert_eq!(run(seeds[0]), runs[0]);
    let sum = |count: fn(&guarded::Counts) -> u64| runs.iter().map(count).sum::<u64>();
    assert!(sum(|run| run.committed) >= 1000 && sum(|run| run.checked) >= 200, "{runs:?}");
    assert!(sum(|run| run.conflicts) >= 200 && sum(|run| run.false_conditions) >= 200, "{runs:?}");
    assert!(sum(|run| run.found_commits) >= 200 && sum(|run| run.unreported) >= 20, "{runs:?}");
    assert!(sum(|run| run.scanned_rows) >= 1000, "{runs:?}");
    assert!(sum(|run| run.watched_rows) >= 1000, "{runs:?}");
}
