//! Cuts a backup into the parts of [`admin::placement`] while it is verified.

use admin::placement::{Divider, PARTS_PER_BATCH};
use bytes::Bytes;
use proto::boundary::boundary_between;
use proto::codec;

use crate::format::{Block, Section};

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

    /// The number of blocks that keep all stores busy, if they take at most this much memory.
    pub(crate) fn blocks_for_all_stores(&self, bytes_max: u64) -> usize {
        let Some(divider) = self.divider.filter(|_| !self.starts.is_empty()) else { return 0 };
        let blocks_per_part = self.blocks.div_ceil(self.starts.len() as u64 + 1);
        let wanted = blocks_per_part * divider.parallel_parts() as u64;
        wanted.min(bytes_max / self.block_bytes_max.max(1)) as usize
    }

    /// The number of the part whose block ends `keys` keys into the backup.
    pub(crate) fn number_at(&self, keys: u64) -> usize {
        self.starts.partition_point(|start| start.keys_before < keys)
    }

    /// The batches in the order of the backup. There is at least one.
    pub(crate) fn batches(&self) -> impl Iterator<Item = Batch> {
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
pub(crate) struct Batch {
    /// Their starts, and that of the next batch, which ends the last of them.
    pub(crate) boundaries: Vec<Bytes>,
    pub(crate) divider: Option<Divider>,
    /// The number of the backup's keys before the next batch.
    pub(crate) end_keys: u64,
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
