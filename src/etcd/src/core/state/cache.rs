//! Rows that were recently used, as one base has them. The log tells of every change, so the cache
//! moves on to the next base without a request.

use bytes::Bytes;
use lru::LruCache;

use super::record::row_weight;
use crate::core::store::Row;

pub(crate) struct Cache {
    /// The last record that the rows contain. Views with another base do not use them.
    applied: u64,
    rows: LruCache<Bytes, Option<Bytes>>,
    weight: u64,
    pub(crate) weight_max: u64,
}

impl Cache {
    pub(crate) fn new(applied: u64, weight_max: u64) -> Cache {
        Cache { applied, rows: LruCache::unbounded(), weight: 0, weight_max }
    }

    pub(crate) fn get(&mut self, applied: u64, key: &Bytes) -> Option<Option<Bytes>> {
        self.rows.get(key).filter(|_| applied == self.applied).cloned()
    }

    /// Adds a row that was read from a base. Its copy does not keep the response's buffer alive.
    pub(crate) fn add(&mut self, applied: u64, key: &[u8], value: Option<&Bytes>) {
        if applied == self.applied {
            self.set((Bytes::copy_from_slice(key), value.map(|own| Bytes::copy_from_slice(own))));
        }
    }

    /// Moves to a newer base. `rows` are all changes since the present one.
    pub(crate) fn advance(&mut self, applied: u64, rows: impl Iterator<Item = Row>) {
        self.applied = applied;
        for row in rows {
            self.set(row);
        }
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
}
