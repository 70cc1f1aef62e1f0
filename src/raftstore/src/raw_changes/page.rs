//! Answers a query with one page: of changes if the notes have them all, or else of all keys.

use std::ops::Range;

use bytes::Bytes;
use engine::{Cf, KeyRange, Result, Snapshot};
use proto::kvrpcpb::{self, RawChangesPage, RawChangesQuery};
use proto::limits::SCAN_LIMIT_MAX;
use proto::metapb;
use raft::LogIndex;

use super::changes::Changes;
use super::followed::{intersection, user_range};
use super::notes::{ChangeNotes, Cursor};
use super::values::ValueReader;
use crate::keys::{RawCf, raw_bounds, raw_user_key};
use crate::raw_value::{self, RawValue, UnixMs};
use crate::summary::Summary;

/// The most bytes of keys and values in a page. A larger value is returned only for a limit of one
/// key, so that a reader with many requests in flight can bound its memory.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;
/// A page takes no further deleted range once those that it has need this much memory.
const RANGES_BYTES_MAX: usize = 64 << 10;

/// A query for the changes of `[start, end)` in one column family.
#[derive(Clone, Debug)]
pub struct PageRequest {
    pub cf: RawCf,
    pub start: Bytes,
    /// An empty end is unbounded.
    pub end: Bytes,
    /// The most keys in the page, deleted and expired ones included. 0 counts as 1.
    pub limit: u32,
    pub query: RawChangesQuery,
}

/// Reads the first page of the request's keys within `region`, and passes its pairs to `on_pair` in
/// key order. A value that has expired by `now` counts as deleted. The snapshot must have been
/// taken under a lease or a read permit.
pub fn read_page(
    notes: &ChangeNotes,
    snapshot: &dyn Snapshot,
    region: &metapb::Region,
    request: &PageRequest,
    now: UnixMs,
    on_pair: OnPair<'_>,
) -> Result<RawChangesPage> {
    let start = (&request.start).max(&region.start_key);
    let ends = [&request.end[..], &region.end_key[..]];
    let end = ends.into_iter().filter(|end| !end.is_empty()).min().unwrap_or_default();
    let user_keys = user_range(start, end);
    if user_keys.is_empty() {
        return Ok(RawChangesPage::default());
    }
    notes.follow_query(&user_keys);
    // A standalone store has no log.
    let stored = Summary::read(snapshot, region.id.into())?;
    let present =
        stored.map(|(state, _)| Cursor { region: region.id.into(), index: state.applied_index });
    let cursor = present.map(Cursor::encode).unwrap_or_default();
    let page = RawChangesPage { cursor, ..RawChangesPage::default() };
    if request.query.cursor_only {
        return Ok(page);
    }
    let engine_keys = |cf| {
        let (lower, upper) = raw_bounds(cf, start, end);
        lower..upper
    };
    let range = engine_keys(request.cf);
    let keys_max = request.limit.clamp(1, SCAN_LIMIT_MAX);
    let mut builder = PageBuilder { page, range, keys_max, keys: 0, bytes: 0, now, on_pair };
    let changes_between = |(since, present): (Cursor, Cursor)| {
        let (_, summary) = stored?;
        match is_unchanged(&summary, since, present) {
            true => Some(Changes::default()),
            false => notes.between(since, present, &user_keys),
        }
    };
    match Cursor::decode(&request.query.since).zip(present).and_then(changes_between) {
        Some(changes) => {
            builder.add_changes(snapshot, &changes)?;
            for cf in RawCf::ALL.into_iter().filter(|cf| changes.is_unchanged(&engine_keys(*cf))) {
                builder.page.unchanged_families |= 1 << cf.tag();
            }
        }
        None => builder.add_all(snapshot)?,
    }
    Ok(builder.page)
}

/// Whether the summary shows that no raw key has changed between two cursors. That needs no note.
fn is_unchanged(summary: &Summary, since: Cursor, present: Cursor) -> bool {
    let has_never_had_raw_data = summary.last_raw_change == LogIndex(0);
    let unchanged_indexes = summary.last_raw_change..=present.index;
    has_never_had_raw_data
        || (since.region == present.region && unchanged_indexes.contains(&since.index))
}

fn user_key(engine_key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(raw_user_key(engine_key))
}

type OnPair<'a> = &'a mut dyn FnMut(&[u8], RawValue<&[u8]>);

struct PageBuilder<'a> {
    page: RawChangesPage,
    /// The engine keys that the page stands for. The end is lowered when the page is full.
    range: Range<Bytes>,
    keys_max: u32,
    keys: u32,
    bytes: usize,
    now: UnixMs,
    on_pair: OnPair<'a>,
}

impl PageBuilder<'_> {
    fn add_all(&mut self, snapshot: &dyn Snapshot) -> Result<()> {
        let Range { start, end } = self.range.clone();
        let mut iter = snapshot.iter(Cf::Raw, KeyRange::new(start, end));
        iter.seek_to_first()?;
        while iter.valid() && self.add_key(iter.key(), Some(iter.value()))? {
            iter.next()?;
        }
        Ok(())
    }

    fn add_changes(&mut self, snapshot: &dyn Snapshot, changes: &Changes) -> Result<()> {
        self.page.has_only_changes = true;
        let deleted = changes.deleted_ranges(&self.range);
        let mut ranges_bytes = 0;
        for range in deleted.iter() {
            if ranges_bytes >= RANGES_BYTES_MAX {
                self.end_before(&range.start);
                break;
            }
            ranges_bytes += size_of_val(range) + range.start.len() + range.end.len();
        }
        let mut values = ValueReader::new(snapshot, self.range.end.clone());
        for key in changes.keys(&self.range) {
            if !self.add_key(key, values.get(key)?)? {
                break;
            }
        }
        // Beyond the page, a deleted range may have keys that were written again.
        for range in deleted.iter().map_while(|range| intersection(range, &self.range)) {
            let start_key = user_key(&range.start);
            let end_key = user_key(&range.end);
            self.page.deleted_ranges.push(kvrpcpb::KeyRange { start_key, end_key });
        }
        Ok(())
    }

    /// Adds the state of a key. If it does not fit, ends the page before it and returns false.
    fn add_key(&mut self, engine_key: &[u8], stored: Option<&[u8]>) -> Result<bool> {
        let key = raw_user_key(engine_key);
        let decoded = stored.map(raw_value::decode_slice).transpose()?;
        let alive = decoded.and_then(|found| found.alive(self.now));
        self.keys += 1;
        self.bytes += key.len() + alive.as_ref().map_or(0, |found| found.value.len());
        // No page can end before the empty key, because an empty `next_key` means the end.
        let may_be_large = self.keys_max == 1 || key.is_empty();
        if self.keys > self.keys_max || (self.bytes > PAGE_BYTES_MAX && !may_be_large) {
            self.end_before(engine_key);
            return Ok(false);
        }
        match alive {
            Some(value) => (self.on_pair)(key, value),
            None if self.page.has_only_changes => self.page.deleted_keys.push(user_key(engine_key)),
            None => {}
        }
        Ok(true)
    }

    fn end_before(&mut self, engine_key: &[u8]) {
        self.range.end = Bytes::copy_from_slice(engine_key);
        self.page.next_key = user_key(engine_key);
    }
}
