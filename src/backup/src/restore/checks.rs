//! What a restore reads in its target before it writes.

use std::time::Duration;

use admin::barriers::RestoreMark;
use admin::text;
use bytes::Bytes;
use client::{Entry, ScanOptions};
use proto::escape::show;
use proto::flotillapb::{GcResponse, HistoryResponse};

use super::mark::id_of;
use crate::breaks;
use crate::cluster::{Cluster, scan_section};
use crate::error::{Error, Result};
use crate::format::{Block, KeyRange, Section};
use crate::host::Host;
use crate::verify::Verified;

/// The scheduler takes a gateway that was killed for running for less than this.
const GATEWAY_WAIT: Duration = Duration::from_secs(7);
const GATEWAY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Refuses to write while another restore of the same keys is unfinished.
pub(super) fn check_only_restore(
    backup: &Verified,
    gc: &GcResponse,
    history: &HistoryResponse,
) -> Result {
    let KeyRange { start, end } = KeyRange::prefix(&backup.summary.header.prefix);
    for mark in RestoreMark::all(gc) {
        // An earlier scheduler does not know which keys a mark is for.
        let mut all = history.breaks.iter().flat_map(|record| &record.breaks);
        let own =
            all.find(|one| one.is_open() && mark.name().starts_with(&format!("{}/", one.name)));
        let overlaps = own.map_or(start.is_empty(), |one| one.overlaps(&start, &end));
        if overlaps && !backup.id().is_same_backup(id_of(&mark)) {
            return Err(Error::Usage(format!("nothing was written: {}", mark.describe())));
        }
    }
    Ok(())
}

/// Refuses to write into the data of a gateway that runs.
pub(super) async fn check_no_gateway(
    cluster: &dyn Cluster,
    host: &Host,
    backup: &Verified,
) -> Result {
    let deadline = host.clock.now() + GATEWAY_WAIT;
    loop {
        let gateways = breaks::read(cluster).await?.registrations.unwrap_or_default().gateways;
        let mut written =
            gateways.iter().filter(|one| backup.gateway_prefixes.contains(&one.prefix));
        let Some(gateway) = written.find(|one| !one.running.is_empty()) else { return Ok(()) };
        if host.clock.now() >= deadline {
            return Err(Error::Usage(format!(
                "the backup has data of etcd's API under \"{}\", where a gateway runs ({}). Nothing \
                 was written; {}",
                show(&gateway.prefix),
                text::line(&gateway.running.join(", ")),
                gateway_advice(&gateway.prefix)
            )));
        }
        host.clock.sleep(GATEWAY_POLL_INTERVAL).await;
    }
}

fn gateway_advice(prefix: &[u8]) -> String {
    let prefix = text::key_argument(prefix);
    format!("stop the gateways, and run `flotilla --txn del-range --prefix {prefix}` first")
}

/// Fails if the cluster may have lost keys of the backup since the timestamp `began`.
pub(super) async fn check_no_loss(cluster: &dyn Cluster, backup: &Verified, began: u64) -> Result {
    let history = breaks::read(cluster).await?;
    match breaks::loss_after(&history, began, &backup.summary.header.prefix) {
        Some(loss) => Err(Error::BrokenHistory(format!(
            "this restore overlaps {}, which may lose its keys: run it again when that has ended",
            breaks::describe(&loss)
        ))),
        None => Ok(()),
    }
}

/// Refuses a cluster that has a key with the prefix of the backup.
pub(super) async fn check_empty(cluster: &dyn Cluster, prefix: &Bytes, now: u64) -> Result {
    let snapshot = cluster.snapshot(now);
    let keys = ScanOptions { keys_only: true, ..ScanOptions::prefix(prefix.clone()) };
    for section in Section::ALL {
        let mut pages = scan_section(cluster, &*snapshot, section, keys.clone());
        if let Some(entry) = pages.next().await?.unwrap_or_default().first() {
            return Err(Error::Usage(format!(
                "the cluster is not empty: it has the {} key \"{}\". Nothing was written; \
                 --overwrite replaces the keys of the backup and keeps all others",
                section.name(),
                show(&entry.key)
            )));
        }
    }
    Ok(())
}

/// Refuses to mix a log of etcd's API with one in the cluster: the result would be neither.
pub(super) async fn check_gateway_logs(
    cluster: &dyn Cluster,
    backup: &Verified,
    now: u64,
) -> Result {
    let snapshot = cluster.snapshot(now);
    for (prefix, (start, end)) in backup.gateway_logs.iter().cloned() {
        let first_key =
            ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::range(start, end) };
        if snapshot.scan(first_key).next().await?.is_some() {
            return Err(Error::Usage(format!(
                "the backup and the cluster both have data of etcd's API under \"{}\", which \
                 cannot be merged. Nothing was written; {}",
                show(&prefix),
                gateway_advice(&prefix)
            )));
        }
    }
    Ok(())
}

/// What an interrupted restore should have left in the cluster. Its mark outlives its data, and
/// clients may have gone on as if it had finished.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    /// This many keys, from the start of the backup, have their values.
    pub(super) written: u64,
    /// Up to this many, the further keys have their values or are absent.
    pub(super) unchanged: u64,
}

/// The first key of the backup that is not as expected.
pub(super) async fn first_difference(
    cluster: &dyn Cluster,
    host: &Host,
    backup: &Verified,
    expected: Expected,
) -> Result<Option<(Section, Bytes)>> {
    let mut blocks = backup.blocks();
    let progress = host.observer.progress("comparing", expected.unchanged);
    let mut compared = 0;
    while compared < expected.unchanged
        && let Some(mut block) = blocks.next_block()?
    {
        block.entries.truncate((expected.unchanged - compared) as usize);
        let written = expected.written.saturating_sub(compared) as usize;
        if let Some(key) = first_difference_in(cluster, host, &block, written).await? {
            return Ok(Some((block.section, key)));
        }
        compared = blocks.keys_read();
        progress.set(compared, compared);
    }
    Ok(None)
}

/// The first `written` entries of the block must not be absent.
async fn first_difference_in(
    cluster: &dyn Cluster,
    host: &Host,
    block: &Block,
    written: usize,
) -> Result<Option<Bytes>> {
    let Some((first, last)) = block.entries.first().zip(block.entries.last()) else {
        return Ok(None);
    };
    // The range does not end at the successor of the last key, which may be too long for a bound.
    let range = ScanOptions::range(first.key.clone(), ScanOptions::prefix(last.key.clone()).end);
    // Each block gets a new snapshot, because the safe point may pass an older one.
    let snapshot = cluster.snapshot(cluster.timestamp().await?);
    let mut pages = scan_section(cluster, &*snapshot, block.section, range);
    let mut page = Vec::<Entry>::new();
    let mut has_more = true;
    for (index, entry) in block.entries.iter().enumerate() {
        while has_more && page.last().is_none_or(|last| last.key < entry.key) {
            page = pages.next().await?.unwrap_or_default();
            has_more = !page.is_empty();
        }
        let place = page.binary_search_by(|found| found.key.cmp(&entry.key));
        let is_expected = place.map_or(index >= written, |place| page[place].value == entry.value);
        let has_expired = || (1..=host.clock.wall_ms()).contains(&entry.expires_at_ms);
        if !is_expected && !has_expired() {
            return Ok(Some(entry.key.clone()));
        }
    }
    Ok(None)
}
