//! Names a region by a key it holds, before its id is known.

use bytes::Bytes;

use super::cache::{RegionCache, Route};

/// Locates the region that a request goes to. Keys are those of the region boundaries: encoded for
/// transactions, plain for raw requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteKey {
    /// The region that contains this key.
    At(Bytes),
    /// The region that contains the keys just below this one; empty is +inf. For reverse scans.
    Before(Bytes),
}

impl RouteKey {
    /// The cached route, if there is one.
    pub fn locate<'a>(&self, regions: &'a mut RegionCache) -> Option<&'a mut Route> {
        match self {
            RouteKey::At(key) => regions.locate(key),
            RouteKey::Before(end) => regions.locate_before(end),
        }
    }
}

/// Regions that a request needs, and that are not cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// The regions of this range, as many as the scheduler returns at once.
    Ahead(LookupRange),
    /// The region just below this key, for a reverse scan.
    Below(Bytes),
}

impl From<LookupRange> for Missing {
    fn from(wanted: LookupRange) -> Missing {
        Missing::Ahead(wanted)
    }
}

/// A key range [from, to) whose regions have to be looked up at the scheduler. The answer may be
/// incomplete, but contains at least the region of `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupRange {
    /// First key of the range.
    pub from: Bytes,
    /// End of the range, exclusive; empty is +inf.
    pub to: Bytes,
}
