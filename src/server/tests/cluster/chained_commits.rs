//! Chained commits of the client library, and their repetition as ordinary transactions.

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
async fn a_commit_follows_only_one_that_has_succeeded_and_can_be_repeated() {
    // A single store keeps its leadership, and so its chains.
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    let first = name(&client, "a").await;
    let second = name(&client, "b").await;
    client.commit_chained(commit_of(&first, None)).await;
    let outcome = client.commit_chained(commit_of(&second, Some(&first))).await;
    assert_eq!(outcome, ChainedOutcome::Committed(repeat(&client, &second).await));

    let conflicting = name(&client, "a").await;
    let orphan = name(&client, "c").await;
    for commit in [commit_of(&conflicting, Some(&second)), commit_of(&orphan, Some(&conflicting))] {
        assert_eq!(client.commit_chained(commit).await, ChainedOutcome::Refused);
    }
    assert_eq!(client.newest_versions().get("c").await, Ok(None));
    assert!(repeat(&client, &orphan).await > orphan.start_ts);
}

#[test]
fn a_store_that_does_not_know_chains_refuses_a_commit_that_depends_on_another() {
    let name = |start_ts| TxnName { primary: "key".into(), start_ts };
    for previous in [None, Some(name(1))] {
        let mut request = commit_of(&name(2), previous.as_ref()).into_prewrite();
        request.chain = None;
        assert_eq!(txn::wire::Rpc::parse(request).is_err(), previous.is_some());
    }
}
