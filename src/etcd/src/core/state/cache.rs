//! Rows and small ranges that were recently used, as one base has them. The log tells of every
//! change, so the cache moves on to the next base without a request.
//!
//! A range saves more than a request: a store would pass all keys that were deleted in it since the
//! last garbage collection, and every use of a lock leaves one.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use bytes::Bytes;
use lru::LruCache;
use rpds::RedBlackTreeMapSync as Map;

use super::record::{Head, row_weight};
use crate::core::store::Row;

/// Each move to a new base visits all ranges.
const RANGES_MAX: usize = 1024;
/// The ranges weigh at most a quarter of what the rows may, and each at most a sixteenth of that.
const RANGES_PARTS: u64 = 4;
const RANGE_PARTS: u64 = 16 * RANGES_PARTS;
const COUNTS_MAX: NonZeroUsize = NonZeroUsize::new(256).unwrap();

pub(crate) type Rows = Map<Bytes, Option<Bytes>>;

/// All rows that exist between two keys.
#[derive(Default)]
struct Range {
    rows: Rows,
    weight: u64,
}

impl Range {
    fn set(&mut self, row: Row) {
        let weight = row_weight(&row);
        let (key, value) = row;
        if let Some(old_value) = self.rows.get(&key) {
            self.weight -= row_weight(&(key.clone(), old_value.clone()));
        }
        if value.is_some() {
            self.weight += weight;
            self.rows.insert_mut(key, value);
        } else {
            self.rows.remove_mut(&key);
        }
    }
}

pub(crate) struct Cache {
    /// The last record that the rows contain. Views with another base do not use them.
    applied: u64,
    rows: LruCache<Bytes, Option<Bytes>>,
    weight: u64,
    weight_max: u64,
    ranges: LruCache<(Bytes, Bytes), Range>,
    /// The number of rows between two keys at a revision, which holds for all bases.
    pub(crate) counts: LruCache<(i64, (Bytes, Bytes)), i64>,
    /// The last count of the rows between two keys, and the head of the view that had it.
    pub(crate) last_counts: LruCache<(Bytes, Bytes), (Head, i64)>,
}

/// The copy does not keep the buffer of a response alive.
fn copy(key: &[u8], value: Option<&Bytes>) -> Row {
    (Bytes::copy_from_slice(key), value.map(|value| Bytes::copy_from_slice(value)))
}

impl Cache {
    pub(crate) fn new(applied: u64, weight_max: u64) -> Cache {
        let rows = LruCache::unbounded();
        let ranges = LruCache::unbounded();
        Cache {
            applied,
            rows,
            weight: 0,
            weight_max,
            ranges,
            counts: LruCache::new(COUNTS_MAX),
            last_counts: LruCache::new(COUNTS_MAX),
        }
    }

    pub(crate) fn get(&mut self, applied: u64, key: &Bytes) -> Option<Option<Bytes>> {
        self.rows.get(key).filter(|_| applied == self.applied).cloned()
    }

    /// The cached rows with a prefix that exist in a base.
    pub(super) fn existing_rows(&self, applied: u64, prefix: &[u8]) -> Rows {
        if applied != self.applied {
            return Rows::default();
        }
        let existing = self.rows.iter().filter(|row| row.1.is_some() && row.0.starts_with(prefix));
        existing.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Adds a row that was read from a base.
    pub(crate) fn add(&mut self, applied: u64, key: &[u8], value: Option<&Bytes>) {
        if applied == self.applied {
            self.set(copy(key, value));
        }
    }

    pub(crate) fn range(&mut self, applied: u64, bounds: &(Bytes, Bytes)) -> Option<Rows> {
        self.ranges.get(bounds).filter(|_| applied == self.applied).map(|range| range.rows.clone())
    }

    pub(crate) fn range_weight_max(&self) -> u64 {
        self.weight_max / RANGE_PARTS
    }

    /// Adds a range that was read whole from a base.
    pub(crate) fn add_range(&mut self, applied: u64, bounds: (Bytes, Bytes), rows: &[Row]) {
        if applied == self.applied && bounds.0 < bounds.1 {
            let mut range = Range::default();
            rows.iter().for_each(|(key, value)| range.set(copy(key, value.as_ref())));
            self.ranges.put(bounds, range);
            self.evict_ranges();
        }
    }

    /// Moves to a newer base. `rows` are all changes since the present one.
    pub(crate) fn advance(&mut self, applied: u64, rows: impl Iterator<Item = Row>) {
        self.applied = applied;
        let mut changed = BTreeMap::new();
        for row in rows {
            if !self.ranges.is_empty() {
                let (key, value) = row.clone();
                changed.insert(key, value);
            }
            self.set(row);
        }
        let weight_max = self.range_weight_max();
        let mut too_heavy = Vec::new();
        for (bounds, range) in &mut self.ranges {
            let (start, end) = bounds;
            for (key, value) in changed.range::<Bytes, _>(start..end) {
                range.set((key.clone(), value.clone()));
                if range.weight > weight_max {
                    too_heavy.push(bounds.clone());
                    break;
                }
            }
        }
        for bounds in &too_heavy {
            self.ranges.pop(bounds);
        }
        self.evict_ranges();
    }

    fn set(&mut self, row: Row) {
        self.weight += row_weight(&row);
        let (key, value) = row;
        if let Some(replaced) = self.rows.push(key, value) {
            self.weight -= row_weight(&replaced);
        }
        while self.weight > self.weight_max {
            self.weight -= row_weight(&self.rows.pop_lru().expect("something has weight"));
        }
    }

    fn evict_ranges(&mut self) {
        let mut weight: u64 = self.ranges.iter().map(|(_, range)| range.weight).sum();
        while weight > self.weight_max / RANGES_PARTS || self.ranges.len() > RANGES_MAX {
            weight -= self.ranges.pop_lru().expect("there is a range").1.weight;
        }
    }
}
