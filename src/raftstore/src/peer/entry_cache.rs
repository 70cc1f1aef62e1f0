//! The newest entries of a region's log in memory: what is about to be applied and sent is read
//! from here.
//!
//! Invariants:
//! 1. Indexes are contiguous.
//! 2. The last entry is the last one of the log, or the cache is empty.
//! 3. Entries are dropped from the front only, once the engine has them.

use std::collections::VecDeque;

use raft::{Entry, LogIndex, Term};

#[derive(Debug, Default)]
pub(super) struct EntryCache {
    entries: VecDeque<Entry>,
    pub(super) size_bytes: u64,
}

impl EntryCache {
    pub(super) fn first_index(&self) -> Option<LogIndex> {
        self.entries.front().map(|entry| entry.index)
    }

    /// Appends `entries`, which replace all entries at their indexes and after.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        while self.entries.back().is_some_and(|last| last.index >= first) {
            self.pop_back();
        }
        if self.entries.back().is_some_and(|last| last.index.next() != first) {
            // The log was truncated below the cached entries, which are no longer its end.
            self.clear();
        }
        for entry in entries {
            self.size_bytes += entry.size_bytes();
            self.entries.push_back(entry.clone());
        }
    }

    /// The entries of `[from, to)` up to `bytes_max`, at least one; `None` if not all of the range
    /// is cached.
    pub(super) fn range(&self, from: LogIndex, to: LogIndex, bytes_max: u64) -> Option<Vec<Entry>> {
        let first = self.first_index()?;
        if from < first || to > first + self.entries.len() as u64 || from >= to {
            return None;
        }
        let start = (from - first) as usize;
        let count = (to - from) as usize;
        let mut found = Vec::with_capacity(count.min(1024));
        let mut size_bytes = 0;
        for entry in self.entries.range(start..start + count) {
            size_bytes += entry.size_bytes();
            if size_bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Some(found)
    }

    /// The term of the entry at `index`, if it is cached.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        let first = self.first_index()?;
        if index < first {
            return None;
        }
        self.entries.get((index - first) as usize).map(|entry| entry.term)
    }

    /// Drops the oldest entries, up to and including `last`, until no more than `bytes_max` are
    /// left.
    pub(super) fn trim(&mut self, last: LogIndex, bytes_max: u64) {
        while self.size_bytes > bytes_max
            && self.entries.front().is_some_and(|entry| entry.index <= last)
        {
            if let Some(entry) = self.entries.pop_front() {
                self.size_bytes -= entry.size_bytes();
            }
        }
        if bytes_max == 0 {
            self.entries.shrink_to_fit();
        }
    }

    pub(super) fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.size_bytes = 0;
    }

    fn pop_back(&mut self) {
        if let Some(entry) = self.entries.pop_back() {
            self.size_bytes -= entry.size_bytes();
        }
    }
}

/// The first index of each term in the log, ascending; the last term lasts to the end of the log.
/// With these a leader probes a follower that lags without reading the engine.
#[derive(Debug)]
pub(super) struct TermStarts(Vec<(LogIndex, Term)>);

impl TermStarts {
    /// Begins with a log that ends at this position.
    pub(super) fn new(index: LogIndex, term: Term) -> TermStarts {
        TermStarts(vec![(index, term)])
    }

    /// Finds the terms of a stored log between two positions, by bisection.
    pub(super) fn search<E>(
        first: (LogIndex, Term),
        last: (LogIndex, Term),
        term_at: impl Fn(LogIndex) -> Result<Term, E>,
    ) -> Result<TermStarts, E> {
        let mut starts = vec![first];
        let (mut below, mut term) = first;
        while term < last.1 {
            let mut above = last;
            while below.next() < above.0 {
                let middle = below + above.0.distance_from(below) / 2;
                match term_at(middle)? {
                    later if later > term => above = (middle, later),
                    _ => below = middle,
                }
            }
            starts.push(above);
            (below, term) = above;
        }
        Ok(TermStarts(starts))
    }

    /// `entries` replace all entries at their indexes and after.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.0.retain(|(start, _)| *start < first.index);
        for entry in entries {
            if self.0.last().is_none_or(|(_, term)| *term != entry.term) {
                self.0.push((entry.index, entry.term));
            }
        }
    }

    /// Forgets the terms that end before `index`.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        let begun = self.0.partition_point(|(start, _)| *start <= index);
        self.0.drain(..begun.saturating_sub(1));
    }

    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        self.0.iter().rfind(|(start, _)| *start <= index).map(|(_, term)| *term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index: LogIndex(index),
            term: Term(term),
            data: vec![0; 76].into(),
            ..Entry::default()
        }
    }

    fn cache(indexes: std::ops::Range<u64>) -> EntryCache {
        let mut cache = EntryCache::default();
        cache.append(&indexes.map(|index| entry(index, 1)).collect::<Vec<_>>());
        cache
    }

    fn indexes(cache: &EntryCache, from: u64, to: u64, bytes_max: u64) -> Option<Vec<u64>> {
        let found = cache.range(LogIndex(from), LogIndex(to), bytes_max)?;
        Some(found.iter().map(|entry| entry.index.0).collect())
    }

    #[test]
    fn a_range_is_served_whole_or_not_at_all() {
        let cache = cache(6..10);
        assert_eq!(indexes(&cache, 7, 9, u64::MAX), Some(vec![7, 8]));
        assert_eq!(indexes(&cache, 6, 10, 250), Some(vec![6, 7]), "100 bytes each");
        assert_eq!(indexes(&cache, 6, 10, 0), Some(vec![6]), "at least one");
        assert_eq!(indexes(&cache, 5, 9, u64::MAX), None);
        assert_eq!(indexes(&cache, 6, 11, u64::MAX), None);
        assert_eq!(cache.term(LogIndex(9)), Some(Term(1)));
        assert_eq!(cache.term(LogIndex(10)), None);
    }

    #[test]
    fn an_overwritten_suffix_is_dropped() {
        let mut cache = cache(6..10);
        cache.append(&[entry(8, 2)]);
        assert_eq!(indexes(&cache, 6, 9, u64::MAX), Some(vec![6, 7, 8]));
        assert_eq!(cache.term(LogIndex(8)), Some(Term(2)));
        assert_eq!(cache.term(LogIndex(9)), None);
        assert_eq!(cache.size_bytes, 300);
        cache.append(&[entry(3, 3)]);
        assert_eq!(cache.first_index(), Some(LogIndex(3)));
        assert_eq!(cache.size_bytes, 100);
    }

    #[test]
    fn trimming_stops_at_the_given_entry() {
        let mut cache = cache(6..10);
        cache.trim(LogIndex(7), 0);
        assert_eq!(cache.first_index(), Some(LogIndex(8)));
        cache.trim(LogIndex(9), 150);
        assert_eq!((cache.first_index(), cache.size_bytes), (Some(LogIndex(9)), 100));
    }
}
