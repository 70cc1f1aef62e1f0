//! The keys and ranges that a transaction has read, whether it has found values there or not.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::flotillapb::HistoryBreaks;
use proto::keys::successor;

use crate::core::breaks::check_snapshot;
use crate::error::Result;

/// Beyond this number, neighbouring ranges are joined with the gap between them. That bounds the
/// memory and the requests of a validation, and can only cause more conflicts.
const RANGES_MAX: usize = 16 << 10;

/// A set of keys, as ranges `[start, end)`. An empty `end` is +inf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadSet {
    /// The end of each range by its start. The ranges neither overlap nor touch.
    ranges: BTreeMap<Bytes, Bytes>,
}

impl ReadSet {
    /// Adds one key.
    pub fn add_key(&mut self, key: &[u8]) {
        let end = successor(key);
        self.add_range(end.slice(..key.len()), end);
    }

    /// Adds the keys of `[start, end)`.
    pub fn add_range(&mut self, mut start: Bytes, mut end: Bytes) {
        if !end.is_empty() && start >= end {
            return;
        }
        if let Some((earlier, earlier_end)) = self.ranges.range(..start.clone()).next_back()
            && reaches(earlier_end, &start)
        {
            start = earlier.clone();
        }
        while let Some((later, later_end)) = self.ranges.range(start.clone()..).next()
            && reaches(&end, later)
        {
            if !end.is_empty() && reaches(later_end, &end) {
                end = later_end.clone();
            }
            self.ranges.remove(&later.clone());
        }
        self.ranges.insert(start, end);
        if self.ranges.len() > RANGES_MAX {
            self.join_neighbours();
        }
    }

    fn join_neighbours(&mut self) {
        let mut ranges = std::mem::take(&mut self.ranges).into_iter();
        while let Some((start, end)) = ranges.next() {
            let end = ranges.next().map_or(end, |(_, next_end)| next_end);
            self.ranges.insert(start, end);
        }
    }

    /// Whether nothing was read.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Whether a key was read.
    pub fn contains(&self, key: &Bytes) -> bool {
        let mut earlier = self.ranges.range::<Bytes, _>((Bound::Unbounded, Bound::Included(key)));
        earlier.next_back().is_some_and(|(_, end)| end.is_empty() || key < end)
    }

    /// Takes a key out if it is a range by itself.
    pub fn remove_lone_key(&mut self, key: &Bytes) {
        if self.ranges.get(key).is_some_and(|end| *end == successor(key)) {
            self.ranges.remove(key);
        }
    }

    pub(super) fn into_ranges(self) -> BTreeMap<Bytes, Bytes> {
        self.ranges
    }

    /// Fails if a break may have changed what these keys had at `start_ts`.
    pub(crate) fn check_history(&self, breaks: &HistoryBreaks, start_ts: u64) -> Result<()> {
        self.ranges.iter().try_for_each(|(start, end)| check_snapshot(breaks, start_ts, start, end))
    }
}

/// Whether a range with this end includes or touches `key`, given that it begins before it.
fn reaches(end: &Bytes, key: &Bytes) -> bool {
    end.is_empty() || end >= key
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(added: &[(&'static str, &'static str)]) -> Vec<String> {
        let mut reads = ReadSet::default();
        for (start, end) in added {
            reads.add_range(Bytes::from(*start), Bytes::from(*end));
        }
        let show = |(start, end): (Bytes, Bytes)| {
            format!("{}-{}", start.escape_ascii(), end.escape_ascii())
        };
        reads.into_ranges().into_iter().map(show).collect()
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
        reads.add_range("b".into(), "d".into());
        reads.add_range("x".into(), Bytes::new());
        let found = ["a", "b", "c", "d", "x", "z"].map(|key| reads.contains(&key.into()));
        assert_eq!(found, [false, true, true, false, true, true]);
    }

    #[test]
    fn a_set_that_has_too_many_ranges_still_has_every_key() {
        let keys = (0..3 * RANGES_MAX).map(|number| Bytes::from(format!("{number:06}")));
        let mut reads = ReadSet::default();
        keys.clone().for_each(|key| reads.add_key(&key));
        let ranges = reads.into_ranges();
        assert!(ranges.len() <= RANGES_MAX);
        for key in keys {
            let (_, end) = ranges.range(..=key.clone()).next_back().unwrap();
            assert!(key < *end);
        }
    }
}
