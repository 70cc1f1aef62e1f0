//! Transactions at timestamps that were fetched ahead, and reads without one, as a gateway for
//! etcd's API uses them for its log.

use std::time::Duration;

use client::{Client, Error, Result, Settings, TxnOptions};

use crate::grpc_cluster::GrpcCluster;

/// Returns the commit timestamp, which is at least `commit_ts_min`.
async fn insert(
    client: &Client,
    key: &'static str,
    start_ts: u64,
    commit_ts_min: u64,
) -> Result<u64> {
    let mut txn = client.begin_reserved(start_ts, Duration::ZERO, TxnOptions::optimistic());
    txn.commit_not_before(commit_ts_min);
    txn.insert(key, start_ts.to_string()).await?;
    txn.commit().await
}

#[tokio::test]
async fn a_block_lies_between_the_timestamps_before_and_after_it() -> Result<()> {
    let client = GrpcCluster::start().await.client(Settings::default()).await;
    let before = client.timestamp().await?;
    let block = client.reserve_timestamps(100).await?;
    let after = client.timestamp().await?;
    assert_eq!(block.end - block.start, 100);
    assert!(before < block.start && block.end <= after, "{before}, {block:?}, {after}");
    Ok(())
}

#[tokio::test]
async fn an_insertion_and_its_read_need_no_scheduler() -> Result<()> {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(Settings::default()).await;
    let block = client.reserve_timestamps(100).await?;
    let bound = client.timestamp().await?;
    let requests = cluster.timestamp_requests();

    let commit_ts = insert(&client, "a", block.start, bound).await?;
    assert!(commit_ts >= bound, "{commit_ts} is below {bound}");
    let second = insert(&client, "a", block.start + 1, commit_ts).await;
    assert!(matches!(second, Err(Error::Conflict(_))), "it began before the first: {second:?}");
    let newest = client.newest_versions().get("a").await?;
    assert_eq!(newest, Some(block.start.to_string().into()));
    assert_eq!(cluster.timestamp_requests(), requests);
    Ok(())
}
