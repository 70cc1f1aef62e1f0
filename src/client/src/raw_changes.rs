//! One page of the raw keys that have changed since a cursor, for continuous backups.

use std::sync::Arc;

use bytes::Bytes;
use proto::flotillapb::RawCf;
use proto::kvrpcpb::{RawChangesPage, RawChangesQuery};

use crate::client::Client;
use crate::core::batch::PartOutput;
use crate::core::raw_extension::RawExtension;
use crate::core::route_key::successor;
use crate::core::scan::{Next, Scan};
use crate::core::{Page, Pair, Reply, Request, Settings};
use crate::driver::{Driver, Transport};
use crate::entries::Entry;
use crate::error::Result;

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
    /// unbounded. `docs/reference/watch-protocol.md` tells how to go on. The answer of a store that
    /// is too old for the query has all keys, and an empty cursor.
    pub async fn raw_changes(
        &self,
        cf: RawCf,
        start: Bytes,
        end: Bytes,
        limit: u32,
        query: RawChangesQuery,
    ) -> Result<RawChanges> {
        self.driver.raw_changes(cf, (start, end), limit, query, &self.settings).await
    }
}

impl<T: Transport> Driver<T> {
    /// See [`Client::raw_changes`].
    pub async fn raw_changes(
        &self,
        cf: RawCf,
        (start, end): (Bytes, Bytes),
        limit: u32,
        query: RawChangesQuery,
        settings: &Settings,
    ) -> Result<RawChanges> {
        let deadline = self.deadline(settings);
        let scan = Scan::new(start, end.clone(), None);
        // An earlier store ignores `cursor_only`, but returns no key for the limit 0.
        let limit = if query.cursor_only { 0 } else { limit.max(1) };
        let mut extension = RawExtension::for_changes(cf, query);
        loop {
            let part = match self.with_core(|core| scan.next(&mut core.regions)) {
                Next::Page(page) => Page { limit, ..page },
                Next::Missing(missing) => {
                    self.look_up_for_scan(&missing, settings, deadline).await?;
                    continue;
                }
                Next::Finished => return Ok(RawChanges { end, ..RawChanges::default() }),
            };
            let request = Arc::new(Request::Scan(part.clone()));
            let pairs = match self.run_extended(request, settings, deadline, &mut extension).await?
            {
                PartOutput::Reply(Reply::Pairs(pairs)) => pairs,
                PartOutput::Reply(other) => return Err(other.unexpected()),
                PartOutput::Regroup => continue,
            };
            let page = match extension.changes {
                Some(page) => *page,
                None => page_of_plain_scan(&pairs, &part.end),
            };
            let entries = self.with_expiries(cf, pairs, extension.expiries, settings).await?;
            return Ok(RawChanges { entries, page, end: part.end });
        }
    }
}

/// A plain scan may stop below its limit, so the range continues after any pair but its last key.
fn page_of_plain_scan(pairs: &[Pair], end: &Bytes) -> RawChangesPage {
    let next_key = pairs.last().map(|(key, _)| successor(key));
    let next_key = next_key.filter(|key| key != end).unwrap_or_default();
    RawChangesPage { next_key, ..RawChangesPage::default() }
}
