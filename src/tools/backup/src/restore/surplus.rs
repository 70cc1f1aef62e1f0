//! Deletes the *surplus*: the keys with the prefix of a backup that the backup does not have.
//!
//! This is the last step of a restore that replaces the cluster's keys. It records no progress, so
//! a continued restore also deletes what clients have added since the interruption.

use std::collections::VecDeque;

use bytes::Bytes;
use client::{Entry, ScanOptions};

use super::Restore;
use super::checks::{cluster_time_ms, has_expired};
use super::mark::OwnMark;
use crate::cluster::scan_section;
use crate::error::{Error, Result};
use crate::format::{BLOCK_ENTRIES, Block, Section};
use crate::host::Progress;
use crate::verify::{Blocks, Verified};

/// The outcome of one scan of the cluster.
struct Pass {
    deleted: u64,
    /// It is not if the safe point has passed its snapshot.
    is_complete: bool,
}

/// Reads a backup beside a scan of the cluster.
struct SavedKeys {
    blocks: Blocks,
    section: Section,
    /// The rest of the current block.
    entries: VecDeque<Entry>,
    progress: Box<dyn Progress>,
}

impl SavedKeys {
    /// The entry of a key, if the backup has one. Keys must be asked for in the order of a backup.
    fn find(&mut self, section: Section, key: &Bytes) -> Result<Option<&Entry>> {
        while self.entries.front().is_none_or(|next| (self.section, &next.key) < (section, key)) {
            if self.entries.pop_front().is_none() {
                let Some(Block { section, entries }) = self.blocks.next_block()? else { break };
                self.section = section;
                self.entries = entries.into();
                self.progress.set(self.blocks.keys_read(), self.blocks.keys_read());
            }
        }
        Ok(self.entries.front().filter(|next| self.section == section && next.key == key))
    }
}

impl Restore<'_> {
    /// Returns the number of deleted keys.
    pub(super) async fn delete_surplus(self, backup: &Verified, mark: &OwnMark<'_>) -> Result<u64> {
        let mut saved = SavedKeys {
            blocks: backup.blocks(),
            section: Section::Transactional,
            entries: VecDeque::new(),
            progress: self.host.observer.progress("deleting other keys", backup.summary.keys()),
        };
        let mut deleted = 0;
        for section in Section::ALL {
            let prefix = backup.summary.header.prefix.clone();
            let mut rest = ScanOptions { keys_only: true, ..ScanOptions::prefix(prefix) };
            loop {
                let outcome = self.delete_in(section, &mut rest, &mut saved, mark).await?;
                deleted += outcome.deleted;
                if outcome.is_complete {
                    break;
                }
            }
        }
        Ok(deleted)
    }

    /// Deletes the surplus of a range as of one snapshot, and moves the start of the range along.
    async fn delete_in(
        self,
        section: Section,
        rest: &mut ScanOptions,
        saved: &mut SavedKeys,
        mark: &OwnMark<'_>,
    ) -> Result<Pass> {
        let snapshot = self.cluster.snapshot(self.cluster.timestamp().await?);
        let mut pages = scan_section(self.cluster, &*snapshot, section, rest.clone());
        let mut deleted = 0;
        loop {
            let page = match pages.next().await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(Pass { deleted, is_complete: true }),
                Err(client::Error::TooOld(_) | client::Error::HistoryBreak(_)) => {
                    return Ok(Pass { deleted, is_complete: false });
                }
                Err(error) => return Err(error.into()),
            };
            let mut now_ms = 0;
            let mut surplus = Vec::new();
            for Entry { key, .. } in page {
                let entry = saved.find(section, &key)?;
                if now_ms == 0 && entry.is_some_and(|entry| entry.expires_at_ms > 0) {
                    now_ms = cluster_time_ms(self.cluster).await?;
                }
                // An expired entry was not written, so its key may have another value.
                if entry.is_none_or(|entry| has_expired(entry, now_ms)) {
                    surplus.push(key.clone());
                }
                rest.start = key;
            }
            for keys in surplus.chunks(BLOCK_ENTRIES) {
                mark.check().await?;
                self.delete(section, keys).await?;
                deleted += keys.len() as u64;
            }
        }
    }

    async fn delete(self, section: Section, keys: &[Bytes]) -> Result {
        let deletion = async || match section.raw_cf() {
            Some(cf) => self.cluster.delete_raw(cf, keys).await,
            None => self.cluster.commit_deletion(keys).await,
        };
        self.with_retries(deletion).await.map_err(Error::from)
    }
}
