//! The client's `Database` against real processes: ranges, expiry, conditions and streams.

use std::time::Duration;

use client::Database;
use client::database::{Batch, ErrorKind, KeyRange, KeyValue};
use flotilla_test_cluster::Cluster;

use crate::harness::binary;

async fn start() -> (Cluster, Database) {
    let cluster = Cluster::builder(1).nodes().binary(binary()).start().expect("the cluster starts");
    let connecting = Database::builder().timeout(Duration::MAX).connect(cluster.endpoints());
    let db = connecting.await.expect("the scheduler answers");
    (cluster, db)
}

fn keys_of(pairs: Vec<KeyValue>) -> String {
    let keys: Vec<_> = pairs.iter().map(|pair| String::from_utf8_lossy(&pair.key)).collect();
    keys.join(" ")
}

#[tokio::test]
async fn ranges_mean_what_they_mean_in_rust() {
    let (_cluster, db) = start().await;
    for key in ["a", "b", "ba", "c"] {
        db.raw().put(key, "raw").await.unwrap();
        db.transact(async |txn| txn.put(key, "transactional").await).await.unwrap();
    }
    tokio::try_join!(db.raw().delete_range("a"..""), db.raw().delete_range("c".."a")).unwrap();
    let snapshot = db.snapshot().await.unwrap();
    let cases = [
        (KeyRange::from(..), "a b ba c"),
        (KeyRange::from("a".."b"), "a"),
        (KeyRange::from("a"..="b"), "a b"),
        (KeyRange::from("b"..), "b ba c"),
        (KeyRange::from(.."b"), "a"),
        (KeyRange::from(..="b"), "a b"),
        (KeyRange::from("c".."a"), ""),
        (KeyRange::from("a"..""), ""),
        (KeyRange::from(..=""), ""),
        (KeyRange::prefix("b"), "b ba"),
        (KeyRange::key("b"), "b"),
    ];
    for (range, expected) in cases {
        assert_eq!(keys_of(db.raw().scan(range.clone()).await.unwrap()), expected, "{range:?}");
        let mut backward = snapshot.scan(range.clone()).reverse().await.unwrap();
        backward.reverse();
        assert_eq!(keys_of(backward), expected, "{range:?}");
    }
    db.close().await.unwrap();
}

#[tokio::test]
async fn a_short_time_to_live_never_means_for_ever() {
    let (_cluster, db) = start().await;
    let raw = db.raw();
    let refused = raw.with_ttl(Duration::ZERO).put("short", "value").await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::InvalidInput);

    raw.with_ttl(Duration::from_millis(1)).put("short", "value").await.unwrap();
    let expiry = raw.expiry("short").await.unwrap();
    assert!(expiry.is_none_or(|expiry| expiry.remaining.is_some()), "{expiry:?}");

    raw.put("lasting", "value").await.unwrap();
    assert_eq!(raw.expiry("lasting").await.unwrap().unwrap().remaining, None);
}

#[tokio::test]
async fn a_raw_watch_sees_conditional_writes() {
    let (_cluster, db) = start().await;
    let raw = db.raw();
    assert!(raw.put_if_absent("key", "first").await.unwrap().swapped);
    let mut watch = raw.watch(KeyRange::key("key"));
    assert_eq!(watch.next().await.unwrap().unwrap()[0].value, Some("first".into()));

    assert!(!raw.compare_and_swap("key", "other", "second").await.unwrap().swapped);
    assert!(raw.compare_and_delete("key", "first").await.unwrap().swapped);
    assert_eq!(watch.next().await.unwrap().unwrap()[0].value, None);
}

#[tokio::test]
async fn a_watch_ends_after_an_error_that_no_retry_cures() {
    let (_cluster, db) = start().await;
    let mut watch = db.watch(.., u64::MAX / 2);
    assert_eq!(watch.next().await.unwrap().unwrap_err().kind(), ErrorKind::InvalidInput);
    assert!(watch.next().await.is_none());
    assert!(watch.next().await.is_none());
}

#[tokio::test]
async fn a_snapshot_may_lie_in_the_past_but_not_in_the_future_or_in_another_cluster() {
    let (_cluster, db) = start().await;
    let before = db.snapshot().await.unwrap().timestamp();
    db.transact(async |txn| txn.put("key", "value").await).await.unwrap();
    assert_eq!(db.snapshot_at(before).await.unwrap().get("key").await.unwrap(), None);
    assert_eq!(db.snapshot_at(u64::MAX).await.unwrap_err().kind(), ErrorKind::InvalidInput);

    let at = format!("{before}@{}", db.cluster_id());
    assert_eq!(db.snapshot_at(&at).await.unwrap().timestamp(), before);
    let mut watch = db.watch(.., at);
    while watch.next().await.unwrap().unwrap().changes.is_empty() {}
    let foreign = format!("{before}@1");
    for (at, kind) in [(&*foreign, ErrorKind::TooOld), ("now", ErrorKind::InvalidInput)] {
        assert_eq!(db.snapshot_at(at).await.unwrap_err().kind(), kind);
        let mut watch = db.watch(.., at);
        assert_eq!(watch.next().await.unwrap().unwrap_err().kind(), kind);
        assert!(watch.next().await.is_none());
    }
}

#[tokio::test]
async fn a_batch_sets_each_expiry_and_a_replacement_keeps_it() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let (_cluster, db) = start().await;
    let raw = db.raw();
    raw.put("gone", "value").await.unwrap();
    let mut batch = Batch::new();
    batch.put("late", "1");
    batch.put_with_ttl("soon", "1", HOUR);
    batch.delete("gone");
    raw.with_ttl(2 * HOUR).write(batch).await.unwrap();
    assert_eq!(raw.entry("gone").await.unwrap(), None);
    let soon = raw.entry("soon").await.unwrap().unwrap();
    let late = raw.entry("late").await.unwrap().unwrap();
    assert!(soon.expires_at().unwrap() < late.expires_at().unwrap());

    assert!(raw.replace(soon.clone(), "2").await.unwrap());
    assert!(!raw.replace(soon.clone(), "3").await.unwrap());
    let replaced = raw.entry("soon").await.unwrap().unwrap();
    assert_eq!(replaced.value(), b"2");
    assert_eq!(replaced.expires_at(), soon.expires_at());
}
