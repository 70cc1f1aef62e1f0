//! The rows and the blobs that were recently used.
//!
//! The rows are those of one base. The log tells of every change, so they move on to the next base
//! without a request. Blobs never change, so they serve all bases.
//!
//! Each kind has a share of the memory, and may use what the other leaves free. So a long list of
//! large values does not displace the rows, and small values have the whole cache.

use std::hash::Hash;

use bytes::Bytes;
use lru::LruCache;

use super::record::{ITEM_WEIGHT, Record, row_weight};
use super::stored::{BlobId, StoredKv};
use crate::core::limits::Limits;
use crate::core::store::Row;

pub(crate) struct Cache {
    /// The last record that the rows contain. Views with another base do not use them.
    applied: u64,
    rows: Part<Bytes, Option<Bytes>>,
    blobs: Part<BlobId, StoredKv>,
}

/// The entries of one kind.
struct Part<K, V> {
    entries: LruCache<K, V>,
    weigh: fn(&(K, V)) -> u64,
    weight: u64,
    /// The other kind cannot displace this weight.
    share: u64,
}

impl<K: Hash + Eq, V> Part<K, V> {
    fn new(share: u64, weigh: fn(&(K, V)) -> u64) -> Part<K, V> {
        Part { entries: LruCache::unbounded(), weigh, weight: 0, share }
    }

    fn set(&mut self, entry: (K, V)) {
        self.weight += (self.weigh)(&entry);
        let replaced = self.entries.push(entry.0, entry.1);
        self.weight -= replaced.as_ref().map_or(0, self.weigh);
    }

    fn remove(&mut self, key: &K) {
        self.weight -= self.entries.pop_entry(key).as_ref().map_or(0, self.weigh);
    }

    fn remove_oldest(&mut self) {
        self.weight -= (self.weigh)(&self.entries.pop_lru().expect("something has weight"));
    }
}

impl Cache {
    pub(crate) fn new(applied: u64, limits: &Limits) -> Cache {
        Cache {
            applied,
            rows: Part::new(limits.cache_weight, row_weight),
            blobs: Part::new(limits.blob_cache_weight, |(_, blob)| blob.data_bytes() + ITEM_WEIGHT),
        }
    }

    pub(crate) fn share_of_rows(&self) -> u64 {
        self.rows.share
    }

    pub(crate) fn share_of_blobs(&self) -> u64 {
        self.blobs.share
    }

    pub(crate) fn get(&mut self, applied: u64, key: &Bytes) -> Option<Option<Bytes>> {
        self.rows.entries.get(key).filter(|_| applied == self.applied).cloned()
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
        self.rows.set(row);
        self.evict();
    }

    pub(super) fn blob(&mut self, id: BlobId) -> Option<StoredKv> {
        self.blobs.entries.get(&id).cloned()
    }

    /// Returns the cached copy, so that requests which have read the same blob share its memory.
    pub(super) fn add_blob(&mut self, id: BlobId, blob: StoredKv) -> StoredKv {
        if let Some(cached) = self.blob(id) {
            return cached;
        }
        self.blobs.set((id, blob.clone()));
        self.evict();
        blob
    }

    /// Takes the blobs of a record that leaves the memory, in place of those that it has replaced.
    pub(super) fn inherit_blobs(&mut self, record: &Record) {
        for id in record.events.iter().filter_map(|event| event.freed_blob()) {
            self.blobs.remove(&id);
        }
        for (id, blob) in &record.blobs.0 {
            self.add_blob(*id, blob.clone());
        }
    }

    fn evict(&mut self) {
        while self.rows.weight + self.blobs.weight > self.rows.share + self.blobs.share {
            match self.rows.weight > self.rows.share {
                true => self.rows.remove_oldest(),
                false => self.blobs.remove_oldest(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::keys::Position;

    #[test]
    fn each_kind_uses_the_free_memory_of_the_other_and_keeps_its_own_share() {
        // A row of one byte weighs as much as a blob of one byte.
        let entry = 1 + ITEM_WEIGHT;
        let limits =
            Limits { cache_weight: 2 * entry, blob_cache_weight: 3 * entry, ..Limits::default() };
        let id = |number| BlobId::new(Position::default(), number, b"v");
        let blob = StoredKv { value: "v".into(), ..StoredKv::default() };
        let add_rows = |cache: &mut Cache| (0..9).for_each(|key| cache.add(0, &[key], None));
        let add_blobs = |cache: &mut Cache| {
            (0..9).for_each(|number| drop(cache.add_blob(id(number), blob.clone())));
        };
        let counts = |cache: &Cache| (cache.rows.entries.len(), cache.blobs.entries.len());

        let cache = &mut Cache::new(0, &limits);
        add_rows(cache);
        assert_eq!(counts(cache), (5, 0));
        add_blobs(cache);
        assert_eq!(counts(cache), (2, 3));

        let cache = &mut Cache::new(0, &limits);
        add_blobs(cache);
        assert_eq!(counts(cache), (0, 5));
        add_rows(cache);
        assert_eq!(counts(cache), (2, 3));
    }
}
