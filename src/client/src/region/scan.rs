//! Scans a range page by page, forwards or in reverse, from any [`PageSource`].
//!
//! A page ends at the boundary of its region. A store may return fewer pairs than the limit allows,
//! but at least one if there is any. So only an empty page, or one that the store marks as
//! complete, means that the region has no more keys.

use proto::keys::successor;

use crate::core::{Page, Pair};
use crate::error::Result;
use crate::key_range::KeyRange;
use crate::scan_options::ScanOptions;

/// Limit of the first page; later ones adapt to the size of the pairs.
const PAGE_PAIRS_FIRST: u32 = 256;
/// Highest limit of a page.
const PAGE_PAIRS_MAX: u32 = 4_096;
/// Target size of a page.
const PAGE_BYTES_TARGET: usize = 512 << 10;
/// Beyond this size, a scan asks the stores not to cache what it reads.
const CACHED_BYTES_MAX: usize = 1 << 20;

/// Raw keys, a snapshot or a transaction.
pub(crate) trait PageSource {
    /// Reads the first pairs of a page, within one region. Stores do not cache a bulk read.
    fn read(&self, page: Page, is_bulk: bool) -> impl Future<Output = Result<ScannedPage>> + Send;
}

/// All pairs of a part of a range.
#[derive(Debug)]
pub(crate) struct ScannedPage {
    pub(crate) covered: KeyRange,
    /// They are in the order of the scan.
    pub(crate) pairs: Vec<Pair>,
    /// The version or the expiry of each pair, if the source asks for them.
    pub(crate) stamps: Vec<u64>,
}

impl ScannedPage {
    /// The answer to a page that was clipped to `sent`. It covers all of that if it is empty or
    /// complete, and else ends with its last pair.
    pub(crate) fn new(sent: KeyRange, reverse: bool, pairs: Vec<Pair>, is_complete: bool) -> Self {
        let covered = match pairs.last().filter(|_| !is_complete) {
            None => sent,
            Some((last, _)) if reverse => KeyRange { start: last.clone(), ..sent },
            Some((last, _)) => KeyRange { end: successor(last), ..sent },
        };
        ScannedPage { covered, pairs, stamps: Vec::new() }
    }
}

/// A running scan. The time budget of the client applies to each page, not to the whole scan.
#[derive(Debug)]
pub(crate) struct Scanner<S> {
    source: S,
    /// The range and the number of pairs that are left.
    pub(crate) rest: ScanOptions,
    /// Whether the first or the last key of all is reached, which `rest` cannot tell.
    is_at_edge: bool,
    page_pairs: u32,
    scanned_bytes: usize,
}

impl<S: PageSource> Scanner<S> {
    pub(crate) fn new(source: S, rest: ScanOptions) -> Scanner<S> {
        Scanner { source, rest, is_at_edge: false, page_pairs: PAGE_PAIRS_FIRST, scanned_bytes: 0 }
    }

    /// Sets the limit of the next page.
    pub(crate) fn expect_pairs(&mut self, pairs: u32) {
        self.page_pairs = pairs.max(1);
    }

    /// Makes this a bulk read from its next page on.
    pub(crate) fn read_in_bulk(&mut self) {
        self.scanned_bytes = CACHED_BYTES_MAX;
    }

