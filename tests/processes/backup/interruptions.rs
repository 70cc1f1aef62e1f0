//! Saves and restores while clients write, regions split, and stores or the command are killed.
//!
//! `FLOTILLA_BACKUP_KEYS` sets the number of keys that move into a cluster of another shape.

#![allow(clippy::print_stdout, reason = "the output belongs to the test")]

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use client::{Client, Pair, ScanOptions, Transaction, TxnOptions};
use nix::sys::signal::Signal;
use proto::flotillapb::WaitForWriteRequest;
use proto::flotillapb::kv_client::KvClient;
use proto::kvrpcpb::{CommitRequest, Mutation, PrewriteRequest};
use serde_json::Value;

use super::{leader_of, mark_restore, start};
use crate::harness::background::Background;
use crate::harness::bank::Bank;
use crate::harness::commands::number;
use crate::harness::operations::Operations;
use crate::harness::random::{SeededRng, env_number};
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, Layout, patient, wait_for, wait_for_async};

/// These keys sort after those of the other workloads.
fn key(number: u64) -> String {
    format!("k{number:07}")
}

/// Writes `count` raw and `count` transactional keys, with 100 bytes each.
async fn fill(client: &Client, count: u64, seed: u64) {
    let mut rng = SeededRng::new(seed);
    let mut value = || format!("{:0100}", rng.next_u64());
    for first in (0..count).step_by(1000) {
        let mut txn = client.begin(TxnOptions::optimistic()).await.expect("begun");
        let mut raw = Vec::new();
        for number in first..count.min(first + 1000) {
            txn.put(key(number), value()).await.expect("put");
            raw.push((key(number).into(), value().into()));
        }
        txn.commit().await.expect("committed");
        client.batch_put(raw).await.expect("written");
    }
}

/// Count and hash of the raw keys of [`fill`], and of all transactional keys.
async fn checksums(client: &Client, at: Option<u64>) -> [(usize, u64); 2] {
    let snapshot = client.snapshot(at.unwrap_or(client.timestamp().await.expect("a timestamp")));
    let checksum = |pairs: client::Result<Vec<Pair>>| {
        let pairs = pairs.expect("read");
        let mut hasher = DefaultHasher::new();
        pairs.hash(&mut hasher);
        (pairs.len(), hasher.finish())
    };
    let raw = checksum(client.scan(ScanOptions::prefix("k")).collect().await);
    [raw, checksum(snapshot.scan(ScanOptions::default()).collect().await)]
}

fn barriers(cluster: &Cluster) -> Vec<Value> {
    let list = start(cluster, cluster.dir.path(), "gc barriers").ok();
    list.as_array().expect("a list").clone()
}

/// Leaves a lock for which readers must wait. Returns its commit, with a timestamp from now.
async fn prewrite(client: &Client, key: &str, lock_ttl: u64) -> CommitRequest {
    let key = key.to_owned().into();
    let value = "prewritten".into();
    let put = Mutation { key, value, ..Mutation::default() };
    let start_version = client.timestamp().await.expect("a timestamp");
    wait_for_async("a prewrite", async || {
        let (mut store, context) = leader_of(client, &put.key).await?;
        let mutations = vec![put.clone()];
        let primary_lock = put.key.clone();
        let request = PrewriteRequest {
            context,
            mutations,
            primary_lock,
            start_version,
            lock_ttl,
            ..Default::default()
        };
        let answer = store.kv_prewrite(request).await.ok()?.into_inner();
        (answer.region_error.is_none() && answer.errors.is_empty()).then_some(())
    })
    .await;
    let commit_version = client.timestamp().await.expect("a timestamp");
    CommitRequest { start_version, commit_version, keys: vec![put.key], ..Default::default() }
}

async fn commit(client: &Client, request: CommitRequest) {
    let answer = wait_for_async("a commit", async || {
        let (mut store, context) = leader_of(client, &request.keys[0]).await?;
        let answer = store.kv_commit(CommitRequest { context, ..request.clone() }).await.ok()?;
        Some(answer.into_inner()).filter(|answer| answer.region_error.is_none())
    });
    assert_eq!(answer.await.error, None);
}

/// Writers of the key wait until the result ends; readers do not.
async fn lock(client: &Client, key: String) -> Transaction {
    let mut txn = client.begin(TxnOptions::pessimistic()).await.expect("begun");
    txn.put(key, "never committed").await.expect("locked");
    txn
}

fn wait_for_saved_keys(source: &Cluster) {
    let partial = source.dir.path().join("b.partial");
    wait_for("saved keys", || partial.metadata().ok().filter(|file| file.len() > 12_000));
}

