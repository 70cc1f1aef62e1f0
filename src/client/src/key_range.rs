//! The range of keys that a watch follows.

use bytes::Bytes;
use proto::limits::KEY_BYTES_MAX;

use crate::client::check_bound;
use crate::core::route_key::successor;
use crate::core::scan::prefix_range;
use crate::error::Result;

/// The keys of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRange {
    /// First key of the range.
    pub start: Bytes,
    /// End of the range, exclusive; empty is +inf.
    pub end: Bytes,
}

impl WatchRange {
    /// One key.
    pub fn key(key: impl Into<Bytes>) -> WatchRange {
        match key.into() {
            // No longer key begins with it, and its successor would be too long for a bound.
            key if key.len() >= KEY_BYTES_MAX => WatchRange::prefix(key),
            key => WatchRange { end: successor(&key), start: key },
        }
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> WatchRange {
        let (start, end) = prefix_range(prefix.into());
        WatchRange { start, end }
    }

    pub(crate) fn check(&self) -> Result<()> {
        check_bound(&self.start).and_then(|()| check_bound(&self.end))
    }
}
