//! With default settings, data and load spread over more stores than a region has replicas.

use std::collections::BTreeSet;

use client::Client;
use tokio::task::JoinSet;

use crate::harness::commands::text;
use crate::harness::{Cluster, Commands, Layout, patient, wait_for, wait_for_async};

const RECORDS: u64 = 24_000;

async fn six_stores_with_small_regions() -> Cluster {
    let store_args = &["--region-max-bytes=2097152"];
    Cluster::start_with(Layout { stores: 6, store_args, ..Layout::default() }).await
}

/// Checks that all stores have their share of the records, and that few of these were copied.
async fn assert_written_in_place(cluster: &Cluster) {
    let status = cluster.client(patient()).await.status().await.expect("it answers");
    let mut copied_bytes = 0;
    for row in &status.stores {
        let store = row.answer.as_ref().expect("it answers");
        assert!(store.regions.len() * 3 >= status.regions.len(), "{}", cluster.logs());
        let received = store.counters.iter().find(|one| one.name == "snapshot_bytes_received");
        copied_bytes += received.expect("stores count it").value;
    }
    assert!(copied_bytes < 3 * RECORDS * 1000 / 4, "{copied_bytes} bytes were copied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_and_a_restore_write_their_data_where_they_stay() {
    let source = six_stores_with_small_regions().await;
    source.load("loaded/", RECORDS);
    assert_written_in_place(&source).await;
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let saved = source.json(&["backup", "save", &path("saved")]);
    drop(source);

    let target = six_stores_with_small_regions().await;
    target.run_args(&["backup", "restore", &path("saved")]).ends(0).omits("note:");
    assert_written_in_place(&target).await;
    assert_eq!(target.json(&["backup", "save", &path("again")])["raw"], saved["raw"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_behind_earlier_data_of_its_region_is_written_where_it_stays() {
    let cluster = six_stores_with_small_regions().await;
    cluster.load("earlier/", 1000);
    wait_for("the report of the earlier data", || {
        let region = cluster.json(&["region", "of-key", "later/"]);
        text(&region["bytes"]).parse::<u64>().ok().filter(|&bytes| bytes > 600_000)
    });
    cluster.load("later/", RECORDS);
    assert_written_in_place(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_is_placed_on_the_other_stores_if_one_has_just_failed() {
    let mut cluster = six_stores_with_small_regions().await;
    cluster.ok(&["balance", "pause", "balance-region"]);
    let client = cluster.client(patient()).await;
    let store_ids = cluster.store_ids(&client).await;
    let holders = async || -> BTreeSet<u64> {
        let regions = client.regions().await.expect("it answers");
        regions.iter().flat_map(|(meta, _)| &meta.peers).map(|peer| peer.store_id).collect()
    };
    let first_holders = holders().await;
    let empty = store_ids.iter().position(|id| !first_holders.contains(id));
    cluster.stores[empty.expect("two regions leave a store empty")].kill();

    cluster.load("loaded/", RECORDS);
    assert_eq!(holders().await.len(), 5, "{}", cluster.logs());
}

/// Reads the keys in turn until the result is dropped.
fn keep_reading(client: &Client, keys: u64) -> JoinSet<()> {
    let mut readers = JoinSet::new();
    for first in 0..8 {
        let client = client.clone();
        readers.spawn(async move {
            for number in first..u64::MAX {
                let key = format!("key-{:04}", (number * 617 + first * 131) % keys);
                client.get(key).await.expect("a read succeeds during splits and moves");
                // So few requests spread even if other tests fill the machine.
                tokio::time::sleep(std::time::Duration::from_millis(8)).await;
            }
        });
    }
    readers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reads_of_one_region_reach_more_stores() {
    let cluster = Cluster::start(4).await;
    // The test needs no fast machine to count as busy.
    cluster.ok(&["config", "set", "hot_region_bytes_per_s", "100000"]);
    let client = cluster.client(patient()).await;

    let mut readers = keep_reading(&client, 1000);
    wait_for_async("a busy leader on each store", async || {
        let regions = client.regions().await.ok()?;
        let keys = (0..1000).map(|number| format!("key-{number:04}"));
        let leader_of =
            |key: String| regions.iter().find(|(meta, _)| meta.contains(key.as_bytes()))?.1;
        let stores: BTreeSet<u64> = keys.filter_map(leader_of).map(|peer| peer.store_id).collect();
        (stores.len() == 4).then_some(())
    })
    .await;
    assert!(readers.try_join_next().is_none(), "a read has failed");
}
