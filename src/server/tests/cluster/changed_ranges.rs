//! Stores name the ranges that have changed, and a watch over many regions reads only those.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, KeyRange, Settings, TxnOptions};

use crate::harness::{Cluster, eventually};
use crate::split_region::split_as;

const REGIONS: usize = 50;

fn key(number: usize) -> String {
    format!("key{number:02}")
}

fn range(number: usize) -> KeyRange {
    KeyRange { start: key(number).into(), end: key(number + 1).into() }
}

async fn cluster_with_regions(stores: u32, is_raw: bool) -> (Cluster, Client) {
    let cluster = Cluster::start(stores).await;
    let settings = Settings { budget: Duration::from_secs(120), ..Settings::default() };
    let client = Client::connect(&[cluster.scheduler().to_string()], settings).await.unwrap();
    let starts = Vec::from_iter((1..REGIONS).map(key));
    split_as(&cluster, b"", &Vec::from_iter(starts.iter().map(String::as_str)), is_raw).await;
    (cluster, client)
}

async fn commit(client: &Client, number: usize) {
    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    txn.put(key(number), "value").await.unwrap();
    txn.commit().await.unwrap();
}

/// Waits until exactly these ranges are named as having commits above `after`.
async fn await_commits(client: &Client, after: u64, expected: &[KeyRange]) {
    eventually("the stores attest to all other ranges", async || {
        let now = client.timestamp().await.unwrap();
        let named = client.changed_ranges(KeyRange::default()).with_commits(after, now).await;
        (named.unwrap() == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_regions_with_commits_are_named_even_by_new_leaders() {
    let (mut cluster, client) = cluster_with_regions(3, false).await;
    commit(&client, 3).await;
    let before = client.timestamp().await.unwrap();
    await_commits(&client, before, &[]).await;
    let mut watch = client.watch(KeyRange::default(), before);
    commit(&client, 7).await;
    commit(&client, 30).await;
    await_commits(&client, before, &[range(7), range(30)]).await;

    cluster.stop(cluster.leader(key(7).as_bytes()).await).await;
    await_commits(&client, before, &[range(7), range(30)]).await;
    let mut watched: Vec<Bytes> = Vec::new();
    while watched.len() < 2 {
        watched.extend(watch.next().await.unwrap().into_iter().map(|change| change.key));
    }
    assert_eq!(watched, [key(7), key(30)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raw_write_is_named_once() {
    let (_cluster, client) = cluster_with_regions(1, true).await;
    let mut changed = client.changed_ranges(KeyRange::default());
    assert_eq!(changed.with_raw_writes().await.unwrap(), [KeyRange::default()]);
    let changed = tokio::sync::Mutex::new(changed);
    let is_quiet =
        async || changed.lock().await.with_raw_writes().await.unwrap().is_empty().then_some(());
    eventually("all regions have a leader", is_quiet).await;
    client.put(key(7), "value").await.unwrap();
    let named = changed.lock().await.with_raw_writes().await.unwrap();
    assert!(
        named
            .iter()
            .any(|range| range.start <= key(7) && (range.end.is_empty() || range.end > key(7)))
    );
    eventually("the write is not named again", is_quiet).await;
}
