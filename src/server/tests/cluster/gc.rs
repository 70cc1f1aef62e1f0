//! Garbage collection of old versions: identical on every replica, limited by barriers, after old
//! locks are resolved. Ranges are destroyed in all regions.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::{Client, Error, ScanOptions, TxnOptions};
use engine::{Cf, Engine, KeyRange, WriteBatch};
use proto::codec::encode;
use proto::flotillapb::add_operator_request::{Split, Wish as OperatorRequest};
use proto::flotillapb::gc_request::{Change, SetBarrier};
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{ConfigItem, ConfigRequest, GcRequest, GcResponse, RaftRole};
use proto::kvrpcpb::{CommitRequest, Mutation, PrewriteRequest, UnsafeDestroyRangeRequest};
use server::Config;
use txn::record::{Lock, LockKind};

use crate::clients::connect;
use crate::harness::{Cluster, eventually};
use crate::scheduling::add_operator;

const KEYS: usize = 20;

fn key(number: usize) -> Bytes {
    Bytes::from(format!("key{number:02}"))
}

/// Three stores with frequent GC rounds, two regions with data, and several versions of every key.
async fn start(versions: usize) -> (Cluster, Client) {
    let settings = Config { gc_round_ms: 20, ..Config::default() };
    let cluster = Cluster::start_with(3, settings).await;
    let client = connect(&cluster).await;
    let region_id = cluster.context(&encode(b"key")).await.unwrap().region_id;
    add_operator(
        &cluster,
        OperatorRequest::Split(Split { region_id, keys: vec![encode(&key(KEYS / 2))] }),
    )
    .await;
    eventually("two regions", async || (client.regions().await.ok()?.len() >= 3).then_some(()))
        .await;
    write(&client, versions).await;
    (cluster, client)
}

/// Writes every key `versions` times; returns the last commit timestamp.
async fn write(client: &Client, versions: usize) -> u64 {
    let mut committed = 0;
    for version in 0..versions {
        // Short values are stored in the write column family, long ones in the default one.
        let value = version.to_string().repeat(if version % 2 == 0 { 1 } else { 400 });
        let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
        for number in 0..KEYS {
            txn.put(key(number), value.clone()).await.unwrap();
        }
        committed = txn.commit().await.unwrap();
    }
    assert!(client.wait_for_background_tasks(std::time::Duration::from_secs(120)).await);
    committed
}

async fn gc(cluster: &Cluster, change: Option<Change>) -> GcResponse {
    eventually("the scheduler answers", async || {
        let url = format!("http://{}", cluster.scheduler());
        let mut operations = OperationsClient::connect(url).await.ok()?;
        let request = GcRequest { header: cluster.header(), change: change.clone() };
        let answer = operations.gc(request).await.ok()?.into_inner();
        assert_eq!(answer.header.as_ref()?.error, None);
        Some(answer)
    })
    .await
}

/// The records of one column family on every store.
fn stored(cluster: &Cluster, cf: Cf) -> BTreeMap<u64, BTreeMap<Bytes, Bytes>> {
    let records = |store| {
        let snapshot = cluster.engine(store).snapshot();
        let mut iter = snapshot.iter(cf, KeyRange::all());
        let mut records = BTreeMap::new();
        let mut on = iter.seek_to_first().unwrap();
        while on {
            let key = iter.key();
            let value = iter.value();
            records.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            on = iter.next().unwrap();
        }
        records
    };
    cluster.ids().into_iter().map(|store| (store, records(store))).collect()
}

/// Waits until all stores have the same `expected` records. The number alone does not tell that a
/// follower has applied everything: it may have had as many earlier.
async fn wait_for_records(cluster: &Cluster, cf: Cf, expected: usize) {
    eventually("all replicas have the same versions left", async || {
        let mut replicas = stored(cluster, cf).into_values();
        let first = replicas.next().unwrap();
        (first.len() == expected && replicas.all(|other| other == first)).then_some(())
    })
    .await;
}