fn wait_for_restored_keys(target: &Cluster) {
    wait_for("restored keys", || match &barriers(target)[..] {
        [mark] => (!mark["name"].as_str()?.ends_with("/0")).then_some(()),
        _ => None,
    });
}

/// Splits the region of a key, and kills the store that leads it.
async fn split_and_kill(cluster: &mut Cluster, client: &Client, key: String) {
    start(cluster, cluster.dir.path(), &format!("region split {key}")).ok();
    let leader =
        wait_for_async("a leader", async || leader_of(client, key.as_bytes()).await?.1?.peer);
    let store = client.store(leader.await.store_id.into()).await.expect("an answer");
    let address = store.expect("a store").address;
    cluster.stores.iter_mut().find(|store| store.address() == address).expect("a process").kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_move_into_another_shape_while_clients_write_and_stores_are_killed() {
    let half = env_number("FLOTILLA_BACKUP_KEYS", 12_000) / 2;
    let mut source = Cluster::start(3).await;
    let dir = &source.dir.path().to_owned();
    let client = source.client(patient()).await;
    start(&source, dir, "balance pause").ok();
    fill(&client, half, 1).await;
    let bank = Bank::create(&source, &client).await;
    start(&source, dir, "region split 80000000").ok();
    let transfers = bank.start_client(0);
    let writes = WriteLoad::start(&client, 2, 100);
    wait_for("transfers", || (bank.counts()[0] > 20).then_some(()));
    let open = lock(&client, key(1)).await;
    let _abandoned = prewrite(&client, "z-abandoned", 1).await;
    let slow = prewrite(&client, &key(half / 2), 600_000).await;

    let started = Instant::now();
    let save = start(&source, dir, "backup save b");
    wait_for_saved_keys(&source);
    open.rollback().await.unwrap();
    let mut later = client.begin(TxnOptions::optimistic()).await.unwrap();
    later.delete(key(half - 1)).await.unwrap();
    later.commit().await.unwrap();
    split_and_kill(&mut source, &client, key(half * 3 / 4)).await;
    commit(&client, slow).await;
    let saved = save.ok();
    println!("saved in {:.1?}: {saved}", started.elapsed());
    assert_eq!(barriers(&source).len(), 0);
    drop((transfers, writes.stop().await));
    let expected = checksums(&client, Some(number(&saved["timestamp"]))).await;
    assert!(expected[0].0 as u64 == half && expected[1].0 as u64 > half, "{expected:?}");
    source.processes().for_each(|process| process.kill());

    let mut target = Cluster::start_with(Layout { stores: 4, ..Layout::default() }).await;
    let client = target.client(patient()).await;
    start(&target, dir, "balance pause").ok();
    start(&target, dir, &format!("region split {}", key(half / 3))).ok();
    Operations::new(&client, &target.endpoints).split_until(4).await;
    let open = lock(&client, key(half / 2)).await;
    let started = Instant::now();
    let restore = start(&target, dir, "backup restore b");
    wait_for_restored_keys(&target);
    split_and_kill(&mut target, &client, key(half * 2 / 3)).await;
    open.rollback().await.unwrap();
    restore.ok();
    println!("restored in {:.1?}: {expected:?}", started.elapsed());
    assert_eq!(checksums(&client, None).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_save_keeps_the_old_backup_and_is_continued_as_of_its_time() {
    let source = Cluster::start(1).await;
    let dir = source.dir.path();
    let client = source.client(patient()).await;
    let run = |line| start(&source, dir, line);
    let old = run("backup save b").ok();
    fill(&client, 3000, 1).await;
    let slow = prewrite(&client, &key(2900), 600_000).await;
    let save = run("backup save b");
    wait_for_saved_keys(&source);
    run("backup save b").ends(1, "another save");
    let first = barriers(&source).remove(0);
    wait_for("a renewed barrier", || {
        std::thread::sleep(std::time::Duration::from_millis(250));
        (barriers(&source)[0] != first).then_some(())
    });
    drop(save);
    let until_ms = number(&barriers(&source)[0]["until_ms"]);
    assert!(until_ms < (client.timestamp().await.unwrap() >> 18) + 70_000, "it expires");
    assert_eq!(run("backup verify b").ends(0, "unfinished save"), old);
    run("backup restore b.partial").ends(1, "incomplete");
    std::fs::copy(dir.join("b.partial"), dir.join("late.partial")).unwrap();
    std::fs::copy(dir.join("b.spool.partial"), dir.join("late.spool.partial")).unwrap();

    commit(&client, slow).await;
    let expected = run("backup save whole").ok();
    fill(&client, 3000, 2).await;
    run("gc run --safe-point now").ends(0, "barrier \"backup/");
    run("backup save b --resume").ends(0, "continuing after");
    let resumed = run("backup verify b").ok();
    for section in ["transactional", "raw"] {
        assert_eq!(resumed[section], expected[section]);
    }

    run("gc run --safe-point now --no-wait").ok();
    run("backup save late --resume").ends(1, "cannot keep the data");
    run("backup save late --resume").ends(1, "without --resume starts anew");
    assert_ne!(run("backup save late").ok()["transactional"], expected["transactional"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_restore_is_reported_until_it_is_continued_or_repeated() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let dir = source.dir.path();
    let client = source.client(patient()).await;
    fill(&client, 2000, 1).await;
    start(&source, dir, "backup save b").ok();
    start(&source, dir, "backup save other").ok();
    let expected = checksums(&client, None).await;
    let client = target.client(patient()).await;
    let run = |line| start(&target, dir, line);
    for (again, skips) in [("backup restore b --resume", true), ("backup restore b", false)] {
        let open = lock(&client, key(1999)).await;
        let restore = run("backup restore b");
        wait_for_restored_keys(&target);
        drop(restore);
        open.rollback().await.unwrap();
        run("status").ends(7, "is unfinished");
        run("backup save copy").ends(7, "is unfinished");
        run("backup restore other").ends(2, "is unfinished");
        let before = client.mvcc(key(0), None).await.unwrap().writes;
        run(again).ok();
        assert_eq!(client.mvcc(key(0), None).await.unwrap().writes == before, skips);
        assert_eq!(checksums(&client, None).await, expected);
        assert_eq!(barriers(&target).len(), 0);
        client.destroy_range("", "").await.unwrap();
        client.delete_range("", "").await.unwrap();
    }
}

/// An empty cluster with the backups `b` and `other` of the same keys, and the checksums of `b`.
async fn with_two_backups() -> (Cluster, Client, [(usize, u64); 2]) {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    for (name, seed) in [("other", 2), ("b", 1)] {
        fill(&client, 600, seed).await;
        start(&cluster, cluster.dir.path(), &format!("backup save {name}")).ok();
    }
    let expected = checksums(&client, None).await;
    client.destroy_range("", "").await.expect("destroyed");
    client.delete_range("", "").await.expect("deleted");
    (cluster, client, expected)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_is_not_continued_over_data_that_were_deleted_or_replaced() {
    let (target, client, expected) = with_two_backups().await;
    let run = |line| start(&target, target.dir.path(), line);
    let open = lock(&client, key(599)).await;
    let restore = run("backup restore b");
    wait_for_restored_keys(&target);
    drop(restore);
    open.rollback().await.unwrap();
    client.destroy_range("", "").await.unwrap();
    run("backup restore b --resume").ends(2, "\"k0000000\" has changed");
    run("backup restore other --overwrite").ends(2, "is unfinished");
    run("put k0000599 live").ok();
    let live = checksums(&client, None).await;
    run("backup restore b").ends(2, "raw key \"k0000599\" has changed");
    assert_eq!(checksums(&client, None).await, live);
    run("backup restore b --resume --overwrite").ends(0, "everything again");
    assert_eq!((checksums(&client, None).await, barriers(&target).len()), (expected, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_was_to_overwrite_is_continued_as_such() {
    let (target, client, expected) = with_two_backups().await;
    let run = |line| start(&target, target.dir.path(), line);
    run("backup restore other").ok();
    let open = lock(&client, key(599)).await;
    let restore = run("backup restore b --overwrite");
    wait_for_restored_keys(&target);
    drop(restore);
    open.rollback().await.unwrap();
    run("backup restore b --resume").ends(0, "continuing after");
    assert_eq!(checksums(&client, None).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_was_to_replace_is_continued_only_as_such() {
    let (target, client, expected) = with_two_backups().await;
    let run = |line| start(&target, target.dir.path(), line);
    run("backup restore other").ok();
    run("put a surplus --txn").ok();
    let open = lock(&client, key(599)).await;
    let restore = run("backup restore b --replace");
    wait_for_restored_keys(&target);
    drop(restore);
    open.rollback().await.unwrap();
    run("put a surplus").ok();
    run("backup restore b --resume").ends(2, "was begun with --replace");
    run("backup restore b --resume --replace").ends(0, "continuing after");
    assert_eq!((checksums(&client, None).await, barriers(&target).len()), (expected, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_restores_of_one_backup_the_earlier_stops() {
    let (target, client, expected) = with_two_backups().await;
    let run = |line| start(&target, target.dir.path(), line);
    let open = lock(&client, key(599)).await;
    let first = run("backup restore b");
    wait_for_restored_keys(&target);
    let second = run("backup restore b --resume");
    first.ends(1, "taken it over");
    run("status").ends(7, "is unfinished");
    open.rollback().await.unwrap();
    second.ok();
    assert_eq!((checksums(&client, None).await, barriers(&target).len()), (expected, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_has_written_nothing_yet_refuses_another_backup() {
    let (target, client, _) = with_two_backups().await;
    mark_restore(&target, "7-7/0").await;
    start(&target, target.dir.path(), "backup restore b").ends(2, "gc barriers rm restore/7-7/0");
    start(&target, target.dir.path(), "etcd raise-revision").ends(7, "was not raised");
    assert_eq!((client.get(key(0)).await.unwrap(), barriers(&target).len()), (None, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_during_which_a_restore_begins_keeps_the_old_backup() {
    let (source, client, _) = with_two_backups().await;
    let run = |line| start(&source, source.dir.path(), line);
    let old = run("backup verify b").ok();
    let slow = prewrite(&client, "k", 600_000).await;
    let save = run("backup save b");
    wait_for("its barrier", || barriers(&source).pop());
    mark_restore(&source, "7-7/0").await;
    commit(&client, slow).await;
    save.ends(7, "nothing was saved");
    assert_eq!(run("backup verify b").ok(), old);
    assert!(!source.dir.path().join("b.partial").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_async_commits_are_saved_whole_or_not_at_all() {
    let source = Cluster::start(1).await;
    let dir = source.dir.path();
    let client = source.client(patient()).await;
    for (keys, prewritten) in [(["a1", "a2"], 2), (["b1", "b2"], 1)] {
        let (mut store, context) = leader_of(&client, b"a").await.unwrap();
        let puts = keys.map(|key| Mutation { key: key.into(), ..Mutation::default() });
        let request = PrewriteRequest {
            context,
            mutations: puts[..prewritten].to_vec(),
            primary_lock: keys[0].into(),
            secondaries: vec![keys[1].into()],
            start_version: client.timestamp().await.unwrap(),
            lock_ttl: 1,
            use_async_commit: true,
            ..Default::default()
        };
        wait_for_async("a prewrite", async || {
            let answer = store.kv_prewrite(request.clone()).await.ok()?.into_inner();
            (answer.min_commit_ts > 0).then_some(())
        })
        .await;
    }
    assert_eq!(start(&source, dir, "backup save b").ok()["transactional"]["keys"], 2);
}

fn follow(source: &Cluster) -> Background {
    let directory = source.dir.path().join("b");
    let mut follower =
        Background::start(source, &["backup", "follow", directory.to_str().expect("UTF-8")]);
    follower.prints("following from", 1);
    follower
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_restore_of_a_continuous_backup_is_continued_at_its_moment() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let dir = source.dir.path();
    let client = source.client(patient()).await;
    fill(&client, 2000, 1).await;
    let expected = checksums(&client, None).await;
    let follower = follow(&source);
    let restored = target.client(patient()).await;
    let open = lock(&restored, key(1999)).await;
    let restore = start(&target, dir, "backup restore b");
    wait_for_restored_keys(&target);
    drop(restore);
    open.rollback().await.unwrap();
    fill(&client, 10, 2).await;
    follower.stop(Signal::SIGTERM).ends(0);
    start(&target, dir, "backup restore b --resume").ends(0, "continuing after");
    assert_eq!(checksums(&restored, None).await, expected);
    assert_eq!(barriers(&target).len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_stopped_while_it_is_held_back_goes_on_without_a_gap() {
    let source = Cluster::start(1).await;
    let client = source.client(patient()).await;
    let follower = follow(&source);
    let open = prewrite(&client, "k", 600_000).await;
    follower.stop(Signal::SIGTERM).ends(0).says("without a last file");
    commit(&client, open).await;
    follow(&source).stop(Signal::SIGTERM).ends(0).omits("not covered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_wakes_those_who_wait_for_a_write() {
    let source = Cluster::start(1).await;
    let client = source.client(patient()).await;
    let address = format!("http://{}", source.stores[0].address());
    let mut store = KvClient::connect(address).await.unwrap();
    let mut wait = async |mark, end_key: &'static str| {
        let start_key = "k".into();
        let end_key = end_key.into();
        let request = WaitForWriteRequest { start_key, end_key, mark, ..Default::default() };
        store.wait_for_write(request).await.unwrap().into_inner()
    };
    assert_ne!(wait(0, "a").await.error, "", "the bounds are reversed");
    let mark = wait(0, "l").await.mark;
    prewrite(&client, "k", 600_000).await;
    assert_ne!(wait(mark, "l").await.mark, mark);
}
