//! Cuts a backup into the parts of [`admin::placement`] while it is verified, and has their regions
//! placed as the restore comes to them.
//!
//! A backup can only be read from its start. So parts are filled side by side by reading ahead: the
//! blocks of several parts wait in memory, and each part writes a few of its own at a time.

use admin::placement::{Divider, PARTS_PER_BATCH, boundary_between};
use bytes::Bytes;
use proto::codec;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::mark::OwnMark;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::format::{Block, Section};
use crate::host::Host;
use crate::notice::Notice;

/// The blocks that are written to one part at a time.
const CONCURRENT_BLOCKS: usize = 4;
/// The most data that are read ahead.
const AHEAD_BYTES_MAX: u64 = 192 << 20;
/// The parts that can be under way at once without sharing their turns.
const PARALLEL_PARTS_MAX: usize = 16;

/// Where a part begins.
#[derive(Clone, Debug)]
struct PartStart {
    /// The number of the backup's keys before it.
    keys_before: u64,
    boundary: Bytes,
}

/// The parts of a backup. Each consists of whole blocks. Without a divider there is only one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parts {
    divider: Option<Divider>,
    /// The starts of all parts but the first.
    starts: Vec<PartStart>,
    /// The last key so far, as regions see it.
    last_position: Bytes,
    keys: u64,
    blocks: u64,
    block_bytes_max: u64,
}

impl Parts {
    pub(crate) fn new(divider: Option<Divider>) -> Parts {
        Parts { divider, ..Parts::default() }
    }

    /// Adds the next block of the backup.
    pub(crate) fn add(&mut self, Block { section, entries }: &Block) {
        let Some(divider) = &mut self.divider else { return };
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        let position = |key: &Bytes| match section {
            Section::Transactional => codec::encode(key),
            Section::Raw | Section::RawLock | Section::RawWrite => Bytes::copy_from_slice(key),
        };
        let bytes = entries.iter().map(|entry| (entry.key.len() + entry.value.len()) as u64).sum();
        let first = position(&first.key);
        // The keys begin anew with each section, so there is no boundary between two of them.
        if divider.add(entries.len() as u64, bytes)
            && self.last_position < first
            && let Some(boundary) = boundary_between(&self.last_position, &first)
        {
            self.starts.push(PartStart { keys_before: self.keys, boundary });
        }
        self.last_position = position(&last.key);
        self.keys += entries.len() as u64;
        self.blocks += 1;
        self.block_bytes_max = self.block_bytes_max.max(bytes);
    }

    /// The number of blocks that may be read and not yet written.
    pub(super) fn blocks_ahead(&self) -> usize {
        let Some(divider) = self.divider.filter(|_| !self.starts.is_empty()) else {
            return CONCURRENT_BLOCKS;
        };
        let blocks_per_part = self.blocks.div_ceil(self.starts.len() as u64 + 1);
        let wanted = blocks_per_part * divider.parallel_parts().min(PARALLEL_PARTS_MAX) as u64;
        (wanted.min(AHEAD_BYTES_MAX / self.block_bytes_max.max(1)) as usize).max(CONCURRENT_BLOCKS)
    }

    /// The batches in the order of the backup. There is at least one.
    pub(super) fn batches(&self) -> impl Iterator<Item = Batch> {
        (0..self.starts.len().max(1)).step_by(PARTS_PER_BATCH).map(|first| {
            let starts = self.starts.iter().skip(first).take(PARTS_PER_BATCH + 1);
            let next = self.starts.get(first + PARTS_PER_BATCH);
            Batch {
                boundaries: starts.map(|start| start.boundary.clone()).collect(),
                divider: self.divider,
                end_keys: next.map_or(u64::MAX, |start| start.keys_before),
            }
        })
    }
}

/// Parts that are placed together.
pub(super) struct Batch {
    /// Their starts, and that of the next batch, which ends the last of them.
    boundaries: Vec<Bytes>,
    divider: Option<Divider>,
    /// The number of the backup's keys before the next batch.
    pub(super) end_keys: u64,
}

impl Batch {
    /// Placing takes a while, so the mark is checked after it. Only that check can fail.
    pub(super) async fn place(
        &self,
        cluster: &dyn Cluster,
        host: &Host,
        mark: &OwnMark<'_>,
    ) -> Result {
        let Some(divider) = self.divider.filter(|_| !self.boundaries.is_empty()) else {
            return Ok(());
        };
        if let Err(error) = cluster.place(divider, &self.boundaries).await {
            host.notice(Notice::NotPlaced(&error));
        }
        mark.check().await.map(drop)
    }
}

/// Lets each part write a few blocks at a time.
pub(super) struct Turns<'a> {
    parts: &'a Parts,
    of_parts: [Semaphore; PARALLEL_PARTS_MAX],
}

impl<'a> Turns<'a> {
    pub(super) fn new(parts: &'a Parts) -> Turns<'a> {
        Turns { parts, of_parts: std::array::from_fn(|_| Semaphore::new(CONCURRENT_BLOCKS)) }
    }

    /// Waits until the block that ends so many keys into the backup may be written.
    pub(super) async fn take(&self, keys: u64) -> SemaphorePermit<'_> {
        let part = self.parts.starts.partition_point(|start| start.keys_before < keys);
        self.of_parts[part % PARALLEL_PARTS_MAX].acquire().await.expect("no semaphore is closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_cover_the_backup_and_share_the_boundary_between_them() {
        let batches_of = |count: u64| {
            let start = |part: u64| PartStart { keys_before: 10 * part, boundary: Bytes::new() };
            let parts = Parts { starts: (1..=count).map(start).collect(), ..Parts::default() };
            Vec::from_iter(parts.batches().map(|batch| (batch.boundaries.len(), batch.end_keys)))
        };
        assert_eq!(batches_of(0), [(0, u64::MAX)]);
        assert_eq!(batches_of(128), [(128, u64::MAX)]);
        assert_eq!(batches_of(300), [(129, 1290), (129, 2570), (44, u64::MAX)]);
    }
}
