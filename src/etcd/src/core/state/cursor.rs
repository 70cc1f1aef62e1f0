//! Reads a range of the rows of a view: those of its base, under those that are in memory.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use client::Pair;
use parking_lot::RwLock;

use super::index::learn::ScannedRow;
use super::index::version::Version;
use super::index::{HELD_KEY_BYTES, Index};
use super::record::Head;
use super::view::{Rows, View};
use crate::core::error::Result;
use crate::core::store::{Row, Scanner};

/// A long scan gives its rows to the index in parts of at most this many.
const COLLECTED_ROWS_MAX: usize = 2048;

/// The rows of the base that a cursor has passed, and not yet given to the index.
struct Collected {
    index: Arc<RwLock<Index>>,
    base: Head,
    start: Bytes,
    rows: Vec<ScannedRow>,
    /// The size of the keys in `rows`.
    key_bytes: usize,
    has_values: bool,
}

impl Collected {
    fn add(&mut self, (row, value): &Pair) {
        if self.rows.len() == COLLECTED_ROWS_MAX || self.key_bytes >= HELD_KEY_BYTES {
            self.hand_over(row.clone());
        }
        // A segment with a damaged row is only counted. Its readers scan it, and get the error.
        let version = self.has_values.then(|| Version::of_row(row, value).ok()).flatten();
        self.key_bytes += row.len();
        // The copy does not keep the page in memory.
        self.rows.push((Bytes::copy_from_slice(row), version));
    }

    /// Gives the index all rows before `end`.
    fn hand_over(&mut self, end: Bytes) {
        let start = std::mem::replace(&mut self.start, end.clone());
        self.index.write().learn(&self.base, (start, end), &self.rows);
        self.rows.clear();
        self.key_bytes = 0;
    }
}

pub(crate) struct Cursor {
    stored: Scanner,
    collected: Option<Collected>,
    /// The first one is the newest.
    layers: Vec<Rows>,
    end: Bytes,
    /// The next row of the layers.
    changed: Option<Row>,
}

impl View {
    pub(crate) fn scan(&self, (start, end): (Bytes, Bytes), first_page_pairs: u64) -> Cursor {
        let stored = Scanner::new(&self.base.txn, (start.clone(), end.clone()), first_page_pairs);
        let layers = self.layers_from_newest().cloned().collect();
        let mut cursor = Cursor { stored, collected: None, layers, end, changed: None };
        cursor.seek(Bound::Included(&start));
        cursor
    }

    /// Scans a range that the index lacks, and adds to the index what the cursor passes.
    pub(crate) fn scan_into_index(&self, bounds: (Bytes, Bytes), first_page_pairs: u64) -> Cursor {
        let collected = Collected {
            index: Arc::clone(&self.index),
            base: self.base.applied,
            start: bounds.0.clone(),
            rows: Vec::new(),
            key_bytes: 0,
            has_values: true,
        };
        Cursor { collected: Some(collected), ..self.scan(bounds, first_page_pairs) }
    }
}

impl Cursor {
    /// From now on the values may be empty.
    pub(crate) fn omit_values(&mut self) {
        if let Some(collected) = &mut self.collected {
            collected.has_values = false;
        }
        self.stored.omit_values();
    }

    /// Whether all rows were returned, as far as that is known without a request.
    pub(crate) fn is_at_end(&self) -> bool {
        self.changed.is_none() && self.stored.is_at_end()
    }

    /// Ends the scan early. The index gets the rows before the last one, with which the next page
    /// of a list begins.
    pub(crate) fn stop(&mut self) {
        let Some(mut collected) = self.collected.take() else { return };
        if self.stored.is_at_end() {
            collected.hand_over(self.end.clone());
        } else if let Some((last, _)) = collected.rows.pop() {
            collected.hand_over(last);
        }
    }

    /// Finds the next row of the layers. If several have its key, the newest layer counts.
    fn seek(&mut self, from: Bound<&Bytes>) {
        let layers = self.layers.iter();
        let firsts =
            layers.filter_map(|own| own.range::<Bytes, _>((from, Bound::Unbounded)).next());
        let first = firsts.min_by_key(|(key, _)| *key).filter(|(key, _)| **key < self.end);
        self.changed = first.map(|(key, value)| (key.clone(), value.clone()));
    }

    async fn next_stored(&mut self) -> Result<Option<Pair>> {
        let pair = self.stored.next().await?;
        match (&pair, &mut self.collected) {
            (Some(pair), Some(collected)) => collected.add(pair),
            _ => self.stop(),
        }
        Ok(pair)
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Pair>> {
        loop {
            let stored = self.stored.peek().await?.map(|(key, _)| key);
            let is_first = |(key, _): &mut Row| stored.is_none_or(|stored| *key <= *stored);
            let Some((key, value)) = self.changed.take_if(is_first) else {
                return self.next_stored().await;
            };
            // A changed row hides the stored one, and a deleted row is skipped.
            if stored == Some(&key) {
                self.next_stored().await?;
            }
            self.seek(Bound::Excluded(&key));
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
    }
}
