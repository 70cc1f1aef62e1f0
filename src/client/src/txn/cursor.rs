//! The position of a transactional scan. All pages are read at one timestamp, so the scan is a
//! snapshot.
//!
//! As with raw scans, a store may return fewer pairs than the limit allows, but at least one if
//! there is any. So only an empty page, or one that the store marks as complete, means that the
//! region has no more keys.

use bytes::Bytes;
use proto::gateway_rows::shared_prefix_bytes;
use proto::keys::successor;
use proto::kvrpcpb::{Context, ScanRequest};

use crate::core::request::Pair;
use crate::core::scan::{PAGE_PAIRS_FIRST, ScannedBytes, next_page_limit};
use crate::core::txn_command::Command;

/// The remaining range [lower, upper) of a scan and its options; an empty `upper` is +inf.
#[derive(Clone, Debug)]
pub struct Cursor {
    lower: Bytes,
    upper: Bytes,
    reverse: bool,
    keys_only: bool,
    /// Whether each pair is to come with its commit timestamp.
    pub(crate) needs_versions: bool,
    /// See [`ScanRequest::shared_prefix_bytes`].
    pub(crate) shared_prefix_bytes: Option<u32>,
    version: u64,
    page_pairs: u32,
    pub(crate) scanned: ScannedBytes,
    finished: bool,
}

impl Cursor {
    /// A scan of [lower, upper) at the timestamp `version`.
    pub fn new(lower: Bytes, upper: Bytes, version: u64) -> Cursor {
        let finished = !upper.is_empty() && lower >= upper;
        let reverse = false;
        let keys_only = false;
        let page_pairs = PAGE_PAIRS_FIRST;
        let scanned = ScannedBytes::default();
        let needs_versions = false;
        Cursor {
            shared_prefix_bytes: Some(shared_prefix_bytes(&lower, &upper)),
            lower,
            upper,
            reverse,
            keys_only,
            needs_versions,
            version,
            page_pairs,
            scanned,
            finished,
        }
    }

    /// Returns keys in descending order.
    pub fn reverse(mut self, reverse: bool) -> Cursor {
        self.reverse = reverse;
        self
    }

    /// Returns keys with empty values.
    pub fn keys_only(mut self, keys_only: bool) -> Cursor {
        self.keys_only = keys_only;
        self
    }

    /// Sets the limit of the next page.
    pub(crate) fn set_page_pairs(&mut self, pairs: u32) {
        self.page_pairs = pairs.max(1);
    }

