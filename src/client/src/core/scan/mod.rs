//! Scans a range of raw keys page by page, forwards or in reverse.
//!
//! Each page is a linearizable read; the scan as a whole is not a snapshot. A page ends at the
//! region boundary. A store may return fewer pairs than fit the limit (at least one), or refuse a
//! response that would be too large. So only an empty page means that the region has no more keys,
//! and a refused page is retried with a lower limit.

use bytes::Bytes;

use super::cache::RegionCache;
use super::request::{Page, Pair};
use super::route_key::{LookupRange, RouteKey, successor};

/// Limit of the first page; later ones adapt to the size of the pairs.
const PAGE_PAIRS_FIRST: u32 = 256;

/// Highest limit of a page.
const PAGE_PAIRS_MAX: u32 = 4_096;

/// Target size of a page.
const PAGE_BYTES_TARGET: usize = 512 << 10;

/// The position and options of a scan.
#[derive(Clone, Debug)]
pub struct Scan {
    start: Bytes,
    end: Bytes,
    remaining: Option<u64>,
    reverse: bool,
    keys_only: bool,
    page_pairs: u32,
    finished: bool,
}

/// The next step of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Read this page, then call `on_page`.
    Page(Page),
    /// Look up these regions, then call `next` again.
    Missing(Missing),
    /// The range or the limit is used up.
    Finished,
}

/// Regions that a scan needs and that are not cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    /// Forward scan: the regions of this range, as many as the scheduler returns at once.
    Ahead(LookupRange),
    /// Reverse scan: the region just below this key. The scheduler can only return one.
    Below(Bytes),
}

impl Scan {
    /// A scan of [start, end) with at most `limit` pairs; an empty `end` is +inf.
    pub fn new(start: Bytes, end: Bytes, limit: Option<u64>) -> Self {
        let finished = limit == Some(0) || (!end.is_empty() && start >= end);
        Scan {
            start,
            end,
            remaining: limit,
            reverse: false,
            keys_only: false,
            page_pairs: PAGE_PAIRS_FIRST,
            finished,
        }
    }

    /// Returns keys in descending order.
    pub fn reverse(mut self, reverse: bool) -> Self {
        self.reverse = reverse;
        self
    }

    /// Returns keys with empty values.
    pub fn keys_only(mut self, keys_only: bool) -> Self {
        self.keys_only = keys_only;
        self
    }

    /// The next step.
    pub fn next(&self, regions: &mut RegionCache) -> Next {
        if self.finished {
            return Next::Finished;
        }
        let route_key = match self.reverse {
            false => RouteKey::At(self.start.clone()),
            true => RouteKey::Before(self.end.clone()),
        };
        let Some(route) = route_key.locate(regions) else {
            return Next::Missing(match route_key {
                RouteKey::At(from) => Missing::Ahead(LookupRange { from, to: self.end.clone() }),
                RouteKey::Before(end) => Missing::Below(end),
            });
        };
        let (region_start, region_end) = (&route.region.start_key, &route.region.end_key);
        let beyond = !region_end.is_empty() && (self.end.is_empty() || *region_end < self.end);
        let remaining = u32::try_from(self.remaining.unwrap_or(u64::MAX)).unwrap_or(u32::MAX);
        Next::Page(Page {
            start: self.start.clone().max(region_start.clone()),
            end: if beyond { region_end.clone() } else { self.end.clone() },
            limit: self.page_pairs.min(remaining),
            reverse: self.reverse,
            keys_only: self.keys_only,
        })
    }

    /// Advances the scan past a page.
    pub fn on_page(&mut self, page: &Page, pairs: &[Pair]) {
        let count = pairs.len() as u64;
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.saturating_sub(count);
        }
        match pairs.last() {
            Some((last, _)) if self.reverse => self.end = last.clone(),
            Some((last, _)) => self.start = successor(last),
            None if self.reverse => {
                // The page covered everything down to the start of the region or of the range.
                self.finished = page.start == self.start;
                self.end = page.start.clone();
            }
            None => {
                self.finished = page.end == self.end;
                self.start = page.end.clone();
            }
        }
        let out_of_range = !self.end.is_empty() && self.start >= self.end;
        // A reverse scan that has reached the empty key is complete.
        let at_bottom = self.reverse && self.end.is_empty() && !pairs.is_empty();
        self.finished |= self.remaining == Some(0) || out_of_range || at_bottom;
        if let Some(average) = bytes.checked_div(pairs.len()) {
            let fitting = u32::try_from(PAGE_BYTES_TARGET / average.max(1)).unwrap_or(u32::MAX);
            let growth = self.page_pairs.saturating_mul(2);
            self.page_pairs = fitting.clamp(1, PAGE_PAIRS_MAX).min(growth);
        }
    }
}

impl Scan {
    /// Halves the page limit because the response to `page` would be too large. False if the limit
    /// was 1 already.
    pub fn shrink(&mut self, page: &Page) -> bool {
        self.page_pairs = (page.limit / 2).max(1);
        page.limit > 1
    }
}

/// The range [prefix, end) of all keys with this prefix; an empty end is +inf.
pub fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    let end = match prefix.iter().rposition(|byte| *byte != 0xff) {
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        }
        None => Bytes::new(),
    };
    (prefix, end)
}

#[cfg(test)]
mod tests;
