//! Stores of earlier releases, which ignore newer fields of requests.

use std::time::SystemTime;

use client::{RawCf, ScanOptions, Settings};

use crate::grpc_cluster::GrpcCluster;

#[tokio::test]
async fn expiries_that_a_scan_lacks_are_read_key_by_key() {
    let client = GrpcCluster::start().await.client(Settings::default()).await;
    let in_500_seconds = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 500_000;
    let earliest = in_500_seconds();
    let mut found = Vec::new();
    let mut scanner = client.scan_entries(RawCf::Write, ScanOptions::default());
    while let Some(page) = scanner.next_page().await.unwrap() {
        found.extend(page);
    }
    let [stays, expires] = &found[..] else { panic!("{found:?}") };
    assert!(stays.key == "b" && stays.expires_at_ms == 0, "{stays:?}");
    assert!((earliest..=in_500_seconds()).contains(&expires.expires_at_ms), "{expires:?}");
}

#[tokio::test]
async fn a_query_for_changes_gets_all_keys_and_no_cursor() {
    let client = GrpcCluster::start().await.client(Settings::default()).await;
    let ask = |start| client.raw_changes(RawCf::Write, start, "".into(), 9, Default::default());
    let first = ask("b".into()).await.unwrap();
    assert!(matches!(&first.entries[..], [only] if only.key == "b"), "{first:?}");
    assert!(!first.page.has_only_changes && first.page.cursor.is_empty(), "{first:?}");
    assert_eq!(first.page.next_key, "b\0");
    let last = ask(first.page.next_key).await.unwrap();
    assert!(last.entries.is_empty() && last.page.next_key.is_empty(), "{last:?}");
    assert!(!last.end.is_empty(), "the range continues in the second region");
}
