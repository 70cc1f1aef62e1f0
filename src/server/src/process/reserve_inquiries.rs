//! Asks other stores for what the use of the disk reserve depends on: how much space they have, and
//! what a refused transaction deletes there. The client's retry finds the answer.
//!
//! Nothing is asked until a write to a region without space needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use futures::future::join_all;
use proto::ids::StoreId;
use proto::kvrpcpb::{LockInfo, Op};
use tokio::time::{Instant, sleep, timeout};
use txn::TimeStamp;

use super::gc::ClusterClient;
use crate::disk_space::{DiskSpace, MEASURED_BYTES_MAX, Reserve};

const MEASUREMENT_PAUSE: Duration = Duration::from_millis(500);
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time in which the other prewrites of a transaction write their locks.
const SEARCH_DELAY: Duration = Duration::from_millis(50);
/// A search asks every region, so the pause after it is this many times as long.
const SEARCH_PAUSE_FACTOR: u32 = 4;
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(5);
/// At most this many deleted keys of a transaction are measured.
const MEASURED_KEYS_MAX: usize = 256;

/// Never returns.
pub(super) async fn run(disk_space: &DiskSpace, cluster: &ClusterClient) {
    tokio::join!(
        Box::pin(measure_followers(disk_space, cluster)),
        Box::pin(search_deletions(&disk_space.reserve, cluster))
    );
}

async fn measure_followers(disk_space: &DiskSpace, cluster: &ClusterClient) {
    let reserve = &disk_space.reserve;
    loop {
        reserve.needs_measurements.notified().await;
        if let Ok(client) = cluster.client().await {
            let stores = disk_space.low_stores().into_iter();
            join_all(stores.map(|store| measure(reserve, client, store))).await;
        }
        sleep(MEASUREMENT_PAUSE).await;
    }
}

async fn measure(reserve: &Reserve, client: &Client, store: StoreId) {
    let answer = timeout(MEASUREMENT_TIMEOUT, client.store_status(store)).await;
    reserve.note_status(store, answer.ok().and_then(Result::ok));
}

async fn search_deletions(reserve: &Reserve, cluster: &ClusterClient) {
    loop {
        reserve.needs_deletions.notified().await;
        sleep(SEARCH_DELAY).await;
        let Ok(client) = cluster.client().await else { continue };
        let began = Instant::now();
        let refused = reserve.ledger.lock().take_refused();
        for (start_ts, locks) in deletion_locks(client, &refused).await {
            let bytes = deleted_bytes(client, start_ts, locks).await;
            reserve.ledger.lock().note_deleted(start_ts, bytes);
        }
        sleep((SEARCH_PAUSE_FACTOR * began.elapsed()).min(SEARCH_PAUSE_MAX)).await;
    }
}

/// The locks with which these transactions delete keys, up to the first region that fails.
async fn deletion_locks(
    client: &Client,
    transactions: &BTreeSet<TimeStamp>,
) -> BTreeMap<TimeStamp, Vec<LockInfo>> {
    let mut found = BTreeMap::<TimeStamp, Vec<LockInfo>>::new();
    let Some(newest) = transactions.last() else { return found };
    let mut next = Some(Bytes::new());
    while let Some(from) = next
        && let Ok((locks, rest)) = client.lock_page(from, newest.get()).await
    {
        for lock in locks {
            let start_ts = TimeStamp::new(lock.lock_version);
            if lock.lock_type() == Op::Del && transactions.contains(&start_ts) {
                let own = found.entry(start_ts).or_default();
                if own.len() < MEASURED_KEYS_MAX {
                    own.push(lock);
                }
            }
        }
        next = rest;
    }
    found
}

/// The size of the pairs under these locks, up to the first that cannot be read.
async fn deleted_bytes(client: &Client, start_ts: TimeStamp, locks: Vec<LockInfo>) -> u64 {
    // A read below the start of a transaction does not wait for its locks.
    let snapshot = client.snapshot(start_ts.get().saturating_sub(1));
    let mut bytes = 0;
    for lock in locks {
        let Ok(value) = snapshot.get(&lock.key).await else { break };
        bytes += value.map_or(0, |value| (lock.key.len() + value.len()) as u64);
        if bytes >= MEASURED_BYTES_MAX {
            break;
        }
    }
    bytes
}
