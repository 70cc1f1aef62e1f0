//! A client leaves a store that is silent, and waits for one that is slow. A frozen process
//! stands for a machine without power: it closes no connection.
#![cfg(feature = "rocksdb")]

use std::time::Duration;

use bytes::Bytes;
use client::Settings;
use nix::sys::signal::{Signal, kill};

use crate::harness::{Cluster, patient, wait_for_async};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_write_moves_from_a_frozen_leader_and_is_applied_once() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(patient()).await;
    client.put("\0", "before").await.expect("it serves");
    let first_leader = async || client.status().await.ok()?.regions.first()?.leader;
    let leader = wait_for_async("a leader of the first region", first_leader).await;
    let ids = cluster.store_ids(&client).await;
    let frozen = ids.iter().position(|id| *id == leader.store_id).expect("it is a store");

    kill(cluster.stores[frozen].pid(), Signal::SIGSTOP).expect("it is running");
    client.append("\0", ", after").await.expect("the others elect a leader");
    kill(cluster.stores[frozen].pid(), Signal::SIGCONT).expect("it is running");
    assert_eq!(client.get("\0").await.expect("it serves"), Some("before, after".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_transfer_may_take_longer_than_an_attempt() {
    let cluster = Cluster::start(3).await;
    let attempt_timeout = Duration::from_millis(1);
    let client = cluster.client(Settings { attempt_timeout, ..patient() }).await;
    let value = Bytes::from(vec![7; 4 << 20]);
    client.put("large", value.clone()).await.expect("its leader stays");
    assert!(client.get("large").await.expect("its leader stays") == Some(value));
}
