//! Compares a cluster with the part of a backup that an interrupted restore has written.
//!
//! The mark of that restore outlives its data: they may have been deleted, or replaced by a client
//! or by another restore.

use std::time::SystemTime;

use bytes::Bytes;
use client::{Client, Entry, ScanOptions};

use super::archive::{Block, Section};
use super::files::unreadable;
use super::pages::Pages;
use super::report::Progress;
use super::verify::Verified;
use crate::failure::Failure;

/// The first of the backup's first `keys` keys that is absent or has another value.
pub(super) async fn first_difference(
    client: &Client,
    backup: &Verified,
    keys: u64,
) -> Result<Option<(Section, Bytes)>, Failure> {
    let (mut reader, progress) = (backup.reader()?, Progress::new("comparing", keys));
    while reader.summary.keys() < keys
        && let Some(block) = reader.next_block().map_err(unreadable(&backup.path))?
    {
        if let Some(key) = compare_block(client, &block).await? {
            return Ok(Some((block.section, key)));
        }
        progress.set(reader.summary.keys(), reader.summary.keys());
    }
    Ok(None)
}

async fn compare_block(client: &Client, block: &Block) -> client::Result<Option<Bytes>> {
    let Some((first, last)) = block.entries.first().zip(block.entries.last()) else {
        return Ok(None);
    };
    // Not the successor of the last key, which may be too long for a bound.
    let options = ScanOptions::range(first.key.clone(), ScanOptions::prefix(last.key.clone()).end);
    // One for each block, because the safe point may pass an older one.
    let snapshot = client.snapshot(client.timestamp().await?);
    let mut pages = Pages::new(client, &snapshot, block.section, options);
    let mut found = Vec::<Entry>::new();
    for entry in &block.entries {
        while found.last().is_none_or(|last| last.key < entry.key)
            && let Some(page) = pages.next().await?
        {
            found = page;
        }
        let at = found.binary_search_by(|other| other.key.cmp(&entry.key));
        if !at.is_ok_and(|at| found[at].value == entry.value) && !has_expired(entry) {
            return Ok(Some(entry.key.clone()));
        }
    }
    Ok(None)
}

fn has_expired(entry: &Entry) -> bool {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
    (1..=now_ms).contains(&entry.expires_at_ms)
}
