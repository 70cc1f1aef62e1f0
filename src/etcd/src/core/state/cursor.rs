//! Reads a range of the rows of a view: those of its base, under those that are in memory.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use client::Pair;
use parking_lot::Mutex;

use super::cache::{Cache, Rows};
use super::record::row_weight;
use super::view::View;
use crate::core::error::Result;
use crate::core::store::{Row, Scanner};

/// The stored rows that a cursor has read, as long as the cache may take them.
struct Collected {
    cache: Arc<Mutex<Cache>>,
    applied: u64,
    bounds: (Bytes, Bytes),
    rows: Vec<Row>,
    weight_left: u64,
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

    /// Scans a range that is likely to be read again.
    pub(crate) fn scan_cached(&self, bounds: (Bytes, Bytes), first_page_pairs: u64) -> Cursor {
        let mut cursor = self.scan(bounds.clone(), first_page_pairs);
        let applied = self.base.applied.sequence;
        let mut cache = self.cache.lock();
        if let Some(rows) = cache.range(applied, &bounds) {
            cursor.stored.skip_rest();
            cursor.layers.push(rows);
            cursor.seek(Bound::Included(&bounds.0));
        } else {
            let weight_left = cache.range_weight_max();
            let cache = Arc::clone(&self.cache);
            let rows = Vec::new();
            cursor.collected = Some(Collected { cache, applied, bounds, rows, weight_left });
        }
        cursor
    }
}

impl Cursor {
    /// From now on the values may be empty.
    pub(crate) fn omit_values(&mut self) {
        self.collected = None;
        self.stored.omit_values();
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
        self.collect_for_cache(pair.as_ref());
        Ok(pair)
    }

    /// Collects a stored pair, or at the end of the range gives all of them to the cache. A range
    /// that turns out too heavy for the cache is no longer collected.
    fn collect_for_cache(&mut self, pair: Option<&Pair>) {
        let Some(mut collected) = self.collected.take() else { return };
        let Some((key, value)) = pair else {
            collected.cache.lock().add_range(collected.applied, collected.bounds, &collected.rows);
            return;
        };
        let row = (key.clone(), Some(value.clone()));
        let weight = row_weight(&row);
        if weight <= collected.weight_left {
            collected.weight_left -= weight;
            collected.rows.push(row);
            self.collected = Some(collected);
        }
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
