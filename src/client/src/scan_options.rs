//! The options of all scans.

use bytes::Bytes;

use crate::key_range::KeyRange;

/// Range and options of a scan. A [`KeyRange`] converts into it, and so does each of Rust's ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// First key of the range.
    pub start: Bytes,
    /// End of the range, exclusive; empty is +inf.
    pub end: Bytes,
    /// Most pairs to return; `None` for no limit.
    pub limit: Option<u64>,
    /// Return keys in descending order.
    pub reverse: bool,
    /// Return keys with empty values.
    pub keys_only: bool,
}

impl ScanOptions {
    /// All keys in [start, end); an empty `end` is +inf.
    pub fn range(start: impl Into<Bytes>, end: impl Into<Bytes>) -> ScanOptions {
        ScanOptions { start: start.into(), end: end.into(), ..ScanOptions::default() }
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> ScanOptions {
        KeyRange::prefix(prefix.into()).into()
    }
}

impl<R: Into<KeyRange>> From<R> for ScanOptions {
    fn from(range: R) -> ScanOptions {
        let KeyRange { start, end } = range.into();
        ScanOptions::range(start, end)
    }
}