    /// Reads the next page that has pairs; `None` at the end.
    pub(crate) async fn next_page(&mut self) -> Result<Option<ScannedPage>> {
        while let Some(wanted) = self.wanted_page() {
            let mut page = self.source.read(wanted, self.scanned_bytes >= CACHED_BYTES_MAX).await?;
            self.move_past(&mut page);
            if !page.pairs.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    fn wanted_page(&self) -> Option<Page> {
        let ScanOptions { start, end, limit, reverse, keys_only } = self.rest.clone();
        if self.is_at_edge || limit == Some(0) || (!end.is_empty() && start >= end) {
            return None;
        }
        let left = limit.and_then(|left| u32::try_from(left).ok()).unwrap_or(u32::MAX);
        Some(Page { start, end, limit: self.page_pairs.min(left), reverse, keys_only })
    }

    fn move_past(&mut self, page: &mut ScannedPage) {
        let (position, next) = match self.rest.reverse {
            false => (&mut self.rest.start, &page.covered.end),
            true => (&mut self.rest.end, &page.covered.start),
        };
        position.clone_from(next);
        self.is_at_edge = next.is_empty();
        // A transaction adds its own writes, so its page may exceed the limit.
        if let Some(left) = &mut self.rest.limit {
            page.pairs.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= page.pairs.len() as u64;
        }
        let bytes: usize = page.pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.scanned_bytes = self.scanned_bytes.saturating_add(bytes);
        // The next page has as many such pairs as fit the target, but at most twice its limit.
        if let Some(average) = bytes.checked_div(page.pairs.len()) {
            let fitting = u32::try_from(PAGE_BYTES_TARGET / average.max(1)).unwrap_or(u32::MAX);
            self.page_pairs =
                fitting.clamp(1, PAGE_PAIRS_MAX).min(self.page_pairs.saturating_mul(2));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use bytes::Bytes;
    use futures::FutureExt;
    use proptest::prelude::*;

    use super::*;
    use crate::core::Request;
    use crate::core::split::split;
    use crate::test_script::regions;

    /// Regions whose stores return at most `bytes_max` at once, but at least one pair.
    struct Stores {
        boundaries: BTreeSet<u8>,
        data: BTreeMap<Bytes, Bytes>,
        bytes_max: usize,
        tells_of_the_end: bool,
    }

    impl Stores {
        fn all_pairs(&self, Page { start, end, reverse, .. }: &Page) -> Vec<Pair> {
            let inside = |(key, _): &Pair| key >= start && (end.is_empty() || key < end);
            let pairs = self.data.clone().into_iter().filter(inside);
            if *reverse { pairs.rev().collect() } else { pairs.collect() }
        }
    }

    impl PageSource for Stores {
        async fn read(&self, page: Page, _: bool) -> Result<ScannedPage> {
            let mut regions = regions(self.boundaries.iter().map(|byte| vec![*byte].into()));
            let parts = split(&Request::Scan(page), &mut regions).expect("all regions are known");
            let [Request::Scan(sent)] = &parts[..] else { panic!("{parts:?} is not one page") };
            let mut pairs = self.all_pairs(sent);
            let mut bytes = 0;
            let fitting = pairs.iter().take(sent.limit as usize).take_while(|(key, value)| {
                bytes += key.len() + value.len();
                bytes <= self.bytes_max
            });
            let count = fitting.count().max(1);
            let is_complete = self.tells_of_the_end && count >= pairs.len();
            pairs.truncate(count);
            let range = KeyRange { start: sent.start.clone(), end: sent.end.clone() };
            Ok(ScannedPage::new(range, sent.reverse, pairs, is_complete))
        }
    }

    fn all_pages(scanner: &mut Scanner<Stores>) -> Vec<Pair> {
        let next_page = || scanner.next_page().now_or_never().unwrap().unwrap();
        std::iter::from_fn(next_page).take(10_000).flat_map(|page| page.pairs).collect()
    }

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(prop_oneof![0u8..4, 250u8..], 0..3).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn a_scan_returns_the_same_pairs_as_the_map(
            boundaries in proptest::collection::btree_set(prop_oneof![1u8..4, 250u8..], 0..5),
            keys in proptest::collection::btree_set(key(), 0..40),
            (start, end) in (key(), key()),
            limit in proptest::option::of(0u64..50),
            page_pairs in 1u32..6,
            (reverse, tells_of_the_end) in any::<(bool, bool)>(),
            bytes_max in 1usize..20,
        ) {
            let data = keys.into_iter().map(|key| (key.clone(), key)).collect();
            let stores = Stores { boundaries, data, bytes_max, tells_of_the_end };
            let options = ScanOptions { start, end, limit, reverse, keys_only: false };
            let ScanOptions { start, end, keys_only, .. } = options.clone();
            let mut expected = stores.all_pairs(&Page { start, end, limit: 0, reverse, keys_only });
            expected.truncate(limit.unwrap_or(u64::MAX) as usize);

            let mut scanner = Scanner::new(stores, options);
            scanner.expect_pairs(page_pairs);
            prop_assert_eq!(all_pages(&mut scanner), expected);
        }
    }

    #[test]
    fn pages_shrink_to_what_the_values_allow() {
        let value = Bytes::from(vec![7; 300 << 10]);
        let data = (1..=40).map(|byte| (vec![byte].into(), value.clone())).collect();
        let stores =
            Stores { boundaries: [20].into(), data, bytes_max: 1 << 20, tells_of_the_end: false };
        let mut scanner = Scanner::new(stores, ScanOptions::default());
        assert_eq!((all_pages(&mut scanner).len(), scanner.page_pairs), (40, 1));
    }
}
