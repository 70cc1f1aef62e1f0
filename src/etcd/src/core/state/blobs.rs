//! Finds the large values that keys and events name: in the records in memory, else in a cache,
//! else in the snapshot of a view. `stored` explains blobs.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};

use super::record::Record;
use super::stored::{BlobId, Blobs, StoredKv};
use super::view::View;
use crate::core::error::Result;
use crate::core::store::Transaction;

/// One request reads this size of blobs, or a single larger one.
pub(crate) const REQUEST_BYTES: usize = 1 << 20;
/// This many requests of one caller are under way at a time.
const REQUESTS_MAX: usize = 4;

/// Reads blobs with one request. Those that are missing or unreadable are left out.
pub(crate) async fn read_blobs(txn: &dyn Transaction, ids: Vec<BlobId>) -> Result<Blobs> {
    let keys = ids.iter().flat_map(|id| id.keys()).collect();
    let bytes = ids.iter().map(|id| id.value_bytes()).sum();
    let mut parts = Record::default();
    for (key, value) in txn.get_large(keys, bytes).await? {
        // The caller finds out which key lacks its value.
        let _ = parts.add_part(&key, &value);
    }
    Ok(parts.blobs)
}

/// Divides blobs into the groups that one request reads.
pub(crate) fn into_requests(ids: impl IntoIterator<Item = BlobId>) -> Vec<Vec<BlobId>> {
    let mut requests: Vec<Vec<BlobId>> = Vec::new();
    let mut bytes = 0;
    for id in ids {
        bytes += id.value_bytes();
        match requests.last_mut() {
            Some(last) if bytes <= REQUEST_BYTES => last.push(id),
            _ => {
                requests.push(vec![id]);
                bytes = id.value_bytes();
            }
        }
    }
    requests
}

impl View {
    /// Returns a blob, unless that needs a request.
    pub(crate) fn known_blob(&self, id: BlobId) -> Option<StoredKv> {
        if let Some(drafted) = self.drafted_blobs.get(&id) {
            return Some(drafted.clone());
        }
        match self.record_at(id.position()) {
            Some(record) => record.blobs.0.get(&id).cloned(),
            None => self.cache.lock().blob(id),
        }
    }

    /// Returns those of the blobs that exist.
    pub(crate) async fn blobs(&self, ids: Vec<BlobId>) -> Result<Blobs> {
        let mut found = Blobs::default();
        let mut unknown = BTreeSet::new();
        for id in ids {
            if let Some(blob) = self.known_blob(id) {
                found.0.insert(id, blob);
            } else {
                unknown.insert(id);
            }
        }
        if !unknown.is_empty() {
            Box::pin(self.fetch_blobs(unknown, &mut found)).await?;
        }
        Ok(found)
    }

    async fn fetch_blobs(&self, ids: BTreeSet<BlobId>, found: &mut Blobs) -> Result {
        let txn = &*self.base.txn;
        let requests = stream::iter(into_requests(ids)).map(|ids| read_blobs(txn, ids));
        let mut responses = requests.buffer_unordered(REQUESTS_MAX);
        while let Some(blobs) = responses.try_next().await? {
            let mut cache = self.cache.lock();
            for (id, blob) in blobs.0 {
                found.0.insert(id, cache.add_blob(id, blob));
            }
        }
        Ok(())
    }

    /// Replaces the ids of blobs by their values.
    pub(crate) async fn load_values(&self, kvs: &mut [StoredKv]) -> Result {
        let ids = kvs.iter().filter_map(|kv| kv.blob).collect();
        let blobs = self.blobs(ids).await?;
        kvs.iter_mut().try_for_each(|kv| blobs.load(kv))
    }
}
