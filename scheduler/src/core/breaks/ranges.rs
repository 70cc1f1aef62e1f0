//! The key ranges of breaks and of prefixes. An empty end is unbounded.

use bytes::Bytes;
use proto::flotillapb::HistoryBreak;
use proto::keys::prefix_end;

/// Longer bounds are rounded outwards, because every checkpoint carries the record.
const BOUND_BYTES_MAX: usize = 256;

/// The least range with short bounds that contains `[start, end)`.
pub(super) fn shortened(start: &[u8], end: &[u8]) -> (Bytes, Bytes) {
    let start = Bytes::copy_from_slice(&start[..start.len().min(BOUND_BYTES_MAX)]);
    match end.len() > BOUND_BYTES_MAX {
        true => (start, prefix_end(&end[..BOUND_BYTES_MAX])),
        false => (start, Bytes::copy_from_slice(end)),
    }
}

/// Whether some key has both prefixes.
pub(super) fn prefixes_overlap(one: &[u8], other: &[u8]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Whether the range of a break has a key with this prefix.
pub(super) fn touches_prefix(one: &HistoryBreak, prefix: &[u8]) -> bool {
    one.overlaps(prefix, &prefix_end(prefix))
}

/// Whether the range of `outer` has all keys of `inner`.
pub(super) fn contains(outer: &HistoryBreak, inner: &HistoryBreak) -> bool {
    outer.start_key <= inner.start_key && !ends_before(&outer.end_key, &inner.end_key)
}

/// Widens the range of a break until it contains that of `other`.
pub(super) fn widen(one: &mut HistoryBreak, other: &HistoryBreak) {
    if other.start_key < one.start_key {
        one.start_key = other.start_key.clone();
    }
    if ends_before(&one.end_key, &other.end_key) {
        one.end_key = other.end_key.clone();
    }
}

/// Compares the ends of two ranges.
pub(super) fn ends_before(end: &[u8], other_end: &[u8]) -> bool {
    !end.is_empty() && (other_end.is_empty() || end < other_end)
}
