//! The feed of a continuous backup, through the client library and real stores.

use std::time::Duration;

use admin::Admin;
use backup::format::Section;
use backup::raw_feed::{RawFeed, RawPage};
use backup::system::Connection;
use bytes::Bytes;
use client::{Client, Entry, RawCf, Security, Settings};
use proto::limits::VALUE_BYTES_MAX;

use crate::harness::Cluster;
use crate::key;
use crate::split_region::split_as;

const TIMEOUT: Duration = Duration::from_secs(120);

async fn pages_of_pass(feed: &mut RawFeed<'_>) -> Vec<RawPage> {
    let mut pages = Vec::new();
    while let Some(page) = feed.next().await.unwrap() {
        pages.push(page);
    }
    pages
}

/// The sections and keys of all entries, in order.
fn keys(pages: &[RawPage]) -> Vec<(Section, Bytes)> {
    let mut keys = Vec::new();
    for page in pages {
        keys.extend(page.entries.iter().map(|entry| (page.section, entry.key.clone())));
    }
    keys.sort();
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feed_reads_only_changes_until_a_restart_loses_the_notes() {
    let mut cluster = Cluster::start(1).await;
    let schedulers = [cluster.scheduler().to_string()];
    let settings = Settings { budget: TIMEOUT, ..Settings::default() };
    let client = Client::connect(&schedulers, settings).await.unwrap();
    let admin = Admin::connect(&schedulers, TIMEOUT, &Security::default()).await.unwrap();
    let connection = Connection::new(&client, admin, TIMEOUT);
    client.batch_put((0..2_000).map(|number| (key(number), "old".into())).collect()).await.unwrap();
    let mut feed = RawFeed::new(&connection, "key".into());
    feed.skip_to_present().await.unwrap();

    client.put("not followed", "1").await.unwrap();
    client.delete_range(key(1_900), "").await.unwrap();
    client.put_with_ttl(key(1_950), "new", 3_600).await.unwrap();
    split_as(&cluster, &key(0), &["key1000"], true).await;
    client.delete(key(1)).await.unwrap();
    let large = Entry { key: key(2), value: vec![7; VALUE_BYTES_MAX].into(), expires_at_ms: 0 };
    client.put_entries(RawCf::Write, std::slice::from_ref(&large)).await.unwrap();
    let pages = pages_of_pass(&mut feed).await;
    assert_eq!(keys(&pages), [(Section::Raw, key(1_950)), (Section::RawWrite, key(2))]);
    assert!(pages.iter().any(|page| page.entries.contains(&large)));
    assert!(pages.iter().any(|page| page.deleted == [key(1)]));
    assert!(pages.contains(&RawPage {
        section: Section::Raw,
        cleared: vec![(key(1_900), "kez".into())],
        deleted: Vec::new(),
        entries: Vec::from_iter(client.get_entry(key(1_950)).await.unwrap()),
    }));
    assert!(pages_of_pass(&mut feed).await.is_empty());
    assert!((3..10).contains(&cluster.counter_sum("raw_changed_keys").await));
    assert_eq!(cluster.counter_sum("raw_rescan_pages").await, 0);

    client.batch_delete(vec![key(3), key(1_003)]).await.unwrap();
    let store = cluster.ids()[0];
    cluster.stop(store).await;
    cluster.restart(store).await;
    assert_eq!(keys(&pages_of_pass(&mut feed).await).len(), 1_899);
    assert!(cluster.counter_sum("raw_rescan_keys").await >= 1_899);
}
