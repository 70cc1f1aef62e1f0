//! The changes between two cursors. They share the runs of the notes, and are read without a lock.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use raft::LogIndex;
use rangemap::RangeSet;

use super::followed::intersection;
use super::run::Run;

/// The entries `(after, up_to]` of one region.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub(super) after: LogIndex,
    pub(super) up_to: LogIndex,
}

/// All ranges and keys here are those of the engine.
#[derive(Debug, Default)]
pub(super) struct Changes {
    runs: Vec<(Arc<Run>, Interval)>,
}

impl Changes {
    /// The run must be sorted.
    pub(super) fn add(&mut self, run: Arc<Run>, interval: Interval) {
        self.runs.push((run, interval));
    }

    /// The changed keys of a range, each once and in order. A run knows only the last change of a
    /// key, so keys that have changed only after the interval are included. That is harmless,
    /// because their values come from the snapshot.
    pub(super) fn keys<'a>(
        &'a self,
        range: &Range<Bytes>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut sources: Vec<_> =
            self.runs.iter().map(|(run, interval)| run.keys(range, interval.after)).collect();
        let mut heads = BinaryHeap::new();
        for (source, keys) in sources.iter_mut().enumerate() {
            heads.extend(keys.next().map(|key| Reverse((key, source))));
        }
        let merged = std::iter::from_fn(move || {
            let mut head = heads.peek_mut()?;
            let Reverse((key, source)) = *head;
            if let Some(next) = sources[source].next() {
                *head = Reverse((next, source));
            } else {
                PeekMut::pop(head);
            }
            Some(key)
        });
        let mut previous = None;
        merged.filter(move |key| previous.replace(*key) != Some(*key))
    }

    /// The parts of a range that were deleted within the interval.
    pub(super) fn deleted_ranges(&self, range: &Range<Bytes>) -> RangeSet<Bytes> {
        let mut parts = RangeSet::new();
        for (run, interval) in &self.runs {
            for deleted in run.ranges() {
                if interval.after < deleted.index && deleted.index <= interval.up_to {
                    parts.extend(intersection(&deleted.range, range));
                }
            }
        }
        parts
    }

    pub(super) fn is_unchanged(&self, range: &Range<Bytes>) -> bool {
        self.keys(range).next().is_none() && self.deleted_ranges(range).is_empty()
    }
}
