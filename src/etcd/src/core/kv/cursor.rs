//! Lists and counts the keys of a range: from the index as far as it can tell them, and otherwise
//! from the rows.

use bytes::Bytes;

use super::rewind::{OldRevision, Rewound};
use crate::core::error::{Error, Result, require};
use crate::core::keys::{RequestedKeys, successor};
use crate::core::state::cursor::Cursor;
use crate::core::state::index::IndexedRow;
use crate::core::state::listed::Listed;
use crate::core::state::view::View;
use crate::core::store::PAGE_PAIRS_FIRST;

/// The index is locked for at most this many rows at a time.
const PAGE_ROWS_MAX: u64 = 1024;

/// Reads the rows of a range in their order. Each call needs the view with which it was opened. A
/// draft may change the rows that were returned meanwhile.
pub(crate) struct KeyCursor {
    /// The rows that were found, and not yet returned.
    page: std::vec::IntoIter<Listed>,
    /// The part of the range after those; empty while `scan` reads it.
    start: Bytes,
    end: Bytes,
    /// The number of rows that the caller is likely to read.
    expected: u64,
    /// It reads the rest of the range from the first row on that the index cannot tell.
    scan: Option<Box<Cursor>>,
    old: Option<Box<OldRevision>>,
}

impl KeyCursor {
    /// Reads the newest keys.
    pub(crate) async fn all(view: &View, range: &RequestedKeys) -> Result<KeyCursor> {
        KeyCursor::open(view, range, PAGE_PAIRS_FIRST, None).await
    }

    /// Reads the rows that attach keys to leases.
    pub(crate) fn of_attachments(rows: (Bytes, Bytes)) -> KeyCursor {
        KeyCursor::of_rows(rows, PAGE_PAIRS_FIRST, None)
    }

    /// With an `old` revision, the view must not be that of a draft.
    pub(super) async fn open(
        view: &View,
        range: &RequestedKeys,
        expected: u64,
        old: Option<Box<OldRevision>>,
    ) -> Result<KeyCursor> {
        if view.head.is_deleting {
            let deletion = Box::pin(view.last_deletion()).await?;
            require(deletion.is_none_or(|own| !own.keys().overlaps(range)), Error::Deleting)?;
        }
        if !range.is_one_key() {
            return Ok(KeyCursor::of_rows(range.rows(), expected, old));
        }
        let found = match old {
            Some(old) => Box::pin(find_old(view, range.row(), old)).await?,
            None => find(view, range.row()).await?,
        };
        let page = Vec::from_iter(found).into_iter();
        Ok(KeyCursor { page, ..KeyCursor::of_rows(Default::default(), expected, None) })
    }

    fn of_rows(
        (start, end): (Bytes, Bytes),
        expected: u64,
        old: Option<Box<OldRevision>>,
    ) -> KeyCursor {
        KeyCursor { page: Default::default(), start, end, expected, scan: None, old }
    }

    pub(crate) async fn next(&mut self, view: &View) -> Result<Option<Listed>> {
        loop {
            if let Some(found) = self.page.next() {
                return Ok(Some(found));
            }
            if let Some(scan) = &mut self.scan {
                return scan.next().await?.map(Listed::of_row).transpose();
            }
            if self.start >= self.end {
                return Ok(None);
            }
            if !self.turn_page(view)? {
                Box::pin(self.begin_scan(view)).await?;
            }
        }
    }

    /// Returns the next keys, up to about `bytes_max` by the measure `size`.
    pub(crate) async fn next_group(
        &mut self,
        view: &View,
        size: fn(&Listed) -> usize,
        bytes_max: usize,
    ) -> Result<Vec<Listed>> {
        let mut group = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(listed) = self.next(view).await?
        {
            bytes += size(&listed);
            group.push(listed);
        }
        Ok(group)
    }

    /// Takes the next rows from the draft or the index. Returns whether one of them could tell.
    fn turn_page(&mut self, view: &View) -> Result<bool> {
        let drafted = view.first_drafted(&self.start, &self.end);
        if let Some((row, value)) = drafted.filter(|(row, _)| **row == self.start) {
            let found = value.clone().map(|value| Listed::of_row((row.clone(), value)));
            self.page = Vec::from_iter(found.transpose()?).into_iter();
            self.start = successor(row);
            return Ok(true);
        }
        let until = drafted.map_or(&self.end, |(row, _)| row);
        let revision = self.old.as_ref().map_or(view.logged_head().revision, |old| old.revision);
        let rows_max = self.expected.clamp(1, PAGE_ROWS_MAX) as usize;
        let (rows, rest) = view.index.read().list((&self.start, until), revision, rows_max);
        self.page = Vec::from_iter(rows.into_iter().map(Listed::from)).into_iter();
        Ok(std::mem::replace(&mut self.start, rest) != self.start)
    }

