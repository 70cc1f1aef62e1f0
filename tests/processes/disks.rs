//! Every process has a file system of its own, which loses power, fills up or stops responding.
//!
//! `FLOTILLA_POWER_CUTS` sets the number of cuts, `FLOTILLA_CRASH_SEED` the random choices.
#![cfg(feature = "rocksdb")]

use std::time::Duration;

use client::{Settings, TxnOptions};
use engine::rocks::{RocksConfig, RocksEngine};
use engine::{Cf, Engine, WriteBatch};

use crate::harness::machine::Disk;
use crate::harness::random::{SeededRng, env_number};
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, Commands, Layout, ServerProcess, patient, wait_for, wait_for_async};

/// Starts three nodes, and returns their disks in the same order.
fn start_on_disks(store_args: &[&str]) -> Option<(Vec<Disk>, Cluster)> {
    start_layout_on_disks(&Layout { store_args, ..Layout::default() })
}

/// Returns the disks in the order of [`Cluster::processes`].
fn start_layout_on_disks(layout: &Layout<'_>) -> Option<(Vec<Disk>, Cluster)> {
    let mut cluster = Cluster::prepare(layout);
    let disks: Vec<Disk> = cluster.processes().map(|_| Disk::new()).collect::<Option<_>>()?;
    for (process, disk) in cluster.processes().zip(&disks) {
        process.data_dir = disk.data_dir();
        process.start();
    }
    Some((disks, cluster))
}