    /// The request for the next page, with at most `wanted` pairs; `None` at the end. It has to be
    /// clipped to a region.
    pub fn page(&self, wanted: u64) -> Option<Command> {
        if self.finished {
            return None;
        }
        let (start_key, end_key) = match self.reverse {
            false => (self.lower.clone(), self.upper.clone()),
            true => (self.upper.clone(), self.lower.clone()),
        };
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).max(1);
        let bulk = || Context { not_fill_cache: true, ..Context::default() };
        Some(Command::Scan(ScanRequest {
            context: self.scanned.is_bulk().then(bulk),
            start_key,
            end_key,
            limit: self.page_pairs.min(wanted),
            version: self.version,
            key_only: self.keys_only,
            reverse: self.reverse,
            need_commit_ts: self.needs_versions,
            shared_prefix_bytes: self.shared_prefix_bytes,
            ..ScanRequest::default()
        }))
    }

    /// Advances the scan past a page. `page` is the request as it was clipped to its region.
    /// Returns the range [lower, upper) that the page covers.
    pub fn on_page(&mut self, page: &ScanRequest, pairs: &[Pair]) -> (Bytes, Bytes) {
        self.advance(page, pairs, false)
    }

    /// Like [`Cursor::on_page`]. `is_complete` says that the page covers all of its request.
    pub(crate) fn advance(
        &mut self,
        page: &ScanRequest,
        pairs: &[Pair],
        is_complete: bool,
    ) -> (Bytes, Bytes) {
        self.page_pairs = next_page_limit(self.page_pairs, pairs);
        self.scanned.add(pairs);
        let cut_at = pairs.last().filter(|_| !is_complete);
        let covered = if self.reverse {
            let from = cut_at.map_or_else(|| page.end_key.clone(), |(key, _)| key.clone());
            let covered = (from.clone(), std::mem::replace(&mut self.upper, from));
            // There are no keys below the empty key.
            self.finished = self.upper.is_empty();
            covered
        } else {
            let to = cut_at.map_or_else(|| page.end_key.clone(), |(key, _)| successor(key));
            let covered = (std::mem::replace(&mut self.lower, to.clone()), to);
            self.finished = self.lower.is_empty();
            covered
        };
        self.finished |= !self.upper.is_empty() && self.lower >= self.upper;
        covered
    }

    /// Halves the page limit because the response would be too large. False if the limit was 1
    /// already.
    pub fn shrink(&mut self, page: &ScanRequest) -> bool {
        self.page_pairs = (page.limit / 2).max(1);
        page.limit > 1
    }

    /// Whether the scan is complete.
    pub fn is_finished(&self) -> bool {
        self.finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(keys: &[&str]) -> Vec<Pair> {
        keys.iter().map(|key| (Bytes::copy_from_slice(key.as_bytes()), Bytes::new())).collect()
    }

    fn page(cursor: &Cursor) -> ScanRequest {
        match cursor.page(u64::MAX) {
            Some(Command::Scan(page)) => page,
            other => panic!("{other:?} is no page"),
        }
    }

    #[test]
    fn a_forward_scan_covers_the_range_once() {
        let mut cursor = Cursor::new("a".into(), "z".into(), 7);
        let first = page(&cursor);
        assert_eq!(
            (&first.start_key[..], &first.end_key[..], first.version),
            (&b"a"[..], &b"z"[..], 7)
        );
        // Clipped to a region that ends at m; the store returns only a part.
        let clipped = ScanRequest { end_key: "m".into(), ..first };
        assert_eq!(cursor.on_page(&clipped, &pairs(&["b", "c"])), ("a".into(), "c\0".into()));
        let clipped = ScanRequest { end_key: "m".into(), ..page(&cursor) };
        assert_eq!(cursor.on_page(&clipped, &[]), ("c\0".into(), "m".into()));
        let last = page(&cursor);
        assert_eq!(cursor.on_page(&last, &[]), ("m".into(), "z".into()));
        assert!(cursor.is_finished() && cursor.page(1).is_none());
    }

    #[test]
    fn a_reverse_scan_ends_at_the_empty_key() {
        let mut cursor = Cursor::new(Bytes::new(), Bytes::new(), 7).reverse(true);
        let first = page(&cursor);
        assert!(first.reverse && first.start_key.is_empty() && first.end_key.is_empty());
        let clipped = ScanRequest { end_key: "m".into(), ..first };
        assert_eq!(cursor.on_page(&clipped, &pairs(&["x"])), ("x".into(), Bytes::new()));
        let clipped = ScanRequest { end_key: "m".into(), ..page(&cursor) };
        assert_eq!(&clipped.start_key[..], b"x", "the upper bound is exclusive");
        assert_eq!(cursor.on_page(&clipped, &[]), ("m".into(), "x".into()));
        let last = page(&cursor);
        assert_eq!(cursor.on_page(&last, &[]), (Bytes::new(), "m".into()));
        assert!(cursor.is_finished());
    }

    #[test]
    fn a_refused_page_shrinks_down_to_one_pair() {
        let mut cursor = Cursor::new("a".into(), "z".into(), 7);
        let mut rounds = 0;
        while cursor.shrink(&page(&cursor)) {
            rounds += 1;
        }
        assert_eq!((page(&cursor).limit, rounds), (1, 8));
        assert!(Cursor::new("b".into(), "b".into(), 7).page(1).is_none());
    }
}
