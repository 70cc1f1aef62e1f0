//! A client's snapshots and its watch. Each reads first, and then checks the record of breaks with
//! the rules of the client library. What passes is compared with the ledger.

use backup::Cluster;
use backup::format::{Header, Section};
use client::ScanOptions;
use client::core::breaks::{check_snapshot, check_watch};
use proto::flotillapb::{HistoryBreaks, HistoryRequest};

use super::contents::Contents;
use super::pairs::Reader;
use super::source::Source;

/// Reads snapshots some seconds after their timestamps.
pub(super) async fn read_snapshots(source: &Source) {
    while !source.is_settled() {
        let began = source.world.clock.now();
        read_snapshot(source, 8000).await;
        source.count_pairs(Reader::Snapshot, began);
    }
}

/// Keeps a copy of some keys, and reads them anew whenever its watch ends.
pub(super) async fn watch(source: &Source) {
    while !source.is_settled() {
        if let Some(copy) = read_snapshot(source, 0).await {
            let began = source.world.clock.now();
            keep_current(source, copy).await;
            source.count_pairs(Reader::Watch, began);
        }
        source.world.sleep_ms(500, 3000).await;
    }
}

async fn read_breaks(source: &Source) -> HistoryBreaks {
    let read = async || source.client.history(HistoryRequest::default()).await;
    source.world.insist(read).await.breaks.unwrap_or_default()
}

async fn read_snapshot(source: &Source, delay_ms_max: u64) -> Option<Contents> {
    let prefix = source.draw_prefix();
    let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix.clone());
    let timestamp = source.client.timestamp().await.ok()?;
    source.world.sleep_ms(0, delay_ms_max).await;
    let data = source.client.read_snapshot(&prefix, timestamp).await.ok()?;
    let breaks = read_breaks(source).await;
    check_snapshot(&breaks, timestamp, &start, &end).ok()?;
    // Within a break, a snapshot shows the present, which the operation is still changing.
    let mut later = breaks.after(timestamp, &start, &end);
    if later.any(|one| one.cause().rewrites_past() && one.begin < timestamp) {
        return None;
    }
    let contents = Contents { header: Header { timestamp, prefix, ..Header::default() }, data };
    source.add_result(Reader::Snapshot, &contents);
    Some(contents)
}

async fn keep_current(source: &Source, mut copy: Contents) {
    let Source { world, client, .. } = source;
    let prefix = copy.header.prefix.clone();
    let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix.clone());
    let mut watch = client.watch(&prefix, copy.header.timestamp);
    while !source.is_settled() {
        world.sleep_ms(0, 3000).await;
        if world.chance(300) {
            watch = client.watch(&prefix, copy.header.timestamp);
        }
        let changes = match watch.next().await {
            Ok(changes) => changes,
            Err(error) if error.is_retryable() => continue,
            Err(_) => return,
        };
        if check_watch(&read_breaks(source).await, copy.header.timestamp, &start, &end).is_err() {
            return;
        }
        for change in changes {
            let key = (Section::Transactional, change.key);
            match change.value {
                Some(value) => copy.data.insert(key, value),
                None => copy.data.remove(&key),
            };
        }
        copy.header.timestamp = watch.cursor();
        source.add_result(Reader::Watch, &copy);
    }
}
