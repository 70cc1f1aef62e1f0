//! Commits after a break in history of which the client has not heard. Its last timestamp is
//! recent, as it also seems to be after its clock has stood still.

use client::{Result, Settings, TxnOptions};

use crate::grpc_cluster::GrpcCluster;

/// Copies the key "a" after a break over a range. Returns the outcome, and whether the copy exists.
async fn copy_across_break(
    options: TxnOptions,
    (start, end): (&'static str, &'static str),
) -> Result<(Result<u64>, bool)> {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(Settings::default()).await;
    let mut txn = client.begin(options).await?;
    let value = txn.get("a").await?;
    txn.put("copy", value.unwrap_or("none".into())).await?;
    cluster.record_break(start, end);
    let outcome = txn.commit().await;
    let copy = client.snapshot(client.timestamp().await?).get("copy").await?;
    Ok((outcome, copy.is_some()))
}

#[tokio::test]
async fn a_commit_that_writes_finds_every_earlier_break_over_its_reads() -> Result<()> {
    let modes = [TxnOptions::optimistic, TxnOptions::pessimistic, TxnOptions::snapshot_isolation];
    for options in modes {
        let (outcome, is_written) = copy_across_break(options(), ("a", "b")).await?;
        assert!(outcome.as_ref().is_err_and(|error| error.is_history_break()), "{outcome:?}");
        assert!(!is_written);

        let (outcome, is_written) = copy_across_break(options(), ("x", "y")).await?;
        assert!(outcome.is_ok() && is_written, "a break over other keys causes {outcome:?}");
    }
    Ok(())
}
