//! What a backup holds: unusual keys and values, column families, expiry, a past time.

use std::time::SystemTime;

use bytes::Bytes;
use client::{Entry, Pair, RawCf, ScanOptions, TxnOptions};
use proto::kvrpcpb::{RawGetKeyTtlRequest, RawGetRequest, RawGetResponse, RawPutRequest};
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::{leader_of, mark_restore, start};
use crate::harness::random::SeededRng;
use crate::harness::{Cluster, Commands, patient};

/// Pairs with extreme keys and values, in key order.
fn unusual_pairs(name: &'static str) -> Vec<Pair> {
    let mut rng = SeededRng::new(1);
    let large_bytes = if matches!(name, "default" | "txn") { VALUE_BYTES_MAX } else { 800 };
    let large = (0..large_bytes / 8).flat_map(|_| rng.next_u64().to_be_bytes()).collect();
    vec![
        ("\0".into(), (0..=255).collect()),
        ("empty".into(), Bytes::new()),
        ("expires".into(), name.into()),
        ("large".into(), large),
        (vec![0xff; KEY_BYTES_MAX].into(), name.into()),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_key_and_value_is_restored() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let dir = source.dir.path();
    let client = source.client(patient()).await;
    let families = [("default", 10_000), ("lock", 20_000), ("write", 30_000)];
    for (cf, ttl) in families {
        for (key, value) in unusual_pairs(cf) {
            let (mut store, context) = leader_of(&client, &key).await.unwrap();
            let cf = cf.to_owned();
            let ttl = ttl * u64::from(key == "expires");
            let put = store.raw_put(RawPutRequest { context, key, value, cf, ttl, for_cas: false });
            assert_eq!(put.await.unwrap().into_inner(), Default::default());
        }
    }
    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    for (key, value) in unusual_pairs("txn") {
        txn.put(key, value).await.unwrap();
    }
    txn.commit().await.unwrap();
    let at = client.timestamp().await.unwrap();
    let mut later = client.begin(TxnOptions::optimistic()).await.unwrap();
    later.delete("empty").await.unwrap();
    later.commit().await.unwrap();

    let save = format!("backup save b --at {at}");
    start(&source, dir, &save).ends(2, "--current-raw-data");
    let saved = start(&source, dir, &format!("{save} --current-raw-data")).ok();
    assert_eq!(start(&target, dir, "backup restore b").ok(), saved);
    let copy = start(&target, dir, "backup save copy").ok();
    let [cluster, created] = ["cluster_id", "timestamp"].map(|name| copy[name].as_str().unwrap());
    mark_restore(&target, &format!("{cluster}-{created}/20")).await;
    start(&target, dir, "backup restore copy --resume").ends(0, "continuing after 20 keys");

    let client = target.client(patient()).await;
    for (cf, ttl) in families {
        for (key, value) in unusual_pairs(cf) {
            let (mut store, context) = leader_of(&client, &key).await.unwrap();
            let get = RawGetRequest { context: context.clone(), key: key.clone(), cf: cf.into() };
            let found = store.raw_get(get).await.unwrap().into_inner();
            assert!(found == RawGetResponse { value, ..Default::default() }, "{cf}, {key:?}");
            let expected = if key == "expires" { ttl - 1000..ttl + 1000 } else { 0..1 };
            let get = RawGetKeyTtlRequest { context, key, cf: cf.into() };
            let left = store.raw_get_key_ttl(get).await.unwrap().into_inner().ttl;
            assert!(expected.contains(&left), "{cf}: {left}, not {expected:?}");
        }
    }
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    assert!(snapshot.scan(ScanOptions::default()).collect().await.unwrap() == unusual_pairs("txn"));
}

/// Builds a file as `src/tools/backup/src/format/archive.rs` specifies it. Entries are
/// (section, key, expiry), and all values are `v`.
fn documented_file(cluster_id: u64, timestamp: u64, entries: &[(u8, &str, u64)]) -> Vec<u8> {
    let header = [cluster_id, timestamp, timestamp].map(u64::to_be_bytes).concat();
    let mut frames = vec![(b'H', [&[0, 0, 0, 1], &header[..]].concat())];
    let mut end = Vec::new();
    for section in 0..4 {
        let mut keys = 0_u64;
        let mut pairs = Vec::new();
        for (_, key, expiry) in entries.iter().filter(|entry| entry.0 == section) {
            let pair = [&[0, 0, 0, key.len() as u8], key.as_bytes(), b"\0\0\0\x01v"].concat();
            let plain = [&pair[..], &expiry.to_be_bytes()].concat();
            let mut block = Vec::new();
            let mut encoder = flate2::read::ZlibEncoder::new(&plain[..], Default::default());
            std::io::copy(&mut encoder, &mut block).expect("in memory");
            frames.push((section, block));
            pairs.extend(pair);
            keys += 1;
        }
        end.extend([keys, pairs.len() as u64 - 8 * keys].map(u64::to_be_bytes).concat());
        end.extend(crc32fast::hash(&pairs).to_be_bytes());
    }
    frames.push((b'E', end));
    let mut file = b"FLOTILLA BACKUP\n".to_vec();
    let mut summed = Vec::new();
    for (kind, payload) in frames {
        let frame = [&[kind][..], &(payload.len() as u32).to_be_bytes(), &payload].concat();
        summed.extend(&frame);
        file.extend(frame.into_iter().chain(crc32fast::hash(&summed).to_be_bytes()));
    }
    file
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_in_the_documented_format_from_a_cluster_whose_clock_is_ahead_is_restored() {
    let target = Cluster::start(1).await;
    let dir = target.dir.path();
    let client = target.client(patient()).await;
    let tomorrow_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 86_400_000;
    let entries = [(0, "t", 0), (1, "expired", 1_000), (1, "expires", tomorrow_ms)];
    std::fs::write(dir.join("b"), documented_file(7, tomorrow_ms << 18, &entries)).unwrap();
    start(&target, dir, "backup restore b").ends(0, "are behind");
    start(&target, dir, "backup restore b --overwrite").ends(0, "left out: 1");
    mark_restore(&target, &format!("7-{}/3", tomorrow_ms << 18)).await;
    start(&target, dir, "backup restore b --resume").ends(0, "continuing after 3 keys");
    let own = documented_file(client.cluster_id(), tomorrow_ms << 18, &entries);
    std::fs::write(dir.join("own.partial"), own).unwrap();
    start(&target, dir, "backup save own --resume").ends(2, "ahead of the cluster");
    assert_eq!(client.get("expired").await.unwrap(), None);
    assert!(client.ttl("expires").await.unwrap().unwrap().abs_diff(86_400) < 1000);
    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    assert_eq!(txn.get("t").await.unwrap().unwrap(), "v");
    txn.put("t", "changed").await.unwrap();
    txn.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_is_made_equal_to_its_backup_once_that_is_verified() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let run = |line| start(&cluster, dir, line);
    let client = cluster.client(patient()).await;
    run("mput shop/a saved shop/c saved shops outside").ok();
    run("mput shop/b saved --txn").ok();
    let saved = run("backup save b --prefix shop/").ok();
    run("mput shop/ new shop/a changed shop/b new shop/d new").ok();
    run("mput shop/a new shop/c new shops outside --txn").ok();
    run("del shop/c").ok();
    let in_other_family = Entry { key: "shop/a".into(), value: "new".into(), expires_at_ms: 0 };
    client.put_entries(RawCf::Lock, &[in_other_family]).await.unwrap();

    run("backup restore b").ends(2, "--replace makes the keys with the prefix \"shop/\" equal");
    let whole = std::fs::read(dir.join("b")).unwrap();
    std::fs::write(dir.join("cut"), &whole[..whole.len() - 1]).unwrap();
    run("backup restore cut --replace").ends(1, "incomplete");
    run("backup restore b --replace --prefix shops").ends(2, "only keys with the prefix");
    assert_eq!(client.get("shop/d").await.unwrap().unwrap(), "new");

    run("backup restore b --replace").ends(0, "were deleted: 6");
    let copy = run("backup save copy --prefix shop/").ok();
    for section in ["transactional", "raw", "raw_lock"] {
        assert_eq!(copy[section], saved[section]);
    }
    cluster.run("get shops").is(0, "outside\n");
    cluster.run("get shops --txn").is(0, "outside\n");

    std::fs::write(dir.join("expired"), documented_file(7, 1 << 58, &[(1, "shops", 1)])).unwrap();
    run("backup restore expired --replace").ok();
    cluster.run("scan").is(0, "");
}
