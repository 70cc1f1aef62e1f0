//! Values with an expiry outlive the wrong wall clock of a node or of a command.

#![cfg(feature = "rocksdb")]

use crate::harness::commands::Outcome;
use crate::harness::machine::WallClock;
use crate::harness::{Cluster, Commands, Layout, ServerProcess, command_in, patient};

/// The clocks are an hour ahead when they are wrong.
const TTL_SECONDS: u64 = 1800;

async fn check_lock(cluster: &Cluster) {
    let client = cluster.client(patient()).await;
    let ttl = client.ttl("lock").await.expect("it serves").expect("the lock has not expired");
    assert!((TTL_SECONDS / 2..=TTL_SECONDS).contains(&ttl), "{ttl}");
    cluster.run("cas lock --absent second --timeout 1m").ends(6);
    assert_eq!(client.get("lock").await, Ok(Some("first".into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_outlives_a_step_of_each_clock_and_a_start_with_a_wrong_one() {
    let clocks: Option<Vec<WallClock>> = (0..3).map(|_| WallClock::new()).collect();
    let Some(clocks) = clocks else { return };
    let mut cluster = Cluster::prepare(&Layout::default());
    for (node, clock) in cluster.stores.iter_mut().zip(&clocks) {
        node.launcher = clock.launcher();
    }
    cluster.stores.iter_mut().for_each(ServerProcess::start);
    cluster.client(patient()).await;
    cluster.run(&format!("put lock first --ttl {TTL_SECONDS}s --timeout 1m")).ends(0);
    for clock in &clocks {
        clock.set_ahead(true);
        check_lock(&cluster).await;
        clock.set_ahead(false);
    }
    clocks[0].set_ahead(true);
    cluster.restart_all();
    check_lock(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_with_a_wrong_clock_keeps_the_expiry() {
    let Some(clock) = WallClock::new() else { return };
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let file = dir.join("saved").display().to_string();
    cluster.run(&format!("put lock first --ttl {TTL_SECONDS}s")).ends(0);
    cluster.ok(&["backup", "save", &file]);
    cluster.run("del lock").ends(0);
    clock.set_ahead(true);
    let mut restore = command_in(&clock.launcher(), dir);
    restore.args(["backup", "restore", &file, "--replace", "-e", &cluster.endpoints[0]]);
    Outcome::of(&mut restore).ends(0);
    let ttl = cluster.client(patient()).await.ttl("lock").await.unwrap();
    assert!(ttl.is_some_and(|ttl| ttl > TTL_SECONDS / 2), "{ttl:?}");
}
