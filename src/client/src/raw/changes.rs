//! One page of the raw keys that have changed since a cursor, for continuous backups.
//!
//! Raw data have no versions, so every replica notes in memory which keys it has changed. A page
//! stands for the keys from its start to `next_key`. To update a copy of one region:
//!
//! 1. Ask for the column family `default`. Keep the `cursor` of this first page for the next time,
//!    for all families.
//! 2. With `has_only_changes`, remove `deleted_ranges` and `deleted_keys` from the copy. Without
//!    it, remove all keys that the page stands for. Then add the entries.
//! 3. Go on at `next_key`, with the same `since`.
//! 4. Do the same for `lock` and `write`, unless the first page has their bits in
//!    `unchanged_families`.
//!
//! A page may repeat keys that have not changed. A cursor usually survives a split or a change of
//! leader. After a merge, a recovery, a restart of the store or a Raft snapshot, it may get all
//! keys. Begin again without a cursor after data directories were put back from a copy, because the
//! answer may then be wrong.

use bytes::Bytes;
use proto::flotillapb::RawCf;
use proto::kvrpcpb::{RawChangesPage, RawChangesQuery};

use super::entries::{Entry, with_expiries};
use crate::client::Client;
use crate::core::raw_extension::RawExtension;
use crate::core::{Page, Reply, Request};
use crate::error::{Error, Result};
use crate::region::fan_out::Part;

/// The answer of one region to [`Client::raw_changes`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RawChanges {
    /// The keys that exist, in order.
    pub entries: Vec<Entry>,
    /// The new cursor, the deletions, and where the range continues within the region.
    pub page: RawChangesPage,
    /// The end of the region or of the range, whichever is first. An empty end is unbounded.
    pub end: Bytes,
}

impl RawChanges {
    /// Puts an answer together, for code that stands in for a cluster.
    pub fn new(entries: Vec<Entry>, page: RawChangesPage, end: Bytes) -> RawChanges {
        RawChanges { entries, page, end }
    }
}

impl Client {
    /// Asks the first region of `[start, end)` for at most `limit` changed keys; an empty `end` is
    /// unbounded. The header of `raw/changes.rs` tells how to go on.
    pub async fn raw_changes(
        &self,
        cf: RawCf,
        start: Bytes,
        end: Bytes,
        limit: u32,
        query: RawChangesQuery,
    ) -> Result<RawChanges> {
        if !end.is_empty() && start >= end {
            return Ok(RawChanges { end, ..RawChanges::default() });
        }
        let limit = if query.cursor_only { 0 } else { limit.max(1) };
        let page = Request::Scan(Page { start, end, limit, reverse: false, keys_only: false });
        let Part { request, reply, extension, .. } =
            self.first_part(page, Some(RawExtension::for_changes(cf, query))).await;
        let (sent, pairs) = match (request, reply?) {
            (Request::Scan(sent), Reply::Pairs(pairs)) => (sent, pairs),
            (_, other) => return Err(other.unexpected()),
        };
        let Some(RawExtension { changes: Some(page), expiries, .. }) = extension else {
            return Err(Error::Malformed("a page of raw changes has no cursor".to_owned()));
        };
        Ok(RawChanges { entries: with_expiries(pairs, expiries)?, page: *page, end: sent.end })
    }
}
