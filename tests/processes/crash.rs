//! Stores, the scheduler, or all processes are killed with SIGKILL under load, for many cycles.
//! Afterwards every acknowledged write exists, every append was applied exactly once, and the
//! cluster continued to serve while one process was down.
//!
//! `FLOTILLA_CRASH_CYCLES` sets the number of cycles, `FLOTILLA_CRASH_SEED` the random choices.

// Only RocksDB keeps the data of a killed process.
#![cfg(feature = "rocksdb")]

use crate::harness::random::{SeededRng, env_number};
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, patient};

const WRITERS: u64 = 6;
const CYCLES: u64 = 20;

/// Acknowledged writes before each kill.
const WRITES: u64 = 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_sigkill_of_nodes() {
    kill_under_load(Cluster::start(3).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_sigkill_of_separate_servers() {
    kill_under_load(Cluster::start_separate(3).await).await;
}

async fn kill_under_load(mut cluster: Cluster) {
    let client = cluster.client(patient()).await;
    let load = WriteLoad::start(&client, WRITERS, 0);
    let mut rng = SeededRng::new(env_number("FLOTILLA_CRASH_SEED", 1));
    for cycle in 0..env_number("FLOTILLA_CRASH_CYCLES", CYCLES) {
        let wait_for_writes = async |cluster: &Cluster, when: &str| {
            load.wait_for_writes(WRITES, cluster, &format!("cycle {cycle}: {when}")).await;
        };
        wait_for_writes(&cluster, "before the kill").await;
        match rng.next_u64() % 5 {
            0 => cluster.restart_all(),
            1 => {
                cluster.leading_scheduler().kill();
                wait_for_writes(&cluster, "without the leading scheduler").await;
                cluster.start_killed();
            }
            _ => {
                let store = rng.index(3);
                cluster.stores[store].kill();
                wait_for_writes(&cluster, "without one store").await;
                cluster.stores[store].start();
            }
        }
    }
    load.wait_for_writes(WRITES, &cluster, "after the last kill").await;
    let writes = load.stop().await;
    // Verified after another restart, by a client without cached routes.
    cluster.restart_all();
    let reader = cluster.client(patient()).await;
    writes.verify(&reader, &cluster).await;
    assert!(writes.keys() >= WRITES, "too few writes for a meaningful test");
}
