//! The changes of some consecutive entries of one region, as keys of the engine.
//!
//! Keys are appended to one buffer, so noting a key needs no allocation of its own. A run is sorted
//! once, when it is closed. A page then finds its keys by a binary search.

use std::ops::Range;

use bytes::Bytes;
use raft::LogIndex;

/// The memory of a run without changes, including what the allocator adds.
const EMPTY_RUN_BYTES: usize = size_of::<Run>() + 64;

#[derive(Clone, Copy, Debug)]
struct ChangedKey {
    index: LogIndex,
    /// The position of the key in the run's buffer.
    start: u32,
    end: u32,
}

#[derive(Clone, Debug)]
pub(super) struct DeletedRange {
    pub(super) index: LogIndex,
    pub(super) range: Range<Bytes>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    buffer: Vec<u8>,
    keys: Vec<ChangedKey>,
    ranges: Vec<DeletedRange>,
    ranges_bytes: usize,
    last_index: LogIndex,
}

impl Run {
    pub(super) fn add_key(&mut self, index: LogIndex, key: &[u8]) {
        let start = self.buffer.len() as u32;
        self.buffer.extend_from_slice(key);
        self.keys.push(ChangedKey { index, start, end: self.buffer.len() as u32 });
        self.last_index = self.last_index.max(index);
    }

    pub(super) fn add_range(&mut self, index: LogIndex, range: Range<Bytes>) {
        // Each bound has an allocation and a reference count, which doubles the fixed size.
        self.ranges_bytes += 2 * size_of::<DeletedRange>() + range.start.len() + range.end.len();
        self.ranges.push(DeletedRange { index, range });
        self.last_index = index;
    }

    /// The index of the last change; 0 if there is none.
    pub(super) fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// The memory in use; 0 without changes. Before it is sorted, a run may hold twice as much.
    pub(super) fn size_bytes(&self) -> usize {
        match self.buffer.len() + size_of_val(self.keys.as_slice()) + self.ranges_bytes {
            0 => 0,
            bytes => EMPTY_RUN_BYTES + bytes,
        }
    }

    /// Sorts the keys, and keeps only the last change of each.
    pub(super) fn into_sorted(mut self) -> Run {
        let mut keys = std::mem::take(&mut self.keys);
        keys.sort_unstable_by(|a, b| self.key(a).cmp(self.key(b)).then(b.index.cmp(&a.index)));
        keys.dedup_by(|a, b| self.key(a) == self.key(b));
        let mut sorted = Run {
            buffer: Vec::with_capacity(keys.iter().map(|changed| self.key(changed).len()).sum()),
            keys: Vec::with_capacity(keys.len()),
            ranges: self.ranges.clone(),
            ..self
        };
        for changed in &keys {
            sorted.add_key(changed.index, self.key(changed));
        }
        sorted
    }

    /// The keys of `range` that have changed after an index. The run must be sorted.
    pub(super) fn keys<'a>(
        &'a self,
        range: &Range<Bytes>,
        after: LogIndex,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let position = |key: &[u8]| self.keys.partition_point(|changed| self.key(changed) < key);
        let within = &self.keys[position(&range.start)..position(&range.end)];
        within.iter().filter(move |changed| changed.index > after).map(|changed| self.key(changed))
    }

    pub(super) fn ranges(&self) -> &[DeletedRange] {
        &self.ranges
    }

    fn key(&self, changed: &ChangedKey) -> &[u8] {
        &self.buffer[changed.start as usize..changed.end as usize]
    }
}
