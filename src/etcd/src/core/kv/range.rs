//! Reads a range of keys, at the newest revision or at an older one.

use std::cmp::Ordering;

use super::cursor::KeyCursor;
use super::rewind::{OldRevision, rewind_draft};
use crate::api::{Header, KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::core::error::{Error, Result};
use crate::core::keys::RequestedKeys;
use crate::core::state::index::version::Version;
use crate::core::state::listed::Listed;
use crate::core::state::record::Head;
use crate::core::state::stored::StoredEvent;
use crate::core::state::view::View;
use crate::core::store::PAGE_PAIRS_FIRST;

/// A sorted result with a limit is cut to that limit whenever it has doubled, and grown by this.
const SURPLUS_BYTES: usize = 256 << 10;
/// A list without a limit begins with a page of about this size.
const LIST_PAGE_BYTES: u64 = 1 << 20;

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

    fn admits(&self, version: &Version) -> bool {
        let is_within = |found, min, max| found >= min && (max == 0 || found <= max);
        is_within(version.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && is_within(
                version.create_revision,
                self.min_create_revision,
                self.max_create_revision,
            )
    }

    fn order(&self, a: &Listed, b: &Listed) -> Ordering {
        let ascending = match self.sort_target() {
            SortTarget::Key => a.row.cmp(&b.row),
            SortTarget::Version => a.version.number.cmp(&b.version.number),
            SortTarget::Create => a.version.create_revision.cmp(&b.version.create_revision),
            SortTarget::Mod => a.version.mod_revision.cmp(&b.version.mod_revision),
            SortTarget::Value => a.value().cmp(b.value()),
        };
        if self.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
    }
}

/// A running range request.
pub struct RangeReader {
    request: RangeRequest,
    /// The revision for the header of the response.
    newest_revision: i64,
    /// The revision at which the keys are read.
    revision: i64,
    cursor: KeyCursor,
    /// The number of keys that were read so far.
    count: usize,
    view: View,
}

impl RangeReader {
    /// `unlogged` are the events of the view that are in no record yet.
    pub(crate) async fn open(
        view: &View,
        unlogged: &[StoredEvent],
        request: &RangeRequest,
    ) -> Result<RangeReader> {
        let head = &view.head;
        let range = request.keys();
        let revision = if request.revision > 0 { request.revision } else { head.revision };
        let (view, old) = match revision {
            _ if revision > head.revision => return Err(Error::FutureRevision),
            _ if revision == head.revision => (view.clone(), None),
            _ if revision < head.compacted => return Err(Error::Compacted),
            _ if revision >= view.logged_head().revision => {
                (rewind_draft(view, unlogged, revision), None)
            }
            _ => {
                let old = OldRevision::new(revision, range.clone(), request.values_max());
                (view.without_draft(), Some(old))
            }
        };
        let cursor = KeyCursor::open(&view, &range, request.first_page_pairs(head), old).await?;
        let request = request.clone();
        Ok(RangeReader {
            request,
            newest_revision: head.revision,
            revision,
            cursor,
            count: 0,
            view,
        })
    }

    /// Returns the next key, unless `keys_max` were read.
    async fn next(&mut self, keys_max: usize) -> Result<Option<Listed>> {
        if self.request.count_only || self.count >= keys_max {
            return Ok(None);
        }
        let Some(mut listed) = self.cursor.next(&self.view).await? else { return Ok(None) };
        self.count += 1;
        // etcd answers such a request from its index, which has neither values nor leases.
        if self.request.ignores_values() {
            listed.drop_value();
        }
        Ok(Some(listed))
    }

    async fn sort(&self, keys: &mut [Listed]) -> Result {
        if self.request.sort_target() == SortTarget::Value {
            self.view.load_listed(keys, self.revision).await?;
        }
        keys.sort_by(|a, b| self.request.order(a, b));
        Ok(())
    }

    /// Values are read last, and so only for the keys that have passed the filters and the limit.
    async fn for_client(&self, mut keys: Vec<Listed>) -> Result<Vec<KeyValue>> {
        if !self.request.keys_only {
            self.view.load_listed(&mut keys, self.revision).await?;
        }
        let mut kvs: Vec<KeyValue> = keys.into_iter().map(Listed::into_key_value).collect();
        if self.request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Ok(kvs)
    }

    async fn response(&mut self, keys: Vec<Listed>, more: bool) -> Result<RangeResponse> {
        let kvs = self.for_client(keys).await?;
        let count = self.cursor.count(&self.view, &self.request.keys(), self.count).await?;
        Ok(RangeResponse { header: Header::at(self.newest_revision), kvs, more, count })
    }

    /// Returns the whole result.
    pub(crate) async fn collect(mut self) -> Result<RangeResponse> {
        let limit = self.request.limit();
        let keys_max = if self.request.reads_in_order() { limit } else { usize::MAX };
        let mut keys = Vec::new();
        let mut admitted = 0;
        let mut bytes = 0;
        let mut kept_bytes = 0;
        while let Some(listed) = self.next(keys_max.saturating_add(1)).await? {
            if !self.request.admits(&listed.version) {
                continue;
            }
            admitted += 1;
            bytes += listed.loaded_len();
            self.view.meter.keep(listed.result_bytes())?;
            keys.push(listed);
            let cut_bytes = self.view.meter.result_bytes_max.min(2 * kept_bytes + SURPLUS_BYTES);
            if keys.len() > limit && bytes > cut_bytes {
                self.sort(&mut keys).await?;
                self.view.meter.discard(keys.drain(limit..).map(|own| own.result_bytes()).sum());
                bytes = keys.iter().map(Listed::loaded_len).sum();
                kept_bytes = bytes;
            }
            self.view.meter.check_size(bytes)?;
        }
        self.sort(&mut keys).await?;
        keys.truncate(limit);
        self.response(keys, admitted > limit).await
    }

    /// Returns about `bytes` of a result in the order of the keys. The last chunk has a header.
    /// As in etcd, a target without an order sorts each chunk by itself.
    pub async fn next_chunk(&mut self, bytes: usize) -> Result<RangeResponse> {
        self.view.forget_history();
        let mut keys = Vec::new();
        let mut size = 0;
        while size < bytes {
            let Some(listed) = self.next(self.request.limit()).await? else {
                self.sort(&mut keys).await?;
                let last = self.response(keys, false).await?;
                let more = !self.request.count_only && last.count > self.count as i64;
                return Ok(RangeResponse { more, ..last });
            };
            size += listed.loaded_len();
            keys.push(listed);
        }
        self.sort(&mut keys).await?;
        let kvs = self.for_client(keys).await?;
        Ok(RangeResponse { kvs, ..RangeResponse::default() })
    }
}
