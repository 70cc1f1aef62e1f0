//! Raw and transactional data of a backup are one moment, while clients write.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::{Client, TxnOptions};
use etcd::api::PutRequest;
use etcd::api::kv_client::KvClient;
use nix::sys::signal::Signal;
use tokio::task::JoinHandle;

use super::start;
use crate::harness::background::Background;
use crate::harness::random::SeededRng;
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, Commands, patient, wait_for};

/// Writes each number to the raw key `a`, then to the raw key `z`, and then to a transactional key.
struct Counter {
    finished: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Counter {
    fn start(client: &Client) -> Counter {
        let finished = Arc::new(AtomicU64::new(0));
        let progress = Arc::clone(&finished);
        let client = client.clone();
        let task = tokio::spawn(async move {
            for number in 1..u64::MAX {
                for key in ["a", "z"] {
                    client.put(key, format!("{number}")).await.expect("written");
                }
                let mut txn = client.begin(TxnOptions::optimistic()).await.expect("begun");
                txn.put("t", format!("{number}")).await.expect("put");
                txn.commit().await.expect("committed");
                progress.store(number, Ordering::SeqCst);
            }
        });
        Counter { finished, task }
    }

    /// Waits for some further numbers, and returns the last one that is in all keys.
    fn advance(&self) -> u64 {
        let goal = self.finished.load(Ordering::SeqCst) + 5;
        let reached = || Some(self.finished.load(Ordering::SeqCst)).filter(|it| *it >= goal);
        wait_for("the counter", reached)
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Three stores with random raw data in eight regions, which lie between the keys of the counter.
async fn filled_cluster(region_bytes: usize) -> (Cluster, Client) {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(patient()).await;
    let mut rng = SeededRng::new(1);
    for region in 0..8 {
        cluster.run(&format!("region split m{region}")).ends(0);
        for number in 0..region_bytes / 100_000 {
            let value = Vec::from_iter((0..12_500).flat_map(|_| rng.next_u64().to_be_bytes()));
            client.put(format!("m{region}/{number}"), value).await.expect("written");
        }
    }
    cluster.run("region split n").ends(0);
    (cluster, client)
}

/// Restores a backup, checks that it is one moment of the counter, and returns its number.
fn restored_number(source: &Cluster, target: &Cluster, backup: &str) -> u64 {
    start(target, source.dir.path(), &format!("backup restore {backup} --replace")).ok();
    let read = |line| target.run(line).ends(0).stdout.trim().parse::<u64>().expect("a number");
    let [first, second, last] = ["get a", "get z", "get t --txn"].map(read);
    assert!(first >= second && second >= last && last + 1 >= first, "{first}, {second}, {last}");
    last
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_save_beside_raw_writers_is_one_moment() {
    let ((source, client), target) = tokio::join!(filled_cluster(100_000), Cluster::start(1));
    let counter = Counter::start(&client);
    let writes = WriteLoad::start(&client, 8, 10);
    for _ in 0..3 {
        let acknowledged = counter.advance();
        start(&source, source.dir.path(), "backup save b").ok();
        assert!(restored_number(&source, &target, "b") >= acknowledged);
    }
    assert_eq!(writes.stop().await.errors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_write_of_etcds_api_is_not_saved_without_the_raw_write_before_it() {
    let ((source, client), target) = tokio::join!(filled_cluster(500_000), Cluster::start(1));
    let mut gateway = KvClient::connect(format!("http://{}", source.endpoints[0])).await.unwrap();
    let mut write = async |number: u64| {
        let value = format!("{number}");
        client.put("a", value.clone()).await.unwrap();
        let put = PutRequest { key: "e".into(), value: value.into(), ..PutRequest::default() };
        gateway.put(put).await.unwrap();
    };
    write(0).await;
    let mut save = start(&source, source.dir.path(), "backup save b");
    for number in (1..).take_while(|_| save.is_running()) {
        write(number).await;
    }
    save.ok();
    start(&target, source.dir.path(), "backup restore b --replace").ok();
    let read = |line| target.run(line).ends(0).stdout.trim().parse::<u64>().expect("a number");
    let [first, second] = ["get a", "get e --etcd"].map(read);
    assert!(first == second || first == second + 1, "{first}, {second}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_save_that_loses_a_store_and_is_killed_does_not_read_everything_again() {
    const REGION_BYTES: usize = 4_000_000;
    let ((mut source, client), target) =
        tokio::join!(filled_cluster(REGION_BYTES), Cluster::start(1));
    let dir = &source.dir.path().to_owned();
    let counter = Counter::start(&client);
    counter.advance();
    // The second name keeps the spool after the save.
    let spool = dir.join("kept");
    fs::write(&spool, "").unwrap();
    fs::hard_link(&spool, dir.join("b.spool.partial")).unwrap();
    let spooled_regions = || fs::metadata(&spool).unwrap().len() as usize / REGION_BYTES;
    let save = start(&source, dir, "backup save b");
    wait_for("a part of the raw data", || (spooled_regions() >= 1).then_some(()));
    source.stores[0].kill();
    wait_for("all raw data", || (spooled_regions() >= 8).then_some(()));
    drop(save);
    start(&source, dir, "backup save b --resume").ends(0, "continuing after");
    assert!(spooled_regions() < 10, "{}", spooled_regions());
    restored_number(&source, &target, "b");
    assert_eq!(
        target.ok(&["scan", "--prefix", "m", "--keys-only"]),
        source.ok(&["scan", "--prefix", "m", "--keys-only"])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_restorable_moment_of_a_continuous_backup_is_one_of_all_data() {
    let ((source, client), target) = tokio::join!(filled_cluster(100_000), Cluster::start(1));
    let directory = source.dir.path().join("b");
    let directory = directory.to_str().unwrap();
    let counter = Counter::start(&client);
    let writes = WriteLoad::start(&client, 8, 10);
    counter.advance();
    let last_moment = || {
        let verified = start(&source, source.dir.path(), "backup verify b").ok();
        verified["timestamp"].as_str().unwrap().parse::<u64>().unwrap()
    };
    let mut named = Vec::new();
    // The second backup process goes on after a kill.
    for _ in 0..2 {
        let mut follower = Background::start(&source, &["backup", "follow", directory]);
        follower.prints("following from", 1);
        let acknowledged = counter.advance();
        let at = client.timestamp().await.unwrap();
        wait_for("a later moment", || (last_moment() > at).then_some(()));
        assert!(restored_number(&source, &target, "b") >= acknowledged);
        named.push(at);
    }
    drop((counter, writes.stop().await));
    let mut follower = Background::start(&source, &["backup", "follow", directory]);
    follower.prints("following from", 1);
    follower.stop(Signal::SIGTERM).ends(0).says("the backup reaches until");

    for at in named {
        // The counter may have committed nothing between the last moment and this timestamp.
        let exact = source.run(&format!("backup verify {directory} --at {at} -o json"));
        let inexact = source.json(&[
            "backup",
            "verify",
            directory,
            "--at",
            &at.to_string(),
            "--allow-inexact",
        ]);
        assert_eq!(inexact["timestamp"], at.to_string());
        match serde_json::from_str::<serde_json::Value>(&exact.stdout) {
            Ok(earlier) => assert_eq!(earlier["transactional"], inexact["transactional"]),
            Err(_) => _ = exact.ends(1).says("is not a restorable moment"),
        }
    }
    assert_eq!(
        fs::read_dir(directory)
            .unwrap()
            .flatten()
            .filter(|file| file.path().extension().is_some_and(|it| it == "base"))
            .count(),
        1
    );
}
