//! The position of a transactional scan. All pages are read at one timestamp, so the scan is a
//! snapshot.
//!
//! As with raw scans, a store may return fewer pairs than fit the limit (at least one). So only an
//! empty page means that the region has no more keys.

use bytes::Bytes;
use proto::kvrpcpb::ScanRequest;

use super::super::request::Pair;
use super::super::route_key::successor;
use super::super::txn_command::Command;

/// Limit of the first page; later ones adapt to the size of the pairs.
const PAGE_PAIRS_FIRST: u32 = 256;

/// Highest limit of a page.
const PAGE_PAIRS_MAX: u32 = 4_096;

/// Target size of a page.
const PAGE_BYTES_TARGET: usize = 512 << 10;

/// The remaining range [lower, upper) of a scan and its options; an empty `upper` is +inf.
#[derive(Clone, Debug)]
pub struct Cursor {
    lower: Bytes,
    upper: Bytes,
    reverse: bool,
    keys_only: bool,
    version: u64,
    page_pairs: u32,
    finished: bool,
}

impl Cursor {
    /// A scan of [lower, upper) at the timestamp `version`.
    pub fn new(lower: Bytes, upper: Bytes, version: u64) -> Cursor {
        let finished = !upper.is_empty() && lower >= upper;
        let (reverse, keys_only, page_pairs) = (false, false, PAGE_PAIRS_FIRST);
        Cursor { lower, upper, reverse, keys_only, version, page_pairs, finished }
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
        Some(Command::Scan(ScanRequest {
            start_key,
            end_key,
            limit: self.page_pairs.min(wanted),
            version: self.version,
            key_only: self.keys_only,
            reverse: self.reverse,
            ..ScanRequest::default()
        }))
    }

    /// Advances the scan past a page. `page` is the request as it was clipped to its region.
    /// Returns the range [lower, upper) that the page covers.
    pub fn on_page(&mut self, page: &ScanRequest, pairs: &[Pair]) -> (Bytes, Bytes) {
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        if let Some(average) = bytes.checked_div(pairs.len()) {
            let fitting = u32::try_from(PAGE_BYTES_TARGET / average.max(1)).unwrap_or(u32::MAX);
            let growth = self.page_pairs.saturating_mul(2);
            self.page_pairs = fitting.clamp(1, PAGE_PAIRS_MAX).min(growth);
        }
        let covered = if self.reverse {
            let from = pairs.last().map_or_else(|| page.end_key.clone(), |(key, _)| key.clone());
            let covered = (from.clone(), std::mem::replace(&mut self.upper, from));
            // There are no keys below the empty key.
            self.finished = self.upper.is_empty();
            covered
        } else {
            let to = pairs.last().map_or_else(|| page.end_key.clone(), |(key, _)| successor(key));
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
mod tests;
