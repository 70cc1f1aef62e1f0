//! What the commit of a serializable transaction costs, and when it fails.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use client::txn::Command;
use client::{Client, Error, ResolveLocksOptions, Result, Settings, Transaction, TxnOptions};
use futures::future::join;
use proto::codec::encode;
use proto::kvrpcpb::{Mutation, PrewriteRequest};

use crate::cluster::Cluster;
use crate::cluster::network::Reachable;
use crate::test_network::Network;

/// Runs a test with two regions, which meet at the key `m`. The keys `a` and `x` exist.
fn run(test: impl AsyncFnOnce(&Client, &RefCell<Cluster>) -> Result<()>) {
    let cluster = &RefCell::new(Cluster::with_two_regions(encode(b"m")));
    let network = Network::default();
    let (client, _) = network.client(Settings::default(), 1);
    let outcome = network.run(&mut Reachable { cluster, latency_us: 100..200 }, async {
        put(&client, &["a", "x"], "old").await?;
        test(&client, cluster).await
    });
    outcome.expect("the cluster has no faults");
}

async fn begin(client: &Client) -> Result<Transaction> {
    client.begin(TxnOptions::default()).await
}

async fn put(client: &Client, keys: &[&str], value: &str) -> Result<()> {
    let mut txn = begin(client).await?;
    for key in keys {
        txn.put(key, value).await?;
    }
    txn.commit().await?;
    assert!(client.wait_for_background_tasks(Duration::from_secs(1)).await);
    Ok(())
}

/// The log entries and the requests of a commit, until it returns.
async fn cost_of(txn: Transaction, cluster: &RefCell<Cluster>) -> Result<(u32, u32)> {
    cluster.borrow_mut().log_entries = 0;
    cluster.borrow_mut().requests = 0;
    txn.commit().await?;
    Ok((cluster.borrow().log_entries, cluster.borrow().requests))
}

#[test]
fn reads_cost_no_second_phase_within_one_region() {
    run(async |client, cluster| {
        for (read, expected) in [("a", (1, 2)), ("x", (2, 4))] {
            let mut txn = begin(client).await?;
            txn.scan(read..=read).await?;
            txn.get(format!("{read}/absent")).await?;
            txn.put("b", read).await?;
            // The second read is a request of its own only if the client validates.
            let (entries, requests) = cost_of(txn, cluster).await?;
            assert_eq!((entries, requests - u32::from(read == "x")), expected, "{read}");
        }
        Ok(())
    });
}

#[test]
fn a_scan_that_no_store_would_validate_costs_no_further_timestamp() {
    run(async |client, cluster| {
        let keys = Vec::from_iter((0..1001).map(|number| format!("c{number}")));
        put(client, &Vec::from_iter(keys.iter().map(String::as_str)), "").await?;
        let mut txn = begin(client).await?;
        txn.scan("c".."d").await?;
        txn.put("b", "").await?;
        assert_eq!(cost_of(txn, cluster).await?, (2, 4));
        Ok(())
    });
}

#[test]
fn a_commit_fails_if_a_key_that_it_reads_or_writes_has_changed() {
    run(async |client, _| {
        for changed in ["a", "b"] {
            let mut txn = begin(client).await?;
            txn.get("a").await?;
            txn.put("b", "mine").await?;
            put(client, &[changed], "theirs").await?;
            let outcome = txn.commit().await;
            assert!(
                matches!(&outcome, Err(Error::Conflict(it)) if it.key == changed),
                "{outcome:?}"
            );
        }
        Ok(())
    });
}

#[test]
fn an_insert_that_loses_a_race_is_a_conflict() {
    run(async |client, _| {
        let mut late = begin(client).await?;
        let mut early = begin(client).await?;
        let early_start_ts = early.start_ts();
        late.insert("b", "late").await?;
        early.insert("b", "early").await?;
        let commit_ts = early.commit().await?;
        let Err(Error::Conflict(conflict)) = late.commit().await else { panic!("no conflict") };
        assert_eq!(
            (conflict.other_start_ts, conflict.other_commit_ts),
            (early_start_ts, commit_ts)
        );

        let mut again = begin(client).await?;
        again.insert("b", "again").await?;
        assert_eq!(again.commit().await, Err(Error::AlreadyExists { key: "b".into() }));
        Ok(())
    });
}

#[test]
fn a_transaction_may_have_more_keys_than_a_request() {
    run(async |client, _| {
        let count = 2 * client::txn::request::KEYS_MAX;
        let mut txn = begin(client).await?;
        txn.get("a").await?;
        for number in 0..count {
            txn.put(format!("b{number}"), "").await?;
        }
        let commit_ts = txn.commit().await?;
        assert_eq!(client.snapshot(commit_ts).scan("b".."c").await?.len(), count);
        Ok(())
    });
}

#[test]
fn readers_cannot_push_a_commit_that_its_store_has_left_to_two_phases() {
    run(async |client, _| {
        let mut txn = begin(client).await?;
        txn.get("a").await?;
        txn.put("b", "mine").await?;
        let start_ts = txn.start_ts();
        let rival = PrewriteRequest {
            mutations: vec![Mutation { key: "a".into(), ..Mutation::default() }],
            primary_lock: "a".into(),
            start_version: client.timestamp().await?,
            lock_ttl: 60_000,
            ..PrewriteRequest::default()
        };
        client.execute(Command::Prewrite(rival)).await?;
        let (_, page) = join(txn.commit(), async {
            client.transport().sleep(Duration::from_millis(100)).await;
            client.lock_page(Bytes::new(), start_ts).await
        })
        .await;
        assert_eq!(Vec::from_iter(page?.0.iter().map(|lock| lock.min_commit_ts)), [0]);
        Ok(())
    });
}

#[test]
fn a_pessimistic_reader_that_has_lost_a_lock_does_not_commit_what_it_has_seen() {
    run(async |client, _| {
        let mut txn = client.begin(TxnOptions::pessimistic()).await?;
        assert_eq!(txn.get_for_update("a").await?, Some("old".into()));
        // The lock goes as if its client had paused for too long.
        let up_to = txn.start_ts();
        client
            .resolve_lock_page(ResolveLocksOptions { from: Bytes::new(), up_to, end_alive: up_to })
            .await?;
        put(client, &["a", "x"], "new").await?;
        assert_eq!(txn.get_for_update("x").await?, Some("new".into()));
        let outcome = txn.commit().await;
        assert!(outcome.as_ref().is_err_and(Error::is_conflict), "{outcome:?}");
        Ok(())
    });
}
