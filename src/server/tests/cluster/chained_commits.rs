//! Stores refuse the chained commits of version 0.1.4, whose callers then repeat them.

use std::time::Duration;

use client::{ChainedCommit, ChainedOutcome, Client, TxnOptions};
use proto::chain::{Chain, TxnName};

use crate::clients::connect;
use crate::harness::Cluster;

async fn name(client: &Client, primary: &'static str) -> TxnName {
    TxnName { primary: primary.into(), start_ts: client.timestamp().await.unwrap() }
}

fn commit_of(name: &TxnName, previous: Option<&TxnName>) -> ChainedCommit {
    let chain = previous.cloned().map_or(Chain::First, Chain::After);
    let pairs = vec![(name.primary.clone(), "value".into())];
    ChainedCommit { pairs, start_ts: name.start_ts, commit_ts_min: 0, chain }
}

async fn repeat(client: &Client, name: &TxnName) -> u64 {
    let mut txn = client.begin_reserved(name.start_ts, Duration::ZERO, TxnOptions::optimistic());
    txn.insert(name.primary.clone(), "value").await.unwrap();
    txn.commit().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chained_commit_is_refused_and_can_be_repeated_as_a_transaction() {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    let first = name(&client, "a").await;
    let second = name(&client, "b").await;
    for (name, previous) in [(&first, None), (&second, Some(&first))] {
        let read = async || client.newest_versions().get(name.primary.clone()).await;
        assert_eq!(client.commit_chained(commit_of(name, previous)).await, ChainedOutcome::Refused);
        assert_eq!(read().await, Ok(None));
        assert!(repeat(&client, name).await > name.start_ts);
        assert_eq!(read().await, Ok(Some("value".into())));
    }
}
