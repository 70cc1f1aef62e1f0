//! Finds the large values that keys and events name: in the records in memory, else in a cache,
//! else in the snapshot of a view. `stored` explains blobs.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use client::{Pair, ScanOptions};
use futures::{StreamExt, TryStreamExt, stream};

use super::record::Record;
use super::stored::{BlobId, Blobs, StoredKv};
use super::view::View;
use crate::core::error::Result;
use crate::core::keys::successor;
use crate::core::store::Transaction;

/// One request reads this size of blobs, or a single larger one.
pub(crate) const REQUEST_BYTES: usize = 1 << 20;
/// This many requests of one caller are under way at a time.
const REQUESTS_MAX: usize = 4;
/// Until the log is trimmed, the record of a single put has two more rows beside its blob.
const SCANNED_ROWS_PER_BLOB: u64 = 3;
/// This many groups share the loss of a wasteful scan.
const UNSCANNED_GROUPS: u32 = 32;

/// Reads blobs with one request. Those that are missing or unreadable are left out.
pub(crate) async fn read_blobs(txn: &dyn Transaction, ids: Vec<BlobId>) -> Result<Blobs> {
    let keys = ids.iter().flat_map(|id| id.keys()).collect();
    let bytes = ids.iter().map(|id| id.value_bytes()).sum();
    Ok(blobs_of(txn.get_large(keys, bytes).await?))
}

/// Reads many blobs once, group by group, in the order of the log.
///
/// If they are neighbours there, a scan lets the store read its files in order, without a seek for
/// each. But until the log is trimmed, the blobs of replaced versions may lie between them. So
/// after a scan that has returned too much else, the next groups are read by their keys.
#[derive(Default)]
pub(crate) struct BlobSweep {
    unscanned_groups: AtomicU32,
}

impl BlobSweep {
    /// Those that are missing or unreadable are left out.
    pub(crate) async fn read(&self, txn: &dyn Transaction, mut ids: Vec<BlobId>) -> Result<Blobs> {
        let countdown = self.unscanned_groups.try_update(Relaxed, Relaxed, |n| n.checked_sub(1));
        let mut found = match countdown {
            Ok(_) => Blobs::default(),
            Err(_) => self.scan(txn, &ids).await?,
        };
        ids.retain(|id| !found.0.contains_key(id));
        if !ids.is_empty() {
            found.0.append(&mut read_blobs(txn, ids).await?.0);
        }
        Ok(found)
    }

    /// Returns those of the blobs that one page reaches.
    async fn scan(&self, txn: &dyn Transaction, ids: &[BlobId]) -> Result<Blobs> {
        let keys = BTreeSet::from_iter(ids.iter().flat_map(|id| id.keys()));
        let Some((first, last)) = keys.first().zip(keys.last()) else {
            return Ok(Blobs::default());
        };
        let range = ScanOptions::range(first.clone(), successor(last));
        let limit = Some(SCANNED_ROWS_PER_BLOB * keys.len() as u64);
        let mut page = txn.scan_in_bulk(ScanOptions { limit, ..range }).await?;
        let scanned_bytes = page.bytes();
        page.pairs.retain(|(key, _)| keys.contains(key));
        let wasted_bytes = scanned_bytes - page.bytes();
        if wasted_bytes > page.bytes() / 2 {
            self.unscanned_groups.store(UNSCANNED_GROUPS, Relaxed);
        }
        Ok(blobs_of(page.pairs))
    }
}

fn blobs_of(pairs: Vec<Pair>) -> Blobs {
    let mut parts = Record::default();
    for (key, value) in pairs {
        // The caller finds out which key lacks its value.
        let _ = parts.add_part(&key, &value);
    }
    parts.blobs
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