/// Returns the number of disks that lost power.
fn cut_power<'a>(machines: impl Iterator<Item = (&'a mut ServerProcess, &'a Disk)>) -> u64 {
    let mut machines: Vec<_> = machines.collect();
    for (process, _) in &mut machines {
        assert!(process.is_running(), "{} has ended:\n{}", process.name, process.log());
        process.kill();
    }
    for (process, disk) in &mut machines {
        disk.cut_power();
        process.start();
    }
    machines.len() as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_cuts_of_nodes() {
    cut_power_under_load(0, "--memory-budget-bytes=33554432").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_cuts_of_separate_servers() {
    cut_power_under_load(1, "--memory-budget-bytes=16777216").await;
}

#[expect(clippy::print_stdout, reason = "the long run reports its figures")]
async fn cut_power_under_load(schedulers: usize, least_memory: &str) {
    // Small limits, so that cuts meet flushes, splits and snapshots.
    let store_args = &[least_memory, "--region-max-bytes=4194304", "--log-gc-count=64"];
    let layout = Layout { schedulers, store_args, ..Layout::default() };
    let Some((disks, mut cluster)) = start_layout_on_disks(&layout) else { return };
    let client = cluster.client(patient()).await;
    let store_ids = async || {
        let stores = client.status().await.ok()?.stores.into_iter();
        stores.map(|row| Some(row.answer.ok()?.store_id)).collect::<Option<Vec<u64>>>()
    };
    let before = wait_for_async("stores that answer", store_ids).await;
    let load = WriteLoad::start(&client, 6, 2000);
    let mut rng = SeededRng::new(env_number("FLOTILLA_CRASH_SEED", 1));
    let mut cuts = 0;
    while cuts < env_number("FLOTILLA_POWER_CUTS", 24) {
        load.wait_for_writes(60, &cluster, &format!("after {cuts} cuts")).await;
        cuts += cut_power(cluster.processes().zip(&disks).filter(|_| rng.index(3) > 0));
    }
    let writes = load.stop().await;
    cut_power(cluster.processes().zip(&disks));
    writes.verify(&cluster.client(patient()).await, &cluster).await;
    assert_eq!(wait_for_async("every store back", store_ids).await, before);
    println!("{cuts} power cuts, {} keys verified", writes.keys());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_while_the_disk_of_any_store_hangs() {
    let Some((disks, cluster)) = start_on_disks(&[]) else { return };
    let client = cluster.client(patient()).await;
    let load = WriteLoad::start(&client, 4, 0);
    // One of them leads when its turn comes.
    for disk in &disks {
        load.wait_for_writes(100, &cluster, "with all disks").await;
        let _frozen = disk.freeze();
        load.wait_for_writes(100, &cluster, "while a disk hangs").await;
    }
    load.stop().await.verify(&client, &cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_data_are_refused_until_a_majority_has_space_again() {
    // Writes are refused below 96 MiB, and accepted again from 108 MiB.
    let args = [
        "--memory-budget-bytes=33554432",
        "--reserve-disk-bytes=134217728",
        "--region-max-bytes=1073741824",
    ];
    let Some((disks, cluster)) = start_on_disks(&args) else { return };
    let client = cluster.client(patient()).await;
    let brief = client.with_settings(Settings { budget: Duration::from_secs(1), ..patient() });
    let refused = async || {
        brief.put("probe", "").await.err().filter(|error| error.to_string().contains("disk full"))
    };
    // One of the pairs are the followers.
    for pair in [[0, 1], [0, 2], [1, 2]] {
        client.put("kept", "1").await.expect("there is space");
        pair.into_iter().for_each(|disk| disks[disk].fill(80 << 20));
        wait_for_async("a refusal", refused).await;
        client.delete("probe").await.expect("deletions go on");
        pair.into_iter().for_each(|disk| disks[disk].empty());
    }
    cluster.load("bulk/", 60_000);
    // The engine frees its logs meanwhile.
    wait_for_async("a refusal", async || {
        disks.iter().for_each(|disk| disk.fill(90 << 20));
        tokio::time::sleep(Duration::from_secs(3)).await;
        let refusal = refused().await;
        if refusal.is_none() {
            disks.iter().for_each(Disk::empty);
        }
        refusal
    })
    .await;
    assert_eq!(client.get("kept").await.expect("reads go on").as_deref(), Some(&b"1"[..]));
    client.delete_range("bulk/", "bulk0").await.expect("deletions go on");
    client.put("kept", "2").await.expect("the deletion frees space");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_full_store_stays_up_and_catches_up_later() {
    let args = ["--memory-budget-bytes=33554432", "--reserve-disk-bytes=33554432"];
    let Some((disks, mut cluster)) = start_on_disks(&args) else { return };
    cluster.client(patient()).await;
    wait_for("the reserve", || {
        cluster.stores[0].store_dir().join("reserved_space").exists().then_some(())
    });
    disks[0].fill(12 << 20);
    let problem = format!("{}: the disk is full", cluster.stores[0].address());
    let status = || Some(cluster.run("status")).filter(|status| status.stderr.contains(&problem));
    wait_for("a status that names the disk", status).ends(7);
    cluster.load("bulk/", 40_000);
    assert!(cluster.stores[0].is_running(), "{}", cluster.logs());
    disks[0].empty();
    for line in ["status", "region check --all"] {
        wait_for("three equal replicas", || (cluster.run(line).code == 0).then_some(()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_on_a_full_disk_is_updated_with_deletions_on_another_store() {
    let store_args = &["--memory-budget-bytes=33554432", "--reserve-disk-bytes=134217728"];
    let Some((disks, cluster)) = start_on_disks(store_args) else { return };
    let client = cluster.client(patient()).await;
    let kinds = [TxnOptions::optimistic(), TxnOptions::pessimistic().two_phase()];
    let mut txn = client.begin(TxnOptions::default()).await.unwrap();
    for key in ["count", "row/0", "row/1"] {
        txn.put(key, "2").await.unwrap();
    }
    txn.commit().await.unwrap();
    cluster.run("balance pause").ends(0);
    cluster.run("region split --txn row/").ends(0);
    disks.iter().for_each(|disk| disk.fill(80 << 20));
    wait_for_async("full stores that lead a region each", async || {
        let status = client.status().await.ok()?;
        for (region, store) in status.regions.iter().zip(&status.stores) {
            if region.leader?.store_id != store.store.id {
                cluster.run(&format!("region transfer-leader {} {}", region.id(), store.id()));
                return None;
            }
        }
        let mut answers = status.stores.iter().map(|row| row.answer.as_ref());
        let are_full = answers.all(|answer| answer.is_ok_and(|own| !own.disk_problem.is_empty()));
        // The third region is the empty one at the end of the key space.
        (are_full && status.regions.len() == 3).then_some(())
    })
    .await;
    assert_eq!(client.has_space_for("count", Duration::ZERO).await, Ok(false));
    for (number, options) in kinds.into_iter().enumerate() {
        for (deleted, commits) in
            [("row/missing".to_owned(), false), (format!("row/{number}"), true)]
        {
            let mut txn = client.begin(options).await.unwrap();
            txn.put("count", "1").await.unwrap();
            txn.delete(deleted).await.unwrap();
            let wait = if commits { patient().budget } else { Duration::from_millis(300) };
            let outcome = txn.commit_if_space(wait).await.unwrap();
            assert_eq!(outcome.commit_ts().is_some(), commits, "{options:?}");
        }
    }
    disks.iter().for_each(Disk::empty);
    assert_eq!(client.has_space_for("probed", patient().budget).await, Ok(true));
    assert_eq!(client.mvcc("probed", None).await, Ok(Default::default()), "nothing is written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_on_a_full_disk_and_serves_reads_and_deletions() {
    let Some(disk) = Disk::new() else { return };
    let store_args = &["--reserve-disk-bytes=134217728"];
    let mut cluster = Cluster::prepare(&Layout { stores: 1, store_args, ..Layout::default() });
    cluster.stores[0].data_dir = disk.data_dir();
    cluster.stores[0].start();
    wait_for("the node", || (cluster.run("mput kept 1 other 2").code == 0).then_some(()));
    let reserve = disk.data_dir().join("store/reserved_space");
    wait_for("the reserve", || (reserve.metadata().ok()?.len() > 0).then_some(()));
    cluster.stores[0].kill();

    disk.fill_completely();
    cluster.stores[0].start();
    wait_for("a read", || {
        assert!(cluster.stores[0].is_running(), "{}", cluster.logs());
        (cluster.run("get kept --output=raw --timeout=1s").stdout == "1").then_some(())
    });
    cluster.run("del other").ends(0);
}

#[test]
fn an_engine_goes_on_after_it_had_no_room_to_free_space() {
    let Some(disk) = Disk::new() else { return };
    let engine = RocksEngine::open(&disk.data_dir(), &RocksConfig::default()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, "key", "value");
    engine.write(&batch).unwrap();
    engine.sync().unwrap();

    disk.fill_completely();
    let refusal = engine.reclaim_space().unwrap_err().to_string();
    assert!(refusal.contains("bytes of free disk space"), "{refusal}");
    disk.empty();
    engine.write(&batch).unwrap();
    engine.reclaim_space().unwrap();
}
