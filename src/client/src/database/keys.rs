//! Keys, ranges of keys and pairs, as programs write them and as the client takes them.

use std::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;

use crate::core::Pair;
use crate::scanner::ScanOptions;
use crate::watch::WatchRange;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. It is empty in a scan of keys only.
    pub value: Bytes,
}

impl From<Pair> for KeyValue {
    fn from((key, value): Pair) -> KeyValue {
        KeyValue { key, value }
    }
}

pub(super) fn named(pairs: Vec<Pair>) -> Vec<KeyValue> {
    pairs.into_iter().map(KeyValue::from).collect()
}

pub(super) fn owned(borrowed: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(borrowed.as_ref())
}

pub(super) fn all_owned(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Bytes> {
    keys.into_iter().map(owned).collect()
}

/// A range of keys, which are ordered by their bytes. Each of Rust's ranges converts into one:
/// `"a".."b"`, `"a"..="b"`, `"a"..`, `.."b"` and `..`.
///
/// As elsewhere in Rust, a range that ends before its start is empty. That includes `"a"..""`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub(super) start: Bytes,
    /// The end is exclusive. As in the protocol, an empty one means that there is no end.
    pub(super) end: Bytes,
}

impl KeyRange {
    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        let WatchRange { start, end } = WatchRange::prefix(owned(prefix));
        KeyRange { start, end }
    }

    /// The range that contains only `key`.
    pub fn key(key: impl AsRef<[u8]>) -> KeyRange {
        let WatchRange { start, end } = WatchRange::key(owned(key));
        KeyRange { start, end }
    }

    fn empty() -> KeyRange {
        let bound = Bytes::from_static(&[0]);
        KeyRange { start: bound.clone(), end: bound }
    }

    fn exclusive(start: &[u8], end: &[u8]) -> KeyRange {
        if start >= end {
            return KeyRange::empty();
        }
        KeyRange { start: owned(start), end: owned(end) }
    }

    fn inclusive(start: &[u8], last: &[u8]) -> KeyRange {
        if start > last {
            return KeyRange::empty();
        }
        KeyRange { start: owned(start), end: KeyRange::key(last).end }
    }

    pub(super) fn into_scan(self) -> ScanOptions {
        ScanOptions::range(self.start, self.end)
    }

    pub(super) fn into_watch(self) -> WatchRange {
        WatchRange { start: self.start, end: self.end }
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
        KeyRange { start: owned(range.start), end: Bytes::new() }
    }
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> KeyRange {
        KeyRange::prefix("")
    }
}
