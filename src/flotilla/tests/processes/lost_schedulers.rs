//! Schedulers that are restored from a copy, started empty, or lost.
#![cfg(feature = "rocksdb")]

use crate::harness::{Cluster, Layout, ServerProcess, patient, wait_for, wait_for_async};
use crate::identity::copy_files;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_executed_after_the_scheduler_was_restored_from_a_copy() {
    let mut cluster = Cluster::start(1).await;
    let backup = cluster.schedulers[0].data_dir.clone();
    // Both copies hand out the same ids.
    for round in ["first", "second"] {
        let scheduler = &mut cluster.schedulers[0];
        scheduler.kill();
        scheduler.data_dir = backup.with_extension(round);
        copy_files(&backup, &scheduler.data_dir);
        scheduler.start();
        let client = wait_for_async("a scheduler", async || {
            client::Client::connect(&cluster.endpoints, patient()).await.ok()
        })
        .await;
        client.put("k", round).await.expect("it serves");
        assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(round.as_bytes()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_store_outlives_a_scheduler_with_an_empty_directory() {
    let mut cluster = Cluster::start(1).await;
    let own = cluster.schedulers[0].data_dir.clone();
    for data_dir in [own.with_extension("empty"), own] {
        cluster.schedulers[0].kill();
        cluster.schedulers[0].data_dir = data_dir;
        cluster.schedulers[0].start();
        wait_for("a warning", || cluster.stores[0].log().find("check its data directory"));
    }
    cluster.client(patient()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_was_given_one_of_three_schedulers_finds_the_others() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, schedulers: 3, ..Layout::default() });
    let args = ["store", "--addr=127.0.0.1:0", "--schedulers", &cluster.endpoints[0]];
    cluster.stores[0] = ServerProcess::new("store", cluster.dir.path(), &args);
    cluster.processes().for_each(ServerProcess::start);
    cluster.client(patient()).await;
    cluster.schedulers[0].kill();
    let before = cluster.stores[0].log().len();
    // With one member of three, calls fail for certain.
    cluster.schedulers[1].kill();
    wait_for("a warning", || cluster.stores[0].log()[before..].find("is unreachable"));
    cluster.schedulers[1].start();
    wait_for("another member", || cluster.stores[0].log()[before..].find("reachable again"));
}
