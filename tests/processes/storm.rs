//! Chaos test: five nodes, or five stores and three schedulers, under load. Regions constantly
//! split, merge, move and change leaders, and random processes are killed with SIGKILL. Afterwards
//! every acknowledged write exists, and the invariants of `harness/invariants.rs` hold.
//!
//! `FLOTILLA_STORM_CYCLES` sets the number of cycles, `FLOTILLA_CRASH_SEED` the random choices.

// Only RocksDB keeps the data of a killed process.
#![cfg(feature = "rocksdb")]

use std::time::{Duration, Instant};

use crate::harness::invariants::{CounterTotals, check_invariants};
use crate::harness::operations::Operations;
use crate::harness::random::{SeededRng, env_number};
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, DEADLINE, Layout, patient};
use client::Settings;

const WRITERS: u64 = 6;
const CYCLES: u64 = 12;
/// Maximum time for all kinds of region changes to occur.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(180);
const STORES: usize = 5;
const SCHEDULERS: usize = 3;
const REPLICAS: usize = 3;

/// Acknowledged writes after each kill.
const WRITES: u64 = 40;

/// Region changes requested before each kill, so that some are interrupted.
const REGION_CHANGES: u64 = 6;

/// Small regions, and short logs, so that snapshots are needed.
const STORE_ARGS: [&str; 3] =
    ["--region-max-bytes=65536", "--region-part-bytes=32768", "--log-gc-count=64"];
/// The peers of a store are replaced soon after the time that a restart takes.
const SCHEDULER_ARGS: [&str; 2] = ["--store-down-ms=2000", "--max-store-down-ms=8000"];

/// Without schedulers, the stores are nodes.
async fn start(schedulers: usize) -> Cluster {
    let layout = Layout {
        stores: STORES,
        schedulers,
        store_args: &STORE_ARGS,
        scheduler_args: &SCHEDULER_ARGS,
    };
    Cluster::start_with(layout).await
}

/// Requests random region changes. The scheduler may refuse some.
async fn change_regions(operations: &Operations, rng: &mut SeededRng) {
    for _ in 0..REGION_CHANGES {
        operations.change_random_region(rng).await;
    }
}

/// The stores and schedulers to kill.
fn random_processes(rng: &mut SeededRng, schedulers: usize) -> (Vec<usize>, Vec<usize>) {
    match rng.next_u64() % 8 {
        0 => ((0..STORES).collect(), (0..schedulers).collect()),
        _ if schedulers == 0 => (vec![rng.index(STORES)], Vec::new()),
        1 | 2 => (Vec::new(), vec![rng.index(SCHEDULERS)]),
        3 => (vec![rng.index(STORES)], vec![rng.index(SCHEDULERS)]),
        _ => (vec![rng.index(STORES)], Vec::new()),
    }
}

async fn kill_and_restart(
    cluster: &mut Cluster,
    load: &WriteLoad,
    rng: &mut SeededRng,
    cycle: u64,
) {
    let (stores, schedulers) = random_processes(rng, cluster.schedulers.len());
    stores.iter().for_each(|at| cluster.stores[*at].kill());
    schedulers.iter().for_each(|at| cluster.schedulers[*at].kill());
    if stores.len() < 2 {
        let what = format!("cycle {cycle}: without stores {stores:?}, schedulers {schedulers:?}");
        load.wait_for_writes(WRITES, cluster, &what).await;
    }
    schedulers.iter().for_each(|at| cluster.schedulers[*at].start());
    stores.iter().for_each(|at| cluster.stores[*at].start());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_regions_survive_sigkill_of_nodes() {
    kill_while_regions_change(start(0).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_regions_survive_sigkill_of_separate_servers() {
    kill_while_regions_change(start(SCHEDULERS).await).await;
}

async fn kill_while_regions_change(mut cluster: Cluster) {
    let client = cluster.client(patient()).await;
    let operations = Operations::new(&client, &cluster.endpoints);
    // Small regions are merged, but not immediately after a split.
    operations.configure("split_merge_interval_ms", "2000").await.expect("a known setting");
    operations.configure("merge_max_bytes", "8192").await.expect("a known setting");
    operations.split_until(12).await;
    let load = WriteLoad::start(&client, WRITERS, 200);
    let mut rng = SeededRng::new(env_number("FLOTILLA_CRASH_SEED", 1));
    let mut counters = CounterTotals::default();
    let wanted = ["splits", "merges", "conf_changes", "peers_destroyed", "snapshots_received"];
    let cycles = env_number("FLOTILLA_STORM_CYCLES", CYCLES);
    let deadline = Instant::now() + CHANGES_TIMEOUT;
    let is_incomplete =
        |counters: &CounterTotals| wanted.iter().any(|what| counters.count(what) == 0);
    let mut cycle = 0;
    // On a slow machine, more cycles may be needed until all kinds of changes have occurred.
    while cycle < cycles || (is_incomplete(&counters) && Instant::now() < deadline) {
        cycle += 1;
        change_regions(&operations, &mut rng).await;
        if let Ok(status) = client.status().await {
            counters.update(&status);
        }
        kill_and_restart(&mut cluster, &load, &mut rng, cycle).await;
        load.wait_for_writes(WRITES, &cluster, &format!("cycle {cycle}: after the kill")).await;
    }
    for what in wanted {
        assert!(counters.count(what) > 0, "no {what}: {counters:?}");
    }
    let writes = load.stop().await;
    let reader = cluster.client(patient()).await;
    writes.verify(&reader, &cluster).await;
    check_invariants(&cluster, &reader, REPLICAS).await;
    writes.verify(&reader, &cluster).await;
}

/// Without a majority of the schedulers there are no ids, timestamps or instructions, but the
/// stores continue to serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_serve_without_a_majority_of_schedulers() {
    let mut cluster = start(SCHEDULERS).await;
    let client = cluster.client(patient()).await;
    Operations::new(&client, &cluster.endpoints).split_until(6).await;
    let load = WriteLoad::start(&client, WRITERS, 200);
    load.wait_for_writes(20 * WRITES, &cluster, "before").await;
    let before = client.timestamp().await.expect("there is a majority");
    cluster.schedulers[0].kill();
    cluster.schedulers[1].kill();
    load.wait_for_writes(20 * WRITES, &cluster, "without a majority").await;
    let impatient = client.with_settings(Settings { budget: Duration::from_secs(1), ..patient() });
    // The remaining scheduler may be the leader, and may serve until its lease expires.
    let refused = async {
        while impatient.timestamp().await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(DEADLINE, refused).await.expect("no timestamp without a majority");
    cluster.schedulers[2].kill();
    load.wait_for_writes(10 * WRITES, &cluster, "without any scheduler").await;
    cluster.schedulers.iter_mut().for_each(crate::harness::ServerProcess::start);
    let after = client.timestamp().await.expect("all are back");
    assert!(after > before, "{after} after {before}");
    load.wait_for_writes(10 * WRITES, &cluster, "with all of them again").await;
    let writes = load.stop().await;
    writes.verify(&client, &cluster).await;
    check_invariants(&cluster, &client, REPLICAS).await;
}
