//! Randomized safety tests: a group of nodes with an unreliable network and crashes, checked after
//! every event.
//!
//! A seed determines the settings and some thousand events: deliver, drop, duplicate and reorder
//! messages, tick, propose, change the membership, transfer leadership, read, complete a write,
//! apply, compact, crash and restart, where a crash loses everything that was not synced. The
//! oracle checks election safety, log matching, leader completeness, state machine safety (thesis
//! figure 3.2), linearizability of reads, and that the hard state never goes back. At the end all
//! faults are removed and the group must converge.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests may panic and print"
)]

mod cluster;
mod oracle;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use cluster::{Cluster, Coverage};

const EVENTS: usize = 6_000;

fn run(seed: u64, total: &mut Coverage) {
    let mut cluster = Cluster::new(seed);
    for _ in 0..EVENTS {
        cluster.random_event();
    }
    cluster.heal();
    cluster.add_coverage(total);
}

fn run_all(seeds: std::ops::Range<u64>) -> Coverage {
    let mut all = Coverage::default();
    for seed in seeds {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(seed, &mut all))) {
            eprintln!("safety: seed {seed} failed");
            resume_unwind(panic);
        }
    }
    all
}

#[test]
fn random_schedules_are_safe() {
    let all = run_all(0..60);
    // Make sure that the runs have covered enough.
    println!("{all:?}");
    assert!(all.terms > 300 && all.commits > 5_000 && all.reads > 1_000, "{all:?}");
    assert!(all.snapshots > 80 && all.changes > 300 && all.crashes > 300, "{all:?}");
}

/// Runs sixty other seeds, or those in the variable `SEEDS`, for example `SEEDS=0..1000`.
#[test]
fn more_random_schedules_are_safe() {
    let range = std::env::var("SEEDS").unwrap_or_else(|_| "1000..1060".to_owned());
    let (from, to) = range.split_once("..").expect("SEEDS=from..to");
    println!("{:?}", run_all(from.parse().unwrap()..to.parse().unwrap()));
}
