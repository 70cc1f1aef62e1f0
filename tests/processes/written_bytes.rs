//! How often a store writes each byte of a large value.
#![cfg(feature = "rocksdb")]

use client::Client;
use client::core::backoff::Jitter;
use flotilla_test_cluster::Cluster;

use crate::harness::{Commands, Playground, binary, patient};

const VALUE_BYTES: u64 = 256 << 10;
const VALUES: u64 = 256;

/// The entry and the applied value both pass the write-ahead log, and only the value is flushed.
#[tokio::test]
async fn a_large_value_is_written_three_times_before_compactions() {
    let builder = Cluster::builder(1).nodes().binary(binary());
    let cluster = builder.args(["--node-setting=memory_budget_bytes=256MiB"]).start().unwrap();
    let client = Client::connect(cluster.endpoints(), patient()).await.unwrap();
    let mut rng = Jitter::new(1);
    let words = (0..VALUE_BYTES / 8).map(|_| rng.next_u64());
    let value: bytes::Bytes = words.flat_map(u64::to_le_bytes).collect();
    for number in 0..VALUES {
        client.put(format!("key-{number:03}"), value.clone()).await.unwrap();
    }

    let counters = client.status().await.unwrap().stores.remove(0).answer.unwrap().counters;
    let per_byte = |name: &str| {
        let counter = counters.iter().find(|counter| counter.name == name).unwrap();
        counter.value as f64 / (VALUES * VALUE_BYTES) as f64
    };
    let logged = per_byte("engine_written_bytes");
    let flushed_entries = per_byte("engine_raft_flushed_bytes");
    let flushed_values = per_byte("engine_raw_flushed_bytes");
    assert!((2.0..2.1).contains(&logged), "{logged}");
    assert!(flushed_entries < 0.3, "{flushed_entries}");
    assert!((0.5..1.1).contains(&flushed_values), "{flushed_values}");
}

/// With copies in its row and in the next event, a value would pass the write-ahead log six times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_stores_a_large_value_once() {
    const PUTS: usize = 20;
    let playground = Playground::new(&["--nodes=1", "--etcd"]);
    let client = playground.client().await;
    let logged_bytes = async || {
        let counters = client.status().await.unwrap().stores.remove(0).answer.unwrap().counters;
        counters.iter().find(|counter| counter.name == "engine_written_bytes").unwrap().value
    };
    let value = "v".repeat(64 << 10);
    let put = format!("--etcd put key {value}");
    playground.run(&put).ends(0);
    let log = playground.run("--txn scan --prefix etcd/l/ --keys-only -o plain");
    assert!(log.stdout.contains("/b0000"), "the first value is no blob: {}", log.stdout);

    let before = logged_bytes().await;
    for _ in 0..PUTS {
        playground.run(&put).ends(0);
    }
    let per_byte = (logged_bytes().await - before) as f64 / (PUTS * value.len()) as f64;
    assert!((1.9..2.5).contains(&per_byte), "{per_byte}");
}
