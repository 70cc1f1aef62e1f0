//! What a restore reads in its target before it writes.

use bytes::Bytes;
use client::{Entry, ScanOptions};
use etcd::core::log_around;
use proto::escape::show;

use crate::cluster::{Cluster, scan_section};
use crate::error::{Error, Result};
use crate::format::{Block, Section};
use crate::host::Host;
use crate::verify::Verified;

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
    let mut blocks = backup.blocks()?;
    let mut checked_log = None;
    while let Some(block) = blocks.next_block()?
        && block.section == Section::Transactional
    {
        for (prefix, log) in block.entries.iter().filter_map(|entry| log_around(&entry.key)) {
            if checked_log.as_ref() == Some(&log) {
                continue;
            }
            let (start, end) = log.clone();
            let first_key =
                ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::range(start, end) };
            if snapshot.scan(first_key).next().await?.is_some() {
                let prefix = show(prefix);
                return Err(Error::Usage(format!(
                    "the backup and the cluster both have data of etcd's API under \"{prefix}\", \
                     which cannot be merged. Nothing was written; stop the gateways, and run \
                     `flotilla --txn del-range --prefix {prefix}` first"
                )));
            }
            checked_log = Some(log);
        }
        // Yielding lets the caller cancel the command.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// The first of the backup's first `keys` keys that is absent or has another value. The mark of
/// an interrupted restore outlives its data, which a client or another restore may have changed.
pub(super) async fn first_difference(
    cluster: &dyn Cluster,
    host: &Host,
    backup: &Verified,
    keys: u64,
) -> Result<Option<(Section, Bytes)>> {
    let mut blocks = backup.blocks()?;
    let progress = host.observer.progress("comparing", keys);
    while blocks.read_so_far().keys() < keys
        && let Some(block) = blocks.next_block()?
    {
        if let Some(key) = first_difference_in(cluster, host, &block).await? {
            return Ok(Some((block.section, key)));
        }
        let compared = blocks.read_so_far().keys();
        progress.set(compared, compared);
    }
    Ok(None)
}

async fn first_difference_in(
    cluster: &dyn Cluster,
    host: &Host,
    block: &Block,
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
    for entry in &block.entries {
        while page.last().is_none_or(|last| last.key < entry.key)
            && let Some(next) = pages.next().await?
        {
            page = next;
        }
        let place = page.binary_search_by(|found| found.key.cmp(&entry.key));
        let is_equal = place.is_ok_and(|place| page[place].value == entry.value);
        let has_expired = || (1..=host.clock.wall_ms()).contains(&entry.expires_at_ms);
        if !is_equal && !has_expired() {
            return Ok(Some(entry.key.clone()));
        }
    }
    Ok(None)
}
