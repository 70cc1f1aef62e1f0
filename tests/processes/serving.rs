//! What a supervisor sees of a server, and a rolling restart as the manual describes it.
#![cfg(feature = "rocksdb")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use client::Settings;
use nix::sys::signal::{Signal, kill};

use crate::harness::certificates::Certificates;
use crate::harness::operations::Operations;
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, Commands, DEADLINE, Layout, ServerProcess, patient, wait_for};

/// The HTTP status of a request such as `GET /livez`, without TLS.
fn status_of(server: &ServerProcess, request: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(server.address()).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).ok()?;
    stream.write_all(format!("{request} HTTP/1.1\r\nHost: test\r\n\r\n").as_bytes()).ok()?;
    let line = BufReader::new(stream).lines().next()?.ok()?;
    line.split(' ').nth(1)?.parse().ok()
}

fn await_ok(server: &ServerProcess, request: &str) {
    let what = format!("{request} at {}", server.name);
    wait_for(&what, || (status_of(server, request) == Some(200)).then_some(()));
}

#[test]
fn probes_are_answered_before_a_scheduler_runs_and_without_a_certificate() {
    for has_tls in [false, true] {
        let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::separate() });
        if has_tls {
            let certificates = Certificates(cluster.dir.path().to_owned());
            certificates.create_authority("ca");
            certificates.issue("server", "ca", 90, "subjectAltName=IP:127.0.0.1");
            cluster.processes().for_each(|process| certificates.give_to(process, "server"));
        }
        cluster.stores[0].start();
        await_ok(&cluster.stores[0], "GET /livez");
        assert_eq!(status_of(&cluster.stores[0], "GET /readyz"), Some(503));
        cluster.schedulers[0].start();
        for server in cluster.processes() {
            await_ok(server, "GET /readyz");
            assert_eq!(status_of(server, "GET /metrics") == Some(200), !has_tls);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_paths_are_not_found_and_a_hangup_ends_no_server() {
    let mut cluster = Cluster::start_separate(1).await;
    for server in cluster.processes() {
        kill(server.pid(), Signal::SIGHUP).unwrap();
        for request in ["GET /health", "DELETE /pd/api/v1/store/1", "POST /nothing"] {
            assert_eq!(status_of(server, request), Some(404), "{request} at {}", server.name);
        }
    }
    cluster.client(patient()).await.put("k", "v").await.unwrap();
    assert!(cluster.processes().all(ServerProcess::is_running));
}

/// The only store has no successor, so writes are under way when it closes its connections, and new
/// connections arrive while it starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_restarts_leaves_no_write_in_doubt() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let load = WriteLoad::start(&client, 32, 100);
    for _ in 0..2 {
        load.wait_for_writes(200, &cluster, "writes before a restart").await;
        assert_eq!(cluster.stores[0].stop(), Some(0));
        cluster.stores[0].start();
    }
    let written = load.stop().await;
    assert_eq!(written.errors(), [""; 0]);
    written.verify(&client, &cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_of_nodes_under_load_fails_no_request() {
    restart_in_turn(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_of_separate_servers_under_load_fails_no_request() {
    restart_in_turn(3).await;
}

async fn restart_in_turn(schedulers: usize) {
    let store_args = &["--log-gc-count=64"];
    let layout = Layout { schedulers, store_args, ..Layout::default() };
    let mut cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    let load = WriteLoad::start(&client, 4, 100);
    load.wait_for_writes(500, &cluster, "the first writes").await;
    Operations::new(&client, &cluster.endpoints).split_until(6).await;
    let ids = cluster.store_ids(&client).await;
    for scheduler in &mut cluster.schedulers[..schedulers] {
        assert_eq!(scheduler.stop(), Some(0));
        scheduler.start();
        await_ok(scheduler, "GET /readyz");
    }
    for (number, id) in ids.iter().enumerate() {
        cluster.run(&format!("store safe-to-stop {id} --wait=2m")).ends(0);
        assert_eq!(cluster.stores[number].stop(), Some(0));
        load.wait_for_writes(1000, &cluster, "writes without a store").await;
        let next = ids[(number + 1) % 3];
        let text = cluster.run(&format!("store safe-to-stop {next}")).ends(7).text();
        let stopped = match schedulers {
            0 => cluster.stores[number].name.clone(),
            _ => format!("store {id}"),
        };
        assert!(text.contains(&format!("{stopped} does not answer")), "{text}");
        cluster.stores[number].start();
        await_ok(&cluster.stores[number], "GET /readyz");
    }
    let written = load.stop().await;
    assert_eq!(written.errors(), [""; 0]);
    written.verify(&cluster.client(Settings::default()).await, &cluster).await;
}