    async fn begin_scan(&mut self, view: &View) -> Result {
        let rows = match &mut self.old {
            Some(old) => &old.rewind(view).await?.view,
            None => view,
        };
        let rest = (std::mem::replace(&mut self.start, self.end.clone()), self.end.clone());
        self.scan = Some(Box::new(rows.scan_into_index(rest, self.expected)));
        Ok(())
    }

    /// Counts all keys of the range with which the cursor was opened, and ends the cursor. It has
    /// returned `returned` of them.
    pub(super) async fn count(
        &mut self,
        view: &View,
        range: &RequestedKeys,
        returned: usize,
    ) -> Result<i64> {
        let mut is_all_found = self.start >= self.end;
        if let Some(mut scan) = self.scan.take() {
            is_all_found = scan.is_at_end();
            scan.stop();
        }
        if is_all_found {
            return Ok((returned + self.page.len()) as i64);
        }
        Box::pin(self.count_anew(view, range)).await
    }

    async fn count_anew(&mut self, view: &View, range: &RequestedKeys) -> Result<i64> {
        let (start, end) = range.rows();
        let Some(old) = &mut self.old else { return count_rows(view, start, end).await };
        let indexed = view.index.read().count((&start, &end), old.revision);
        if indexed.unknown.is_none() {
            return Ok(indexed.rows.cast_signed());
        }
        let Rewound { added_keys, .. } = *old.rewind(view).await?;
        Ok(count_rows(view, start, end).await? - added_keys)
    }
}

/// The newest version of one row.
async fn find(view: &View, row: Bytes) -> Result<Option<Listed>> {
    let value = match view.in_memory(&row) {
        Some(value) => value,
        None => match find_indexed(view, &row, view.logged_head().revision) {
            Some(found) => return Ok(found),
            None => view.get(row.clone()).await?,
        },
    };
    value.map(|value| Listed::of_row((row, value))).transpose()
}

/// Returns `None` if the index cannot tell.
fn find_indexed(view: &View, row: &Bytes, revision: i64) -> Option<Option<Listed>> {
    let found = view.index.read().version(row, revision)?;
    let row = row.clone();
    Some(found.map(|(version, replaced_at)| IndexedRow { row, version, replaced_at }.into()))
}

/// The version of one row at an old revision.
async fn find_old(view: &View, row: Bytes, mut old: Box<OldRevision>) -> Result<Option<Listed>> {
    if let Some(found) = find_indexed(view, &row, old.revision) {
        return Ok(found);
    }
    match find(view, row.clone()).await? {
        Some(newest) if newest.version.mod_revision <= old.revision => Ok(Some(newest)),
        _ => {
            let value = old.rewind(view).await?.view.get(row.clone()).await?;
            value.map(|value| Listed::of_row((row, value))).transpose()
        }
    }
}

/// Counts the newest rows of a range.
async fn count_rows(view: &View, mut start: Bytes, end: Bytes) -> Result<i64> {
    let revision = view.logged_head().revision;
    let mut count = 0;
    while start < end {
        let drafted = view.first_drafted(&start, &end);
        if let Some((row, value)) = drafted.filter(|(row, _)| **row == start) {
            count += u64::from(value.is_some());
            start = successor(row);
            continue;
        }
        let until = drafted.map_or(&end, |(row, _)| row);
        let indexed = view.index.read().count((&start, until), revision);
        count += indexed.rows;
        let Some((unknown, _)) = indexed.unknown else {
            start = until.clone();
            continue;
        };
        // The scan also passes the changes of a draft, so it need not stop at them.
        let whole = view.index.read().count((&unknown, &end), revision);
        start = match whole.unknown {
            Some((from, until)) if from == unknown => until,
            _ => until.clone(),
        };
        let mut scan = view.scan_into_index((unknown, start.clone()), PAGE_PAIRS_FIRST);
        scan.omit_values();
        while scan.next().await?.is_some() {
            count += 1;
        }
    }
    Ok(count.cast_signed())
}
