//! Rows that were recently read or written, as one base has them. The log tells of every change, so
//! the cache moves on to the next base without a request.

use bytes::Bytes;
use lru::LruCache;

use super::record::row_weight;
use super::store::Row;

pub(super) struct Cache {
    /// The last record that the rows contain. Views with another base do not use them.
    applied: u64,
    rows: LruCache<Bytes, Option<Bytes>>,
    weight: u64,
    weight_max: u64,
}

impl Cache {
    pub(super) fn new(applied: u64, weight_max: u64) -> Cache {
        Cache { applied, rows: LruCache::unbounded(), weight: 0, weight_max }
    }

    pub(super) fn get(&mut self, applied: u64, key: &Bytes) -> Option<Option<Bytes>> {
        self.rows.get(key).filter(|_| applied == self.applied).cloned()
    }

    /// Adds a row that was read from a base.
    pub(super) fn add(&mut self, applied: u64, key: &[u8], value: Option<&Bytes>) {
        if applied == self.applied {
            // The copies do not keep the buffer of a response alive.
            let copy = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
            self.set((copy(key), value.map(|value| copy(value))));
        }
    }

    /// Moves to a newer base. `rows` are all changes since the present one.
    pub(super) fn advance(&mut self, applied: u64, rows: impl Iterator<Item = Row>) {
        self.applied = applied;
        rows.for_each(|row| self.set(row));
    }

    fn set(&mut self, row: Row) {
        self.weight += row_weight(&row);
        self.weight -= self.rows.push(row.0, row.1).as_ref().map_or(0, row_weight);
        while self.weight > self.weight_max {
            self.weight -= row_weight(&self.rows.pop_lru().expect("something has weight"));
        }
    }
}
