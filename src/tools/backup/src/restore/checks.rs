//! What a restore reads in its target before it writes.
//!
//! A repeated restore demands `--replace` if a client has changed a key of the backup since the
//! first attempt, or if that attempt had the option. If the first attempt had `--overwrite`, only
//! the keys that it has written are checked.

use std::collections::BTreeSet;
use std::time::Duration;

use admin::barriers::RestoreMark;
use admin::text;
use bytes::Bytes;
use client::{Entry, ScanOptions};
use proto::escape::show;
use proto::flotillapb::{GcResponse, HistoryBreak, HistoryRequest, HistoryResponse};

use super::mark::id_of;
use crate::breaks;
use crate::cluster::{Cluster, scan_section};
use crate::error::{Error, Result};
use crate::format::{Block, KeyRange, Section};
use crate::host::Host;
use crate::verify::{GatewayLog, Verified};

/// Within this time, the scheduler stops listing a killed gateway as running.
const GATEWAY_WAIT: Duration = Duration::from_secs(7);
const GATEWAY_POLL_INTERVAL: Duration = Duration::from_millis(250);
const GATEWAY_ADVICE: &str =
    "stop the gateways, and restore with --replace, which deletes their present data";

/// Refuses to write while another restore of the same keys is unfinished.
pub(super) fn check_only_restore(
    backup: &Verified,
    gc: &GcResponse,
    history: &HistoryResponse,
) -> Result {
    let KeyRange { start, end } = KeyRange::prefix(&backup.summary.header.prefix);
    for mark in RestoreMark::all(gc) {
        let overlaps =
            open_break_of(&mark, history).is_some_and(|open| open.overlaps(&start, &end));
        if overlaps && !backup.id().is_same_backup(id_of(&mark)) {
            return Err(Error::Usage(format!("nothing was written: {}", mark.describe())));
        }
    }
    Ok(())
}

/// The break that the scheduler keeps open for the restore with this mark.
fn open_break_of<'h>(mark: &RestoreMark, history: &'h HistoryResponse) -> Option<&'h HistoryBreak> {
    let all = &history.breaks.as_ref()?.breaks;
    all.iter().find(|one| one.is_open() && mark.name().starts_with(&format!("{}/", one.name)))
}

/// Refuses to write into the data of a gateway that runs.
pub(super) async fn check_no_gateway(
    cluster: &dyn Cluster,
    host: &Host,
    prefixes: &BTreeSet<Bytes>,
) -> Result {
    let deadline = host.clock.now() + GATEWAY_WAIT;
    loop {
        let gateways = breaks::read(cluster).await?.registrations.unwrap_or_default().gateways;
        let mut affected = gateways.iter().filter(|one| prefixes.contains(&one.prefix));
        let Some(gateway) = affected.find(|one| !one.running.is_empty()) else { return Ok(()) };
        if host.clock.now() >= deadline {
            return Err(Error::Usage(format!(
                "the restore would change the data of etcd's API under \"{}\", where a gateway runs \
                 ({}). Nothing was written; {GATEWAY_ADVICE}",
                show(&gateway.prefix),
                text::line(&gateway.running.join(", ")),
            )));
        }
        host.clock.sleep(GATEWAY_POLL_INTERVAL).await;
    }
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
            let replaced = match prefix.is_empty() {
                true => "all keys of the cluster".to_owned(),
                false => format!("the keys with the prefix \"{}\"", show(prefix)),
            };
            return Err(Error::Usage(format!(
                "the cluster is not empty: it has the {} key \"{}\". Nothing was written; \
                 --replace makes {replaced} equal to the backup, and deletes those that it lacks",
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
    for GatewayLog { prefix, start, end } in backup.gateway_logs.iter().cloned() {
        let first_key =
            ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::range(start, end) };
        if snapshot.scan(first_key).next().await?.is_some() {
            return Err(Error::Usage(format!(
                "the backup and the cluster both have data of etcd's API under \"{}\", which \
                 cannot be merged. Nothing was written; {GATEWAY_ADVICE}",
                show(&prefix)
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
        if let Some(key) = first_difference_in(cluster, &block, written).await? {
            return Ok(Some((block.section, key)));
        }
        compared = blocks.keys_read();
        progress.set(compared, compared);
    }
    Ok(None)
}

/// The first key of the block that has another value in the cluster, or is absent although it is
/// among the first `written`. Entries that have expired are ignored.
async fn first_difference_in(
    cluster: &dyn Cluster,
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
    let mut now_ms = 0;
    for (index, entry) in block.entries.iter().enumerate() {
        while has_more && page.last().is_none_or(|last| last.key < entry.key) {
            page = pages.next().await?.unwrap_or_default();
            has_more = !page.is_empty();
        }
        let is_expected = match page.binary_search_by(|found| found.key.cmp(&entry.key)) {
            Ok(place) => page[place].value == entry.value,
            Err(_absent) => index >= written,
        };
        if !is_expected && entry.expires_at_ms > now_ms {
            now_ms = cluster_time_ms(cluster).await?;
        }
        if !is_expected && !has_expired(entry, now_ms) {
            return Ok(Some(entry.key.clone()));
        }
    }
    Ok(None)
}

/// The time by which the values of the cluster expire.
pub(super) async fn cluster_time_ms(cluster: &dyn Cluster) -> Result<u64> {
    Ok(cluster.history(HistoryRequest::default()).await?.wall_ms)
}

pub(super) fn has_expired(entry: &Entry, now_ms: u64) -> bool {
    let has_ttl = entry.expires_at_ms != 0;
    has_ttl && entry.expires_at_ms <= now_ms
}
