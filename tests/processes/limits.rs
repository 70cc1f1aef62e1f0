//! Stores under the limits of the operating system: open files and memory.
//!
//! `FLOTILLA_TEST_BUDGET_MIB` sets the memory budget.
#![cfg(feature = "rocksdb")]

use std::net::TcpStream;
use std::time::Duration;

use client::{Client, ScanOptions};
use futures::future::join_all;
use nix::sys::signal::{Signal, kill};
use proto::flotillapb::StoreStatusRequest;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::kvrpcpb::RawGetRequest;
use proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Endpoint;

use crate::harness::machine::{MemoryLimit, after};
use crate::harness::random::env_number;
use crate::harness::{Cluster, Layout, ServerProcess, patient, wait_for, wait_for_async};

async fn count(client: &Client, prefix: &'static str) -> usize {
    let mut scanner = client.scan(ScanOptions::prefix(prefix));
    let mut rows = 0;
    while let Some(page) = scanner.next_page().await.expect("scans work") {
        rows += page.len();
    }
    rows
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_clients_and_a_bulk_load_fit_into_256_open_files() {
    let store_args = &["--memory-budget-bytes=16777216"];
    let mut cluster = Cluster::prepare(&Layout { stores: 1, store_args, ..Layout::separate() });
    cluster.processes().for_each(|process| process.launcher = after("ulimit -n 256"));
    cluster.processes().for_each(ServerProcess::start);
    let client = cluster.client(patient()).await;
    let connect = |_| TcpStream::connect(cluster.stores[0].address()).expect("it listens");
    let _idle: Vec<TcpStream> = (0..220).map(connect).collect();
    let connect = |_| TcpStream::connect(&cluster.endpoints[0]).expect("it listens");
    let _idle_at_scheduler: Vec<TcpStream> = (0..250).map(connect).collect();
    cluster.client(patient()).await;
    cluster.load("bulk/", 150_000);
    assert_eq!(count(&client, "bulk/").await, 150_000);
    assert!(cluster.stores[0].log().contains("the limit of open files is low"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_full_of_active_clients_accepts_raft_links() {
    let mut cluster = Cluster::prepare(&Layout { stores: 2, ..Layout::separate() });
    cluster.stores[0].launcher = after("ulimit -n 128");
    cluster.processes().for_each(ServerProcess::start);
    cluster.client(patient()).await;
    cluster.stores[1].kill();
    let endpoint =
        Endpoint::from_shared(format!("http://{}", cluster.stores[0].address())).unwrap();
    for _ in 0..70 {
        let mut store = TikvClient::new(endpoint.connect_lazy());
        tokio::spawn(async move {
            loop {
                let _ = store.raw_get(RawGetRequest::default()).await;
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        });
    }
    wait_for("the limit", || cluster.stores[0].log().contains("their limit").then_some(()));
    cluster.stores[1].start();
    // An election needs links in both directions.
    wait_for_async("a leader", async || {
        let url = format!("http://{}", cluster.stores[1].address());
        let mut store = DiagnosticsClient::connect(url).await.ok()?;
        let regions = store.store_status(StoreStatusRequest {}).await.ok()?.into_inner().regions;
        regions.iter().any(|region| region.leader_peer_id != 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_time_out_in_a_stall_do_not_close_their_connection() {
    let mut cluster = Cluster::start(1).await;
    for process in cluster.processes() {
        let mut server =
            TikvClient::connect(format!("http://{}", process.address())).await.unwrap();
        let code = |answer: Result<_, tonic::Status>| answer.map(drop).map_err(|s| s.code());
        let usual = code(server.raw_get(RawGetRequest::default()).await);
        kill(process.pid(), Signal::SIGSTOP).expect("it runs");
        let call = async || server.clone().raw_get(RawGetRequest::default()).await;
        let stall = Duration::from_millis(200);
        let _ = tokio::time::timeout(stall, join_all((0..200).map(|_| call()))).await;
        tokio::time::sleep(stall).await;
        let resume = async {
            tokio::time::sleep(stall).await;
            kill(process.pid(), Signal::SIGCONT).expect("it runs");
        };
        assert_eq!(code(tokio::join!(call(), resume).0), usual);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_stay_within_their_budget_with_a_slow_follower_and_256_clients_that_scan() {
    let budget = env_number("FLOTILLA_TEST_BUDGET_MIB", 384) << 20;
    let limits = ["1", "2", "3"].map(|store| MemoryLimit::new(store, budget));
    let store_args = &[&*format!("--memory-budget-bytes={budget}"), "--region-max-bytes=8388608"];
    let mut cluster = Cluster::prepare(&Layout { store_args, ..Layout::separate() });
    for (store, limit) in cluster.stores.iter_mut().zip(&limits) {
        store.launcher = limit.as_ref().map(MemoryLimit::launcher).unwrap_or_default();
    }
    cluster.stores[2].add_arg("--log-sync-delay-ms=200");
    cluster.processes().for_each(ServerProcess::start);
    let client = cluster.client(patient()).await;
    cluster.load("scanned/", 5000);
    let mut clients = Vec::new();
    for _ in 0..256 {
        clients.push(Client::connect(&cluster.endpoints, patient()).await.expect("it connects"));
    }
    kill(cluster.stores[2].pid(), Signal::SIGSTOP).expect("it runs");
    cluster.load("bulk/1", 150_000);
    kill(cluster.stores[2].pid(), Signal::SIGCONT).expect("it runs");
    let scan = |client: Client| tokio::spawn(async move { count(&client, "scanned/").await });
    let scans: Vec<_> = clients.iter().cloned().map(scan).collect();
    cluster.load("bulk/2", 100_000);
    assert!(join_all(scans).await.into_iter().all(|rows| rows.is_ok_and(|rows| rows == 5000)));
    assert_eq!(count(&client, "bulk/").await, 250_000);
    assert!(cluster.processes().all(ServerProcess::is_running), "{}", cluster.logs());
    let peaks: Vec<u64> = cluster.stores.iter().map(|s| s.peak_memory_bytes() >> 20).collect();
    println!("peak memory of the stores: {peaks:?} MiB");
    assert!(peaks.iter().all(|peak| peak << 20 <= budget));
}
