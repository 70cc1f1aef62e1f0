//! The verb `gc`: it runs garbage collection, shows its progress, and manages barriers.
//! Long readers hold it back.

use std::process::{Child, Stdio};

use client::{Client, Error, TxnOptions};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{RequestHeader, UpdateGcSafePointRequest};
use serde_json::Value;

use crate::harness::background::Background;
use crate::harness::commands::number;
use crate::harness::{Cluster, Commands, Playground, wait_for};

/// Writes 30 keys, `versions` times each.
async fn write(client: &Client, versions: usize) {
    for version in 0..versions {
        let mut txn = client.begin(TxnOptions::optimistic()).await.expect("begun");
        for key in 0..30 {
            txn.put(format!("key{key}"), version.to_string()).await.expect("put");
        }
        txn.commit().await.expect("committed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_run_removes_old_versions_and_respects_barriers() {
    let playground = Playground::new(&["--nodes", "3"]);
    let client = playground.client().await;
    write(&client, 3).await;

    let held = number(&playground.json(&["tso"])["timestamp"]);
    let shown = playground.json(&["tso", &held.to_string()]);
    assert_eq!(number(&shown["physical_ms"]), held >> 18);
    let listed = playground.json(&["gc", "barriers", "set", "dump", "--at", &held.to_string()]);
    assert_eq!((&listed[0]["name"], number(&listed[0]["timestamp"])), (&"dump".into(), held));
    write(&client, 2).await;
    let life = playground.json(&["gc", "set-life", "1s"]);
    assert_eq!(number(&life["life_ms"]), 1000);

    let now = client.timestamp().await.unwrap().to_string();
    playground.run_args(&["gc", "run", "--safe-point", &now]).ends(0).says("dump");
    let status = playground.json(&["gc", "status"]);
    assert_eq!(number(&status["safe_point"]), held);
    assert!(status["held_back_by"].as_str().unwrap().contains("dump"), "{status}");
    assert_eq!(status["regions_clean"], status["regions"]);
    assert_eq!(client.snapshot(held).get("key7").await.unwrap(), Some("2".into()));
    let below = client.snapshot(held - 1).get("key7").await;
    assert!(matches!(below, Err(Error::TooOld(_))), "{below:?}");

    let before = (held - 1).to_string();
    playground
        .run_args(&["gc", "barriers", "set", "late", "--at", &before])
        .ends(1)
        .says("too late");
    // Otherwise the safe point could move on by itself between the run and its report.
    playground.json(&["gc", "set-life", "1h"]);
    assert_eq!(playground.json(&["gc", "barriers", "rm", "dump"]), Value::Array(Vec::new()));
    playground.run_args(&["gc", "barriers", "rm", "dump"]).ends(3);
    let status = playground.json(&["gc", "run", "--safe-point", &now]);
    assert_eq!(status["safe_point"], now.as_str(), "{status}");
    assert_eq!(status["regions_clean"], status["regions"]);
}

/// Starts a scan of more than a pipe holds, and waits until it has a barrier. Nobody reads its
/// output yet. Returns the barrier's timestamp.
fn blocked_scan(playground: &Playground) -> (Child, u64) {
    let mut scan = playground.command();
    let scan = scan.args(["scan", "--at", "now"]).stdout(Stdio::piped()).spawn().expect("it runs");
    let barrier = wait_for("the barrier of the scan", || {
        let listed = playground.json(&["gc", "barriers"]);
        listed[0]["name"].as_str()?.starts_with("reader/").then(|| number(&listed[0]["timestamp"]))
    });
    (scan, barrier)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_into_a_full_pipe_and_a_client_that_collects_are_not_overtaken() {
    let playground = Playground::new(&["--nodes", "1"]);
    let client = playground.client().await;
    // The data fill more than one page of a scan.
    for value in ["a", "b"] {
        let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
        for key in 0..5 {
            txn.put(format!("key{key}"), value.repeat(1 << 20)).await.unwrap();
        }
        txn.commit().await.unwrap();
    }
    let (scan, held) = blocked_scan(&playground);
    write(&client, 1).await;
    let status = playground.json(&["gc", "run", "--safe-point", "now"]);
    assert_eq!(number(&status["safe_point"]), held);
    let output = scan.wait_with_output().unwrap();
    assert!(output.status.success() && output.stdout.len() > 5 << 20);
    assert_eq!(playground.json(&["gc", "barriers"]), Value::Array(Vec::new()), "it has ended");

    let mut pd = PdClient::connect(format!("http://{}", playground.endpoints[0])).await.unwrap();
    let header = Some(RequestHeader { cluster_id: client.cluster_id(), sender_id: 0 });
    let safe_point = held - ((3 * 3_600_000) << 18);
    pd.update_gc_safe_point(UpdateGcSafePointRequest { header, safe_point }).await.unwrap();
    let status = playground.json(&["gc", "status"]);
    assert!(status["held_back_by"].as_str().unwrap().contains("collects by itself"), "{status}");
    playground.json(&["gc", "run", "--safe-point", "now"]);
    playground.run_args(&["get", "key0", "--at", &held.to_string()]).says("flotilla gc set-life");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_run_says_why_it_waits_without_a_majority() {
    let mut cluster = Cluster::start_separate(3).await;
    cluster.run("put k v --txn").ends(0);
    cluster.stores[1].kill();
    cluster.stores[2].kill();
    let mut run = Background::start(&cluster, &["gc", "run", "--safe-point", "now"]);
    run.prints("has no leader", 1);
    cluster.run("gc run --safe-point now --wait=1s").ends(5).says("has no leader");
}
