//! A range of user keys, for scans, watches and backups.

use std::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;
use proto::keys::{prefix_end, successor};
use proto::limits::KEY_BYTES_MAX;

/// A range of keys, which are ordered by their bytes. Each of Rust's ranges converts into one:
/// `"a".."b"`, `"a"..="b"`, `"a"..`, `.."b"` and `..`. The default has all keys.
///
/// As elsewhere in Rust, a range that ends before its start is empty. That includes `"a"..""`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The end, which is exclusive. As in the protocol, an empty one means that there is no end.
    pub end: Bytes,
}

impl KeyRange {
    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        let start = Bytes::copy_from_slice(prefix.as_ref());
        KeyRange { end: prefix_end(&start), start }
    }

    /// The range that contains only `key`.
    pub fn key(key: impl AsRef<[u8]>) -> KeyRange {
        let key = key.as_ref();
        // No longer key begins with it, and its successor would be too long for a bound.
        if key.len() >= KEY_BYTES_MAX {
            return KeyRange::prefix(key);
        }
        let end = successor(key);
        KeyRange { start: end.slice(..key.len()), end }
    }

    /// Whether the range has no key.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// Whether a key lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && (self.end.is_empty() || self.end > key)
    }

    /// The keys that both ranges have.
    #[must_use]
    pub fn intersection(&self, other: &KeyRange) -> KeyRange {
        let start = Ord::max(&self.start, &other.start).clone();
        let end = [&self.end, &other.end].into_iter().filter(|end| !end.is_empty()).min();
        KeyRange { start, end: end.cloned().unwrap_or_default() }
    }

    /// Whether any key lies in both ranges.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        !self.intersection(other).is_empty()
    }

    fn empty() -> KeyRange {
        let bound = Bytes::from_static(&[0]);
        KeyRange { start: bound.clone(), end: bound }
    }

    fn exclusive(start: &[u8], end: &[u8]) -> KeyRange {
        if start >= end {
            return KeyRange::empty();
        }
        KeyRange { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) }
    }

    fn inclusive(start: &[u8], last: &[u8]) -> KeyRange {
        if start > last {
            return KeyRange::empty();
        }
        KeyRange { start: Bytes::copy_from_slice(start), end: KeyRange::key(last).end }
    }
}

impl<K: AsRef<[u8]>> From<Range<K>> for KeyRange {
    fn from(range: Range<K>) -> KeyRange {
        KeyRange::exclusive(range.start.as_ref(), range.end.as_ref())
    }
}

impl<K: AsRef<[u8]>> From<RangeInclusive<K>> for KeyRange {
    fn from(range: RangeInclusive<K>) -> KeyRange {
        KeyRange::inclusive(range.start().as_ref(), range.end().as_ref())
    }
}

impl<K: AsRef<[u8]>> From<RangeTo<K>> for KeyRange {
    fn from(range: RangeTo<K>) -> KeyRange {
        KeyRange::exclusive(&[], range.end.as_ref())
    }
}

impl<K: AsRef<[u8]>> From<RangeToInclusive<K>> for KeyRange {
    fn from(range: RangeToInclusive<K>) -> KeyRange {
        KeyRange::inclusive(&[], range.end.as_ref())
    }
}

impl<K: AsRef<[u8]>> From<RangeFrom<K>> for KeyRange {
    fn from(range: RangeFrom<K>) -> KeyRange {
        KeyRange { start: Bytes::copy_from_slice(range.start.as_ref()), end: Bytes::new() }
    }
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> KeyRange {
        KeyRange::default()
    }
}
