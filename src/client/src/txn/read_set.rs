//! The keys and ranges that a transaction has read, whether it has found values there or not.

use bytes::Bytes;
use proto::flotillapb::HistoryBreaks;
use proto::key_set::KeySet;
use proto::kvrpcpb::{KeyRange, ReadRange};

use crate::core::breaks::check_snapshot;
use crate::error::Result;

/// Beyond this number, neighbouring ranges are joined with the gap between them. That bounds the
/// memory and the requests of a validation, and can only cause more conflicts.
const RANGES_MAX: usize = 16 << 10;

/// A set of keys with a bounded number of ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReadSet {
    keys: KeySet,
    /// The number of pairs that scans have found in the ranges.
    pub(super) scanned_pairs: usize,
}

impl ReadSet {
    /// Adds one key.
    pub(super) fn add_key(&mut self, key: &[u8]) {
        self.keys.insert_key(key);
        self.limit_ranges();
    }

    /// Adds the keys of `[start, end)`. An empty `end` is +inf.
    pub(super) fn add_range(&mut self, start: &[u8], end: &[u8]) {
        self.keys.insert(start, end);
        self.limit_ranges();
    }

    fn limit_ranges(&mut self) {
        if self.keys.range_count() <= RANGES_MAX {
            return;
        }
        let ranges: Vec<_> = self.keys.ranges().collect();
        for [left, right] in ranges.as_chunks().0 {
            self.keys.insert(&left.end_key, &right.start_key);
        }
    }

    /// Whether nothing was read.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether a key was read.
    pub(super) fn contains(&self, key: &Bytes) -> bool {
        self.keys.contains(key)
    }

    /// Takes a key out if it is a range by itself.
    pub(super) fn remove_lone_key(&mut self, key: &Bytes) {
        self.keys.remove_lone_key(key);
    }

    /// The ranges, which were read at the timestamp `after`.
    pub(super) fn since(&self, after: u64) -> Vec<ReadRange> {
        let read = |KeyRange { start_key, end_key }| ReadRange { start_key, end_key, after };
        self.keys.ranges().map(read).collect()
    }

    /// Fails if a break may have changed what these keys had at `start_ts`.
    pub(crate) fn check_history(&self, breaks: &HistoryBreaks, start_ts: u64) -> Result<()> {
        let mut ranges = self.keys.ranges();
        ranges.try_for_each(|read| check_snapshot(breaks, start_ts, &read.start_key, &read.end_key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(added: &[(&'static str, &'static str)]) -> Vec<String> {
        let mut reads = ReadSet::default();
        for (start, end) in added {
            reads.add_range(start.as_bytes(), end.as_bytes());
        }
        let show = |ReadRange { start_key, end_key, .. }| {
            format!("{}-{}", start_key.escape_ascii(), end_key.escape_ascii())
        };
        reads.since(0).into_iter().map(show).collect()
    }

    #[test]
    fn ranges_that_overlap_or_touch_become_one() {
        assert_eq!(joined(&[("c", "d"), ("a", "b"), ("x", "x")]), ["a-b", "c-d"]);
        assert_eq!(joined(&[("c", "d"), ("a", "b"), ("b", "c")]), ["a-d"]);
        assert_eq!(joined(&[("a", "z"), ("b", "c")]), ["a-z"]);
        assert_eq!(joined(&[("b", "c"), ("x", ""), ("a", "y")]), ["a-"]);
        assert_eq!(joined(&[("b", "c"), ("", ""), ("d", "e")]), ["-"]);
    }

    #[test]
    fn a_range_contains_its_start_and_not_its_end() {
        let mut reads = ReadSet::default();
        reads.add_range(b"b", b"d");
        reads.add_range(b"x", b"");
        let found = ["a", "b", "c", "d", "x", "z"].map(|key| reads.contains(&key.into()));
        assert_eq!(found, [false, true, true, false, true, true]);
    }

    #[test]
    fn a_set_that_has_too_many_ranges_still_has_every_key() {
        let keys = (0..3 * RANGES_MAX).map(|number| Bytes::from(format!("{number:06}")));
        let mut reads = ReadSet::default();
        keys.clone().for_each(|key| reads.add_key(&key));
        let ranges = reads.since(0);
        assert!(ranges.len() <= RANGES_MAX);
        for key in keys {
            let behind = ranges.partition_point(|range| range.start_key <= key);
            assert!(key < ranges[behind - 1].end_key);
        }
    }
}
