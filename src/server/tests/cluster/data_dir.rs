//! Unusable data directories, ports and settings, with RocksDB: each is reported in one line.
#![cfg(feature = "rocksdb")]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use engine::rocks::{RocksConfig, RocksEngine};
use proto::ids::StoreId;
use server::{Config, RunError, run_standalone, run_store};

fn config(data_dir: &Path) -> Config {
    let addr = "127.0.0.1:0".to_owned();
    let data_dir = data_dir.to_owned();
    // Nothing listens there, so a store that needs the scheduler waits forever.
    let schedulers = vec!["127.0.0.1:1".to_owned()];
    Config { addr, data_dir, schedulers, ..Config::default() }
}

fn log() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

fn open(data_dir: &Path) -> Arc<dyn Engine> {
    Arc::new(RocksEngine::open(&data_dir.join("db"), &RocksConfig::default()).unwrap())
}

/// The one-line error of a process that fails to start.
async fn startup_error(ended: impl Future<Output = Result<(), RunError>>) -> String {
    let ended = tokio::time::timeout(Duration::from_secs(120), ended).await;
    let line = ended.expect("it is refused at once").expect_err("it is refused").to_string();
    assert!(!line.contains('\n'), "one line: {line}");
    line
}

#[tokio::test]
async fn a_data_directory_in_use_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let _user = open(dir.path());
    let never = std::future::pending();
    let line = startup_error(run_store(config(dir.path()), None, never, log())).await;
    assert!(line.contains("in use by another process"), "{line}");
}

#[tokio::test]
async fn standalone_mode_rejects_the_data_of_a_store() {
    let dir = tempfile::tempdir().unwrap();
    raftstore::store::format(&*open(dir.path()), 7, StoreId::from(3)).unwrap();
    let never = std::future::pending();
    let line = startup_error(run_standalone(config(dir.path()), never, log())).await;
    assert!(line.contains("belongs to store 3 of cluster 7"), "{line}");
}

#[tokio::test]
async fn a_port_in_use_and_an_invalid_setting_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = holder.local_addr().unwrap().to_string();
    let taken = Config { addr: addr.clone(), ..config(dir.path()) };
    let line = startup_error(run_standalone(taken, std::future::pending(), log())).await;
    assert!(line.starts_with(&format!("cannot listen on {addr}: ")), "{line}");
    let mut bad = config(dir.path());
    bad.raftstore.election_timeout_ticks = 1;
    let line = startup_error(run_store(bad, None, std::future::pending(), log())).await;
    assert!(line.starts_with("setting `election_ticks` "), "{line}");
}

#[tokio::test]
async fn a_corrupt_database_is_rejected_with_the_missing_file() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let current = dir.path().join("db").join("CURRENT");
    std::fs::write(&current, "MANIFEST-999999\n").unwrap();
    let line =
        startup_error(run_store(config(dir.path()), None, std::future::pending(), log())).await;
    assert!(line.contains("MANIFEST-999999"), "{line}");
}

#[tokio::test]
async fn a_stopped_process_releases_its_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    run_standalone(config(dir.path()), std::future::ready(()), log()).await.unwrap();
    let unreachable = run_store(config(dir.path()), None, std::future::ready(()), log()).await;
    assert!(unreachable.is_ok(), "stopped while it waits for a scheduler: {unreachable:?}");
    open(dir.path());
}
