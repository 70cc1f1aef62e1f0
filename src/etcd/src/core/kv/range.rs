//! Reads a range of keys, at the newest revision or at an older one.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::api::{Header, KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::core::error::{Error, Result, require};
use crate::core::keys::{self, RequestedKeys};
use crate::core::state::cache::Cache;
use crate::core::state::count::RangeCount;
use crate::core::state::cursor::Cursor;
use crate::core::state::record::{Head, value_row};
use crate::core::state::stored::{StoredEvent, StoredKv};
use crate::core::state::view::{View, key_value};
use crate::core::store::PAGE_PAIRS_FIRST;

/// A sorted result with a limit is cut to that limit whenever it has doubled, and grown by this.
const SURPLUS_BYTES: usize = 256 << 10;
/// A list without a limit begins with a page of about this size.
const LIST_PAGE_BYTES: u64 = 1 << 20;

/// Reads the keys of a range in their order.
pub(crate) enum KeyCursor {
    One(Option<StoredKv>),
    Many(Box<Cursor>),
}

impl KeyCursor {
    pub(crate) async fn all(view: &View, range: &RequestedKeys) -> Result<KeyCursor> {
        KeyCursor::new(view, range, PAGE_PAIRS_FIRST).await
    }

    async fn new(view: &View, range: &RequestedKeys, expected: u64) -> Result<KeyCursor> {
        if view.head.is_deleting {
            let deletion = Box::pin(view.last_deletion()).await?;
            require(deletion.is_none_or(|own| !own.keys().overlaps(range)), Error::Deleting)?;
        }
        Ok(match range.is_one_key() {
            true => KeyCursor::One(view.key_value(&range.start).await?),
            false => KeyCursor::Many(Box::new(view.scan_cached(range.rows(), expected))),
        })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<StoredKv>> {
        match self {
            KeyCursor::One(found) => Ok(found.take()),
            KeyCursor::Many(rows) => {
                let found = rows.next().await?;
                found.map(|(row, value)| key_value(keys::key_of_value(&row), value)).transpose()
            }
        }
    }

    async fn count_rest(&mut self) -> Result<i64> {
        let rows = match self {
            KeyCursor::One(found) => return Ok(found.take().is_some().into()),
            KeyCursor::Many(rows) => rows,
        };
        rows.omit_values();
        let mut count = 0;
        while rows.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

/// The view of a range at an older revision: each key has what the first later event replaced.
/// `unlogged` are the events of the view that are in no record yet.
async fn undo(view: &View, unlogged: &[StoredEvent], request: &RangeRequest) -> Result<View> {
    let range = request.keys();
    let mut rewind = Rewind::new(view, request);
    let mut history = view.history(request.revision + 1).await?;
    while let Some(record) = history.next().await? {
        for event in record.events_in(&range) {
            rewind.undo(event)?;
        }
    }
    for event in unlogged.iter().filter(|event| range.contains(event.key())) {
        rewind.undo(event)?;
    }
    Ok(rewind.view)
}

/// A view on its way back to the revision of a request.
struct Rewind<'a> {
    view: View,
    request: &'a RangeRequest,
    /// The keys that are back at that revision.
    restored: BTreeSet<Vec<u8>>,
    /// Only the first of them keep their values in memory: as many as the request can read.
    held: BTreeMap<Vec<u8>, HeldValue>,
    /// The size of all held values.
    held_bytes: usize,
}

struct HeldValue {
    bytes: usize,
    /// The revisions, version and lease of the key, which stay when its value is dropped.
    metadata: StoredKv,
}

impl<'a> Rewind<'a> {
    fn new(view: &View, request: &'a RangeRequest) -> Rewind<'a> {
        let mut view = view.clone();
        view.add_layer();
        Rewind { view, request, restored: BTreeSet::new(), held: BTreeMap::new(), held_bytes: 0 }
    }

    /// Restores what an event has replaced. The events must come in the order of the log.
    fn undo(&mut self, event: &StoredEvent) -> Result {
        if event.revision() <= self.request.revision {
            return Ok(());
        }
        let is_first_of_key = self.restored.insert(event.key().to_vec());
        if !is_first_of_key {
            return Ok(());
        }
        self.view.set(value_row(event.key(), event.prev_kv.as_ref()));
        if let Some(previous) = &event.prev_kv {
            self.hold_value(previous)?;
        }
        if self.held.len() > self.request.values_max() {
            self.drop_last_value();
        }
        self.view.meter.check_size(self.held_bytes)
    }

    fn hold_value(&mut self, kv: &StoredKv) -> Result {
        let bytes = kv.value.len();
        let metadata = StoredKv { key: Bytes::new(), value: Bytes::new(), ..*kv };
        self.held.insert(kv.key.to_vec(), HeldValue { bytes, metadata });
        self.held_bytes += bytes;
        self.view.meter.keep(bytes)
    }

    fn drop_last_value(&mut self) {
        let (key, last) = self.held.pop_last().expect("it is not empty");
        self.view.set(value_row(&key, Some(&last.metadata)));
        self.held_bytes -= last.bytes;
        self.view.meter.discard(last.bytes);
    }
}

impl RangeRequest {
    pub(crate) fn keys(&self) -> RequestedKeys {
        RequestedKeys::new(&self.key, &self.range_end)
    }

    /// etcd counts a target without an order among these requests, and sorts only what it has read.
    pub(crate) fn is_unsorted(&self) -> bool {
        let sort = (self.sort_order(), self.sort_target());
        matches!(sort, (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key))
    }

    /// Whether the limit applies in the order of the keys.
    pub(crate) fn reads_in_order(&self) -> bool {
        let has_revision_filter = self.min_mod_revision != 0
            || self.max_mod_revision != 0
            || self.min_create_revision != 0
            || self.max_create_revision != 0;
        self.is_unsorted() && !has_revision_filter
    }

    /// The most keys that the result may have; `usize::MAX` if the request sets no limit.
    fn limit(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// The number of keys, from the first one on, whose values may matter.
    fn values_max(&self) -> usize {
        if self.count_only || self.ignores_values() {
            0
        } else if self.reads_in_order() {
            self.limit().saturating_add(1)
        } else {
            usize::MAX
        }
    }

    /// Whether the response may count keys of the newest revision that the request does not read.
    fn counts_newest_keys(&self) -> bool {
        let stops_early = self.count_only || (self.limit > 0 && self.reads_in_order());
        stops_early && self.revision <= 0 && !self.range_end.is_empty()
    }

    /// Whether the request neither returns values nor sorts by them.
    fn ignores_values(&self) -> bool {
        self.keys_only && self.sort_target() != SortTarget::Value
    }

    /// The number of pairs that the first page of the scan asks for.
    fn first_page_pairs(&self, head: &Head) -> u64 {
        if self.count_only || !self.reads_in_order() {
            return PAGE_PAIRS_FIRST;
        }
        if self.limit() < usize::MAX {
            // One key beyond the limit shows whether there are more.
            return self.limit() as u64 + 1;
        }
        let mean_pair_bytes = head.bytes / head.keys.max(1);
        let fitting = LIST_PAGE_BYTES / mean_pair_bytes.max(1);
        fitting.min(head.keys.saturating_mul(2)).max(PAGE_PAIRS_FIRST)
    }

    fn admits(&self, kv: &StoredKv) -> bool {
        let is_within = |found, min, max| found >= min && (max == 0 || found <= max);
        is_within(kv.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && is_within(kv.create_revision, self.min_create_revision, self.max_create_revision)
    }

    fn order(&self, a: &StoredKv, b: &StoredKv) -> Ordering {
        let ascending = match self.sort_target() {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if self.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
    }
}

/// Each page of a list tells how many keys follow it. A page leaves that number in the cache for
/// the next one, so that only the first has to count them.
struct Paging {
    cache: Arc<Mutex<Cache>>,
    revision: i64,
    /// The first and the last key that were read.
    keys: Option<(Bytes, Bytes)>,
}

impl Paging {
    /// The number of keys from the first one of this page on, if the page before has left it.
    fn known_count(&self, range_end: &Bytes) -> Option<i64> {
        let (first, _) = self.keys.as_ref()?;
        let rows = RequestedKeys::new(first, range_end).rows();
        self.cache.lock().counts.get(&(self.revision, rows)).copied()
    }

    /// A page reads one key beyond its limit, with which the next page begins.
    fn leave_count(&self, range_end: &Bytes, unread: i64) {
        let Some((_, last)) = &self.keys else { return };
        let rows = RequestedKeys::new(last, range_end).rows();
        self.cache.lock().counts.put((self.revision, rows), 1 + unread);
    }
}

/// A running range request.
pub struct RangeReader {
    request: RangeRequest,
    revision: i64,
    cursor: KeyCursor,
    /// The keys that were read so far.
    count: usize,
    paging: Option<Paging>,
    total: Option<RangeCount>,
    view: View,
}

impl RangeReader {
    pub(crate) async fn open(
        view: &View,
        unlogged: &[StoredEvent],
        request: &RangeRequest,
    ) -> Result<RangeReader> {
        let head = &view.head;
        let range = request.keys();
        let expected = request.first_page_pairs(head);
        let cursor = match request.revision {
            revision if revision > head.revision => return Err(Error::FutureRevision),
            revision if revision <= 0 || revision == head.revision => {
                KeyCursor::new(view, &range, expected).await?
            }
            revision if revision < head.compacted => return Err(Error::Compacted),
            _ => {
                let old = Box::pin(undo(view, unlogged, request)).await?;
                KeyCursor::new(&old, &range, expected).await?
            }
        };
        let is_page = request.limit > 0 && !range.is_one_key();
        // The revisions of a draft may never be committed, so their counts must not be cached.
        let paging = (is_page && !view.is_of_draft()).then(|| {
            let revision = if request.revision > 0 { request.revision } else { head.revision };
            Paging { cache: Arc::clone(&view.cache), revision, keys: None }
        });
        let total = if request.counts_newest_keys() { RangeCount::of(view, range) } else { None };
        let request = request.clone();
        let revision = head.revision;
        Ok(RangeReader { request, revision, cursor, count: 0, paging, total, view: view.clone() })
    }

    /// Returns the next key, unless `keys_max` were read.
    async fn next(&mut self, keys_max: usize) -> Result<Option<StoredKv>> {
        if self.request.count_only || self.count >= keys_max {
            return Ok(None);
        }
        let Some(mut kv) = self.cursor.next().await? else { return Ok(None) };
        self.count += 1;
        if let Some(Paging { keys, .. }) = &mut self.paging {
            match keys {
                Some((_, last)) => *last = kv.key.clone(),
                None => *keys = Some((kv.key.clone(), kv.key.clone())),
            }
        }
        // etcd answers such a request from its index, which has neither values nor leases.
        if self.request.ignores_values() {
            let key = kv.key.to_vec().into();
            kv = StoredKv { key, value: Bytes::new(), lease: 0, blob: None, ..kv };
        }
        Ok(Some(kv))
    }

    async fn count_all(&mut self) -> Result<i64> {
        let read = self.count as i64;
        let range_end = &self.request.range_end;
        let carried = self.total.as_ref().and_then(|total| total.carried);
        let count = match carried.or_else(|| self.paging.as_ref()?.known_count(range_end)) {
            Some(count) => count,
            None => read + self.cursor.count_rest().await?,
        };
        let unread = count - read;
        if unread > 0 {
            if let Some(paging) = &self.paging {
                paging.leave_count(range_end, unread);
            }
            if let Some(total) = &self.total {
                total.remember(count);
            }
        }
        Ok(count)
    }

    async fn sort(&self, kvs: &mut [StoredKv]) -> Result {
        if self.request.sort_target() == SortTarget::Value {
            self.view.load_values(kvs).await?;
        }
        kvs.sort_by(|a, b| self.request.order(a, b));
        Ok(())
    }

    /// Blobs are read last, and so only for the keys that have passed the filters and the limit.
    async fn for_client(&self, kvs: Vec<StoredKv>) -> Result<Vec<KeyValue>> {
        let mut kvs = self.view.with_values(kvs).await?;
        if self.request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Ok(kvs)
    }

    async fn response(&mut self, kvs: Vec<StoredKv>, more: bool) -> Result<RangeResponse> {
        let kvs = self.for_client(kvs).await?;
        let count = self.count_all().await?;
        Ok(RangeResponse { header: Header::at(self.revision), kvs, more, count })
    }

    /// Returns the whole result.
    pub(crate) async fn collect(mut self) -> Result<RangeResponse> {
        let limit = self.request.limit();
        let keys_max = if self.request.reads_in_order() { limit } else { usize::MAX };
        let mut kvs = Vec::new();
        let mut admitted = 0;
        let mut bytes = 0;
        let mut kept_bytes = 0;
        while let Some(kv) = self.next(keys_max.saturating_add(1)).await? {
            if !self.request.admits(&kv) {
                continue;
            }
            admitted += 1;
            bytes += kv.loaded_len();
            self.view.meter.keep(kv.result_bytes())?;
            kvs.push(kv);
            let cut_bytes = self.view.meter.result_bytes_max.min(2 * kept_bytes + SURPLUS_BYTES);
            if kvs.len() > limit && bytes > cut_bytes {
                self.sort(&mut kvs).await?;
                self.view.meter.discard(kvs.drain(limit..).map(|kv| kv.result_bytes()).sum());
                bytes = kvs.iter().map(StoredKv::loaded_len).sum();
                kept_bytes = bytes;
            }
            self.view.meter.check_size(bytes)?;
        }
        self.sort(&mut kvs).await?;
        kvs.truncate(limit);
        self.response(kvs, admitted > limit).await
    }

    /// Returns about `bytes` of a result in the order of the keys. The last chunk has a header.
    /// As in etcd, a target without an order sorts each chunk by itself.
    pub async fn next_chunk(&mut self, bytes: usize) -> Result<RangeResponse> {
        self.view.forget_history();
        let mut kvs = Vec::new();
        let mut size = 0;
        while size < bytes {
            let Some(kv) = self.next(self.request.limit()).await? else {
                self.sort(&mut kvs).await?;
                let last = self.response(kvs, false).await?;
                let more = !self.request.count_only && last.count > self.count as i64;
                return Ok(RangeResponse { more, ..last });
            };
            size += kv.loaded_len();
            kvs.push(kv);
        }
        self.sort(&mut kvs).await?;
        let kvs = self.for_client(kvs).await?;
        Ok(RangeResponse { kvs, ..RangeResponse::default() })
    }
}
