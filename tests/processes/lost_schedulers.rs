//! Schedulers that are restored from a copy, started empty, or lost.
#![cfg(feature = "rocksdb")]

use client::{Client, TxnOptions};
use proto::flotillapb::bootstrap_client::BootstrapClient;
use proto::flotillapb::store_inventory_client::StoreInventoryClient;
use proto::flotillapb::{CheckpointReport, ExchangeCheckpointRequest, InventoryRequest};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{AllocIdRequest, RequestHeader, UpdateGcSafePointRequest};

use crate::harness::{Cluster, Commands, Layout, ServerProcess, patient, wait_for, wait_for_async};
use crate::identity::copy_files;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_executed_after_the_scheduler_was_restored_from_a_copy() {
    let mut cluster = Cluster::start_separate(1).await;
    let backup = cluster.schedulers[0].data_dir.clone();
    // Both copies hand out the same ids.
    for round in ["first", "second"] {
        let scheduler = &mut cluster.schedulers[0];
        scheduler.kill();
        scheduler.data_dir = backup.with_extension(round);
        copy_files(&backup, &scheduler.data_dir);
        scheduler.start();
        let client = wait_for_async("a scheduler", async || {
            Client::connect(&cluster.endpoints, patient()).await.ok()
        })
        .await;
        client.put("k", round).await.expect("it serves");
        assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(round.as_bytes()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_store_outlives_a_scheduler_with_an_empty_directory() {
    let mut cluster = Cluster::start_separate(1).await;
    let own = cluster.schedulers[0].data_dir.clone();
    for data_dir in [own.with_extension("empty"), own] {
        cluster.schedulers[0].kill();
        cluster.schedulers[0].data_dir = data_dir;
        cluster.schedulers[0].start();
        wait_for("a warning", || cluster.stores[0].log().find("check its data directory"));
    }
    cluster.client(patient()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_and_a_client_that_were_given_one_of_three_schedulers_find_the_others() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, schedulers: 3, ..Layout::separate() });
    let args = ["store", "--addr=127.0.0.1:0", "--schedulers", &cluster.endpoints[0]];
    cluster.stores[0] = ServerProcess::new("store", cluster.dir.path(), &args);
    cluster.processes().for_each(ServerProcess::start);
    cluster.client(patient()).await;
    let connect = async || Client::connect(&cluster.endpoints[..1], patient()).await.ok();
    let client = wait_for_async("a scheduler", connect).await;
    cluster.schedulers[0].kill();
    let before = cluster.stores[0].log().len();
    // With one member of three, calls fail for certain.
    cluster.schedulers[1].kill();
    wait_for("a warning", || cluster.stores[0].log()[before..].find("is unreachable"));
    cluster.schedulers[1].start();
    wait_for("another member", || cluster.stores[0].log()[before..].find("reachable again"));
    client.timestamp().await.expect("another member serves");
}

/// Runs a command, checks its exit code, and returns stdout and stderr.
fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    // `status` asks the stores, so it sees a leader before the scheduler does.
    let has_leader = |(_, text): &(_, String)| !text.contains("no leader that has reported");
    let (found, text) = wait_for(line, || Some(attempt(cluster, line)).filter(has_leader));
    assert_eq!(found, code, "{line}: {text}\n{}", cluster.logs());
    text
}

fn attempt(cluster: &Cluster, line: &str) -> (i32, String) {
    let outcome = cluster.run(&format!("{line} --timeout=60s"));
    (outcome.code, outcome.text())
}

fn wait_for_status(cluster: &Cluster, code: i32, words: &str) {
    wait_for(words, || {
        let (found, text) = attempt(cluster, "status -o json");
        (found == code && text.contains(words)).then_some(())
    });
}

async fn start(stores: usize, schedulers: usize) -> Cluster {
    let store_args = &["--store-heartbeat-ms=100"];
    Cluster::start_with(Layout { stores, schedulers, store_args, ..Layout::separate() }).await
}

async fn report_of(store: &ServerProcess) -> CheckpointReport {
    wait_for_async("an inventory", async || {
        let url = format!("http://{}", store.address());
        let mut store = StoreInventoryClient::connect(url).await.ok()?;
        store.inventory(InventoryRequest {}).await.ok()?.into_inner().report
    })
    .await
}

/// What a scheduler must still know after its loss.
struct Progress {
    id: u64,
    timestamp: u64,
}

impl Progress {
    /// Uses ids, changes all that checkpoints hold, and waits until all stores have saved it.
    async fn make(cluster: &Cluster, client: &Client) -> Progress {
        // Moves the timestamps an hour ahead, so that the clock of the next scheduler is behind.
        let mut report = report_of(&cluster.stores[0]).await;
        report.checkpoint.as_mut().expect("it has joined").timestamp_end_ms += 3_600_000;
        let header = header(client);
        let store = report.store_id;
        let request = ExchangeCheckpointRequest { header, report: Some(report), version: None };
        wait_for_async("an exchange", async || {
            let mut scheduler = BootstrapClient::connect(url(cluster)).await.ok()?;
            scheduler.exchange_checkpoint(request.clone()).await.ok()
        })
        .await;
        let mut txn = client.begin(TxnOptions::default()).await.expect("it serves");
        txn.put("t", "committed").await.expect("it serves");
        txn.commit().await.expect("it serves");
        let id = new_id(cluster, client).await;
        let timestamp = client.timestamp().await.expect("one");
        run(cluster, "config set gc_life_ms=7654321", 0);
        run(cluster, &format!("store label {store} rack=r7"), 0);
        let request = UpdateGcSafePointRequest { header, safe_point: timestamp };
        wait_for_async("a safe point", async || {
            PdClient::connect(url(cluster)).await.ok()?.update_gc_safe_point(request).await.ok()
        })
        .await;
        // A store has saved a checkpoint when it has the next one, which timestamps bring about.
        let mut seen = vec![None; cluster.stores.len()];
        wait_for_async("saved checkpoints", async || {
            client.timestamp().await.ok()?;
            let mut are_saved = true;
            for (store, seen) in cluster.stores.iter().zip(&mut seen) {
                let now =
                    report_of(store).await.checkpoint.filter(|at| at.safe_point == timestamp)?;
                are_saved &= *seen.get_or_insert(now.timestamp_end_ms) < now.timestamp_end_ms;
            }
            are_saved.then_some(())
        })
        .await;
        Progress { id, timestamp }
    }

    async fn check(&self, cluster: &Cluster, client: &Client) {
        assert!(new_id(cluster, client).await > self.id, "{}", cluster.logs());
        assert!(client.timestamp().await.expect("it serves") > self.timestamp);
        let txn = client.begin(TxnOptions::default()).await.expect("it serves");
        assert_eq!(txn.get("t").await.expect("it serves").as_deref(), Some(&b"committed"[..]));
        assert!(run(cluster, "config get gc_life_ms", 0).contains("7654321"));
        assert!(run(cluster, "store ls -o json", 0).contains("r7"));
        assert!(run(cluster, "gc status -o json", 0).contains(&self.timestamp.to_string()));
    }
}

fn url(cluster: &Cluster) -> String {
    format!("http://{}", cluster.endpoints[0])
}

fn header(client: &Client) -> Option<RequestHeader> {
    Some(RequestHeader { cluster_id: client.cluster_id(), sender_id: 0 })
}

async fn new_id(cluster: &Cluster, client: &Client) -> u64 {
    wait_for_async("an id", async || {
        let mut scheduler = PdClient::connect(url(cluster)).await.ok()?;
        let response = scheduler.alloc_id(AllocIdRequest { header: header(client) }).await;
        Some(response.ok()?.into_inner().id)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_scheduler_is_updated_by_restarted_stores_of_which_one_is_dead() {
    let mut cluster = start(3, 1).await;
    let backup = cluster.dir.path().join("backup");
    cluster.schedulers[0].kill();
    copy_files(&cluster.schedulers[0].data_dir, &backup);
    cluster.schedulers[0].start();
    let client = cluster.client(patient()).await;
    let progress = Progress::make(&cluster, &client).await;
    assert_eq!(cluster.schedulers[0].log().matches("older copy").count(), 1, "the hour ahead");
    cluster.processes().for_each(ServerProcess::kill);
    for store in &mut cluster.stores[..2] {
        store.start();
        report_of(store).await;
    }
    cluster.schedulers[0].data_dir = backup;
    cluster.schedulers[0].start();
    progress.check(&cluster, &client).await;
    cluster.stores[2].start();
    wait_for_status(&cluster, 0, "\"healthy\":true");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_empty_schedulers_are_recovered_from_the_stores() {
    let mut cluster = start(3, 3).await;
    let client = cluster.client(patient()).await;
    let progress = Progress::make(&cluster, &client).await;
    cluster.schedulers.iter_mut().for_each(ServerProcess::kill);
    cluster.stores[2].kill();
    for scheduler in &mut cluster.schedulers {
        scheduler.data_dir.set_extension("empty");
        scheduler.start();
    }
    wait_for_status(&cluster, 7, "flotilla scheduler recover --stores 127.0.0.1:");
    let recover = format!("scheduler recover --stores {}", cluster.stores[0].address());
    let refusal = run(&cluster, &format!("{recover} --yes"), 1);
    assert!(refusal.contains(&format!("at {}: ", cluster.stores[2].address())), "{refusal}");
    let plan = run(&cluster, &format!("{recover} --allow-missing"), 0);
    assert!(plan.contains("dry run") && plan.contains("running operators"), "{plan}");
    assert!(run(&cluster, &format!("{recover} --allow-missing --yes"), 0).contains("recovered;"));
    for endpoint in cluster.endpoints.chunks(1) {
        wait_for_async("the cluster id at every member", async || {
            let other = Client::connect(endpoint, patient()).await.ok()?;
            (other.cluster_id() == client.cluster_id()).then_some(())
        })
        .await;
    }
    assert!(run(&cluster, &format!("{recover} --yes"), 0).contains("nothing to recover"));
    progress.check(&cluster, &client).await;
    cluster.stores[2].start();
    wait_for_status(&cluster, 0, "\"healthy\":true");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_recovery_begins_while_a_scheduler_at_another_address_serves_the_stores() {
    let cluster = start(1, 1).await;
    let mut empty = Cluster::prepare(&Layout { stores: 1, ..Layout::separate() });
    empty.schedulers[0].start();
    wait_for("a scheduler", || (attempt(&empty, "members").0 == 0).then_some(()));
    let store = cluster.stores[0].address();
    let served = format!("a majority of the schedulers works, and serves the stores at {store}");
    empty.run(&format!("scheduler recover --yes --stores {store}")).ends(1).says(&served);
    // Like a node that is cut off, a separate store leads to no scheduler.
    cluster.run(&format!("recover --yes -e {store}")).ends(1).says(&served);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_starts_beside_an_empty_scheduler_and_only_that_one_is_recovered() {
    let (mut cluster, other) = tokio::join!(start(1, 1), start(1, 1));
    wait_for_status(&cluster, 0, "\"healthy\":true");
    run(&cluster, "region split m --wait", 0);
    let client = cluster.client(patient()).await;
    client.put("k", "v").await.expect("it serves");
    cluster.processes().for_each(ServerProcess::kill);
    cluster.schedulers[0].data_dir.set_extension("empty");
    cluster.schedulers[0].start();
    wait_for("a scheduler", || (attempt(&cluster, "members").0 == 0).then_some(()));
    cluster.stores[0].start();
    wait_for("a warning", || cluster.stores[0].log().find("flotilla scheduler recover"));
    report_of(&cluster.stores[0]).await;
    assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(&b"v"[..]));

    let recover = format!("scheduler recover --yes --stores {}", cluster.stores[0].address());
    assert!(run(&other, &recover, 1).contains("is in use"));
    let both = format!("{recover},{}", other.stores[0].address());
    assert!(run(&cluster, &both, 1).contains("different clusters"));
    run(&cluster, &recover, 0);
    assert_eq!(client.regions().await.expect("it serves").len(), 3);
    wait_for_status(&cluster, 0, "\"healthy\":true");
    run(&cluster, "region split s --wait", 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_calls_another_cluster_is_a_problem_only_in_its_own() {
    let (mut cluster, other) = tokio::join!(start(1, 1), start(1, 1));
    cluster.stores[0].kill();
    let args =
        ["store", "--addr", cluster.stores[0].address(), "--schedulers", &other.endpoints[0]];
    let mut store = ServerProcess::new("store-1", cluster.dir.path(), &args);
    store.start();
    run(&cluster, "config set store_disconnect_ms=500", 0);
    wait_for_status(&cluster, 7, "does not reach the scheduler");
    // Both clusters have the same ids, so the instruction would fit either store.
    wait_for_status(&other, 0, "\"healthy\":true");
    let before = report_of(&store).await.id_max;
    run(&other, "region split m --wait", 0);
    assert_eq!(report_of(&store).await.id_max, before);
}
