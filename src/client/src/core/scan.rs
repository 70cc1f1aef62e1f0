//! Scans a range of raw keys page by page, forwards or in reverse.
//!
//! Each page is a linearizable read; the scan as a whole is not a snapshot. A page ends at the
//! region boundary. A store may return fewer pairs than fit the limit (at least one), or refuse a
//! response that would be too large. So only an empty page means that the region has no more keys,
//! and a refused page is retried with a lower limit.

use bytes::Bytes;
use proto::keys::successor;

use super::cache::RegionCache;
use super::request::{Page, Pair};
use super::route_key::{LookupRange, RouteKey};

/// Limit of the first page; later ones adapt to the size of the pairs.
pub(crate) const PAGE_PAIRS_FIRST: u32 = 256;

/// Highest limit of a page.
const PAGE_PAIRS_MAX: u32 = 4_096;

/// Target size of a page.
const PAGE_BYTES_TARGET: usize = 512 << 10;

/// Beyond this size, a scan asks the stores not to cache what it reads.
const CACHED_BYTES_MAX: usize = 1 << 20;

/// The size of the pairs that a scan has returned.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScannedBytes(usize);

impl ScannedBytes {
    /// The start of a scan that continues the work of earlier ones.
    pub(crate) const BULK: ScannedBytes = ScannedBytes(CACHED_BYTES_MAX);

    pub(crate) fn add(&mut self, pairs: &[Pair]) {
        let bytes = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.0 = self.0.saturating_add(bytes);
    }

    pub(crate) fn is_bulk(self) -> bool {
        self.0 >= CACHED_BYTES_MAX
    }
}

/// The position and options of a scan.
#[derive(Clone, Debug)]
pub struct Scan {
    start: Bytes,
    end: Bytes,
    remaining: Option<u64>,
    reverse: bool,
    keys_only: bool,
    page_pairs: u32,
    pub(crate) scanned: ScannedBytes,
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
            scanned: ScannedBytes::default(),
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
        let region_start = &route.region.start_key;
        let region_end = &route.region.end_key;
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
        self.scanned.add(pairs);
        let count = pairs.len() as u64;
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
        self.page_pairs = next_page_limit(self.page_pairs, pairs);
    }

    /// Halves the page limit because the response to `page` would be too large. False if the limit
    /// was 1 already.
    pub fn shrink(&mut self, page: &Page) -> bool {
        self.page_pairs = (page.limit / 2).max(1);
        page.limit > 1
    }
}

/// The limit of the page after one with this `limit` and these `pairs`: as many pairs of their
/// average size as fit the target size, but at most twice as many as before.
pub(crate) fn next_page_limit(limit: u32, pairs: &[Pair]) -> u32 {
    let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
    let Some(average) = bytes.checked_div(pairs.len()) else { return limit };
    let fitting = u32::try_from(PAGE_BYTES_TARGET / average.max(1)).unwrap_or(u32::MAX);
    fitting.clamp(1, PAGE_PAIRS_MAX).min(limit.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;
    use crate::test_driver::regions;

    fn cache_of(boundaries: &[u8]) -> RegionCache {
        regions(BTreeSet::from_iter(boundaries).into_iter().map(|byte| vec![*byte].into()))
    }

    /// What a store does if the response would be too large.
    #[derive(Clone, Copy)]
    enum TooLarge {
        /// Returns fewer pairs, but at least one.
        Truncate,
        /// Refuses the request.
        Refuse,
    }

    /// The response of a store: at most `limit` pairs and `bytes_max` bytes.
    fn answer(
        data: &BTreeMap<Bytes, Bytes>,
        page: &Page,
        bytes_max: usize,
        too_large: TooLarge,
    ) -> Option<Vec<Pair>> {
        let inside = |key: &Bytes| *key >= page.start && (page.end.is_empty() || *key < page.end);
        let mut pairs: Vec<Pair> = data
            .iter()
            .filter(|(key, _)| inside(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if page.reverse {
            pairs.reverse();
        }
        pairs.truncate(page.limit as usize);
        let mut bytes = 0;
        let fitting = pairs.iter().take_while(|(key, value)| {
            bytes += key.len() + value.len();
            bytes <= bytes_max
        });
        let fitting = fitting.count();
        match too_large {
            TooLarge::Refuse if fitting < pairs.len() => return None,
            TooLarge::Refuse => {}
            TooLarge::Truncate => pairs.truncate(fitting.max(1)),
        }
        Some(pairs)
    }

    fn run(
        scan: &mut Scan,
        cache: &mut RegionCache,
        data: &BTreeMap<Bytes, Bytes>,
        (bytes_max, too_large): (usize, TooLarge),
    ) -> Vec<Pair> {
        let mut all = Vec::new();
        for _ in 0..10_000 {
            let page = match scan.next(cache) {
                Next::Finished => return all,
                Next::Missing(which) => panic!("every region is known, yet {which:?} is missing"),
                Next::Page(page) => page,
            };
            let Some(pairs) = answer(data, &page, bytes_max, too_large) else {
                assert!(scan.shrink(&page), "one pair fits");
                continue;
            };
            scan.on_page(&page, &pairs);
            all.extend(pairs);
        }
        panic!("the scan does not end");
    }

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(prop_oneof![0u8..4, 250u8..], 0..3).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn a_scan_returns_the_same_pairs_as_the_map(
            boundaries in proptest::collection::vec(prop_oneof![1u8..4, 250u8..], 0..5),
            keys in proptest::collection::btree_set(key(), 0..40),
            start in key(),
            end in key(),
            limit in proptest::option::of(0u64..50),
            page_pairs in 1u32..6,
            reverse: bool,
            bytes_max in 1usize..20,
        ) {
            let data: BTreeMap<Bytes, Bytes> =
                keys.into_iter().filter(|key| !key.is_empty()).map(|key| (key.clone(), key)).collect();
            let mut scan = Scan::new(start.clone(), end.clone(), limit).reverse(reverse);
            scan.page_pairs = page_pairs;
            let limits = (bytes_max, TooLarge::Truncate);
            let seen = run(&mut scan, &mut cache_of(&boundaries), &data, limits);
            let whole = Page { start, end, limit: u32::MAX, reverse, keys_only: false };
            let mut expected = answer(&data, &whole, usize::MAX, TooLarge::Refuse).unwrap();
            expected.truncate(limit.unwrap_or(u64::MAX) as usize);
            prop_assert_eq!(seen, expected);
        }
    }

    #[test]
    fn pages_that_are_too_large_shrink() {
        let value = Bytes::from(vec![7; 300 << 10]);
        let data: BTreeMap<Bytes, Bytes> =
            (0..40u8).map(|n| (Bytes::copy_from_slice(&[n + 1]), value.clone())).collect();
        for reverse in [false, true] {
            let mut scan = Scan::new(Bytes::new(), Bytes::new(), None).reverse(reverse);
            let limits = (1 << 20, TooLarge::Refuse);
            let seen = run(&mut scan, &mut cache_of(&[20]), &data, limits);
            assert_eq!(seen.len(), data.len());
            assert!(scan.page_pairs <= 3, "pages shrink to what the values allow");
        }
    }
}
