//! The blobs that were recently used. They never change, so one cache serves all bases.

use lru::LruCache;

use super::record::{ITEM_WEIGHT, Record};
use super::stored::{BlobId, StoredKv};

pub(crate) struct BlobCache {
    blobs: LruCache<BlobId, StoredKv>,
    weight: u64,
    pub(crate) weight_max: u64,
}

fn weight(blob: &StoredKv) -> u64 {
    blob.data_bytes() + ITEM_WEIGHT
}

impl BlobCache {
    pub(super) fn new(weight_max: u64) -> BlobCache {
        BlobCache { blobs: LruCache::unbounded(), weight: 0, weight_max }
    }

    /// Takes the blobs of a record that leaves the memory, in place of those that it has replaced.
    pub(super) fn inherit(&mut self, record: &Record) {
        for id in record.events.iter().filter_map(|event| event.freed_blob()) {
            if let Some(freed) = self.blobs.pop(&id) {
                self.weight -= weight(&freed);
            }
        }
        for (id, blob) in &record.blobs.0 {
            self.add(*id, blob.clone());
        }
    }

    pub(super) fn get(&mut self, id: BlobId) -> Option<StoredKv> {
        self.blobs.get(&id).cloned()
    }

    /// Returns the cached copy, so that requests which have read the same blob share its memory.
    pub(super) fn add(&mut self, id: BlobId, blob: StoredKv) -> StoredKv {
        if let Some(cached) = self.get(id) {
            return cached;
        }
        self.weight += weight(&blob);
        self.blobs.put(id, blob.clone());
        while self.weight > self.weight_max {
            let (_, oldest) = self.blobs.pop_lru().expect("something has weight");
            self.weight -= weight(&oldest);
        }
        blob
    }
}
