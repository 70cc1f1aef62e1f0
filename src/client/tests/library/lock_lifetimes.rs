//! Commits that take longer than their locks live at first.

use std::time::Duration;

use bytes::Bytes;
use client::{Settings, TxnOptions};

use crate::grpc_cluster::GrpcCluster;

/// The first heartbeat of the slow commit finds no lock, because another transaction still holds
/// the key. A later one extends the lock, which would expire after a few seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_keep_the_locks_of_a_slow_commit_alive() {
    let cluster = GrpcCluster::start().await;
    let timeout = Duration::from_secs(120);
    let patient = Settings { budget: timeout, attempt_timeout: timeout, ..Settings::default() };
    let client = cluster.client(patient).await;
    let mut holder = client.begin(TxnOptions::pessimistic()).await.expect("it begins");
    holder.put("k", "held").await.expect("nobody else locks the key");
    cluster.hold_commits(true);
    let mut slow = client.begin(TxnOptions::optimistic().two_phase()).await.expect("it begins");
    slow.put("k", "slow").await.expect("a put succeeds");
    let start_ts = slow.start_ts();
    let commit = tokio::spawn(slow.commit());
    cluster.heartbeat(start_ts, false).await;
    holder.rollback().await.expect("it answers");
    cluster.heartbeat(start_ts, true).await;
    cluster.advance(Duration::from_secs(15));

    let now = client.timestamp().await.expect("it answers");
    let read = client.snapshot(now).get("k").await;
    assert_eq!(read, Ok(None), "the transaction will commit after this timestamp");
    cluster.hold_commits(false);
    commit.await.expect("no panic").expect("a reader must not roll back a live transaction");
    let now = client.timestamp().await.expect("it answers");
    assert_eq!(client.snapshot(now).get("k").await, Ok(Some(Bytes::from("slow"))));
}