/// Waits until every region is collected up to `safe_point`; returns how many batches were searched
/// so far.
async fn wait_for_gc(cluster: &Cluster, safe_point: u64) -> u64 {
    eventually("all regions are collected", async || {
        let mut led = 0;
        let mut pieces = 0;
        for store in cluster.ids() {
            let status = cluster.status(store).await;
            let leads = status.regions.iter().filter(|region| region.role() == RaftRole::Leader);
            led += leads.filter(|region| region.gc_clean >= safe_point).count();
            pieces += cluster.counter(store, "gc_pieces").await;
        }
        (led == 3).then_some(pieces)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_versions_are_removed_from_every_replica_up_to_the_barrier() {
    let (cluster, client) = start(4).await;
    let held = client.timestamp().await.unwrap();
    let barrier = SetBarrier { name: "dump".to_owned(), timestamp: held, ttl_seconds: 600 };
    gc(&cluster, Some(Change::Barrier(barrier.clone()))).await;
    write(&client, 3).await;
    let now = client.timestamp().await.unwrap();
    let answer = gc(&cluster, Some(Change::SafePoint(now))).await;
    assert_eq!(answer.safe_point, held, "the barrier holds the safe point back");
    // The version that the barrier protects, and the three newer ones.
    wait_for_records(&cluster, Cf::Write, 4 * KEYS).await;
    let scan = ScanOptions::prefix("key");
    let seen = client.snapshot(held).scan(scan.clone()).collect().await.unwrap();
    assert_eq!(seen.len(), KEYS);
    assert!(seen.iter().all(|(_, value)| *value == "3".repeat(400)));
    let below = client.snapshot(held - 1).get(key(0)).await;
    assert!(matches!(&below, Err(Error::TooOld(reason)) if reason.contains("safe point")));

    let gone = SetBarrier { ttl_seconds: 0, ..barrier };
    gc(&cluster, Some(Change::Barrier(gone))).await;
    assert_eq!(gc(&cluster, Some(Change::SafePoint(now))).await.safe_point, now);
    wait_for_records(&cluster, Cf::Write, KEYS).await;
    wait_for_records(&cluster, Cf::Default, 0).await;
    let seen = client.snapshot(now).scan(scan).collect().await.unwrap();
    assert!(seen.len() == KEYS && seen.iter().all(|(_, value)| value == "2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unchanged_region_is_not_scanned_again() {
    let (cluster, client) = start(2).await;
    let advance = async || {
        let safe_point = client.timestamp().await.unwrap();
        gc(&cluster, Some(Change::SafePoint(safe_point))).await;
        wait_for_gc(&cluster, safe_point).await
    };
    advance().await;
    wait_for_records(&cluster, Cf::Write, KEYS).await;
    // The collection itself changes the region, and a new leader scans it once more.
    eventually("the safe point advances without a scan", async || {
        let before = advance().await;
        (advance().await == before).then_some(())
    })
    .await;
}

/// Prewrites two keys and commits only the primary.
async fn commit_only_the_primary(cluster: &Cluster, start_version: u64, commit_version: u64) {
    let primary = key(0);
    let secondary = key(KEYS - 1);
    for locked in [&primary, &secondary] {
        cluster
            .at_leader(&encode(locked), async |mut client, context| {
                let key = locked.clone();
                let value = Bytes::from_static(b"late");
                let request = PrewriteRequest {
                    context,
                    mutations: vec![Mutation { key, value, ..Default::default() }],
                    primary_lock: primary.clone(),
                    start_version,
                    lock_ttl: 1,
                    txn_size: 2,
                    ..Default::default()
                };
                let answer = client.kv_prewrite(request).await.ok()?.into_inner();
                assert_eq!(answer.errors, []);
                answer.region_error.is_none().then_some(())
            })
            .await;
    }
    cluster
        .at_leader(&encode(&primary), async |mut client, context| {
            let keys = vec![primary.clone()];
            let request = CommitRequest {
                context,
                start_version,
                keys,
                commit_version,
                ..Default::default()
            };
            let answer = client.kv_commit(request).await.ok()?.into_inner();
            assert_eq!(answer.error, None);
            answer.region_error.is_none().then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_of_a_crashed_client_are_resolved_first() {
    let (cluster, client) = start(2).await;
    let start_ts = client.timestamp().await.unwrap();
    let commit_ts = client.timestamp().await.unwrap();
    commit_only_the_primary(&cluster, start_ts, commit_ts).await;
    // Another transaction has prewritten all its keys with async commit, so it counts as committed.
    let async_ts = client.timestamp().await.unwrap();
    cluster.prewrite_async(b"key05", async_ts).await;
    // Every replica is checked, because the two regions may have different leaders.
    wait_for_records(&cluster, Cf::Lock, 2).await;
    let safe_point = client.timestamp().await.unwrap();
    gc(&cluster, Some(Change::SafePoint(safe_point))).await;
    wait_for_records(&cluster, Cf::Lock, 0).await;
    wait_for_records(&cluster, Cf::Write, KEYS).await;
    let now = client.snapshot(client.timestamp().await.unwrap());
    for (number, value) in [(0, "late"), (KEYS - 1, "late"), (5, "value")] {
        assert_eq!(now.get(key(number)).await.unwrap(), Some(value.into()), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_store_destroys_a_range_in_all_regions() {
    let (cluster, client) = start(2).await;
    client.put("key07", "raw").await.unwrap();
    let start_key = key(5);
    let end_key = key(KEYS - 5);
    for store in cluster.ids() {
        let range = UnsafeDestroyRangeRequest {
            context: None,
            start_key: start_key.clone(),
            end_key: end_key.clone(),
        };
        let gone = cluster.client(store).await.unsafe_destroy_range(range).await.unwrap();
        assert_eq!(gone.into_inner(), Default::default());
    }
    wait_for_records(&cluster, Cf::Write, 2 * 10).await;
    wait_for_records(&cluster, Cf::Default, 10).await;
    let now = client.timestamp().await.unwrap();
    let left = client.snapshot(now).scan(ScanOptions::default()).collect().await.unwrap();
    let expected = (0..5).chain(KEYS - 5..KEYS).map(key);
    assert!(left.into_iter().map(|(key, _)| key).eq(expected));
    assert_eq!(client.get("key07").await.unwrap(), Some("raw".into()), "raw keys are separate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_and_gc_go_on_after_a_clock_that_was_a_week_ahead() {
    const WEEK_MS: u64 = 7 * 24 * 3_600_000;
    let (mut cluster, client) = start(1).await;
    let before_ms = client.timestamp().await.unwrap() >> 18;
    cluster.set_clock_ahead(WEEK_MS);
    eventually("timestamps of next week", async || {
        cluster.report_clocks_ahead(WEEK_MS).await;
        (client.timestamp().await.ok()? >> 18 >= before_ms + WEEK_MS).then_some(())
    })
    .await;
    let ahead = write(&client, 1).await;
    cluster.set_clock_ahead(0);
    let corrected = write(&client, 1).await;
    let leader = cluster.leader(&encode(b"key")).await;
    cluster.stop(leader).await;
    cluster.restart(leader).await;
    let last = write(&client, 3).await;
    assert!(ahead < corrected && corrected < last);
    let life = ConfigItem { name: "gc_life_ms".into(), value: "1000".into(), ..Default::default() };
    let url = format!("http://{}", cluster.scheduler());
    let mut operations = OperationsClient::connect(url).await.unwrap();
    operations.config(ConfigRequest { header: cluster.header(), set: vec![life] }).await.unwrap();
    eventually("the safe point passes the last commit", async || {
        // No client takes a timestamp any more.
        (gc(&cluster, None).await.safe_point > last).then_some(())
    })
    .await;
    wait_for_records(&cluster, Cf::Write, KEYS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_barrier_of_a_client_follows_its_oldest_reader() {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    let set =
        vec![ConfigItem { name: "gc_life_ms".into(), value: "2000".into(), ..Default::default() }];
    let url = format!("http://{}", cluster.scheduler());
    let mut operations = OperationsClient::connect(url).await.unwrap();
    operations.config(ConfigRequest { header: cluster.header(), set }).await.unwrap();
    let barriers = async || {
        let barriers = gc(&cluster, None).await.barriers.unwrap().barriers;
        barriers.iter().map(|barrier| barrier.timestamp).collect::<Vec<_>>()
    };
    let barrier_at = async |timestamp| {
        eventually("a barrier", async || (barriers().await == [timestamp]).then_some(())).await;
    };
    let older = client.timestamp().await.unwrap();
    let txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    barrier_at(txn.start_ts()).await;
    let snapshot = client.snapshot(older);
    barrier_at(older).await;
    drop(snapshot);
    client.release_barrier().await;
    assert_eq!(barriers().await.len(), 1, "the transaction still needs it");
    txn.commit().await.unwrap();
    client.release_barrier().await;
    assert_eq!(barriers().await, [0; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_whose_locks_cannot_be_read_is_in_the_status_until_they_can() {
    let settings = Config { gc_round_ms: 20, ..Config::default() };
    let cluster = Cluster::start_with(1, settings).await;
    let client = connect(&cluster).await;
    let store = cluster.ids()[0];
    write(&client, 2).await;
    let mut damage = WriteBatch::new();
    let unencoded = key(0);
    let lock = Lock::new(LockKind::Lock, key(0), 1.into(), 0);
    damage.put(Cf::Lock, unencoded.clone(), lock.encode());
    cluster.engine(store).write(&damage).unwrap();
    // The region's summary does not know of the damage. After a real lock it says that the region
    // may hold locks, and the damaged one keeps it so.
    let mut txn = client.begin(TxnOptions::optimistic().two_phase()).await.unwrap();
    txn.put(key(1), "locked").await.unwrap();
    txn.commit().await.unwrap();
    gc(&cluster, Some(Change::SafePoint(client.timestamp().await.unwrap()))).await;
    let stuck = async || cluster.status(store).await.stuck_work.pop();
    let work =
        eventually("two failures", async || stuck().await.filter(|work| work.age_ms > 0)).await;
    assert!(work.reason.contains("old locks cannot be resolved"), "{work:?}");
    let mut repair = WriteBatch::new();
    repair.delete(Cf::Lock, unencoded);
    cluster.engine(store).write(&repair).unwrap();
    eventually("no failure", async || stuck().await.is_none().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_of_an_operator_does_not_wait_for_a_round() {
    let settings = Config { gc_round_ms: 3_600_000, ..Config::default() };
    let cluster = Cluster::start_with(1, settings).await;
    let client = connect(&cluster).await;
    write(&client, 2).await;
    let now = client.timestamp().await.unwrap();
    let safe_point = gc(&cluster, Some(Change::SafePoint(now))).await.safe_point;
    assert!(safe_point > 0);
    eventually("all regions are clean", async || {
        let regions = cluster.status(cluster.ids()[0]).await.regions;
        regions.iter().all(|region| region.gc_clean >= safe_point).then_some(())
    })
    .await;
}
