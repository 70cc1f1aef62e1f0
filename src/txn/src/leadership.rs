//! Identifies one period of a store as the leader of a region. What the store keeps in memory about
//! the region, its synced `max_ts` and its recent commits, is valid for that period only.

use proto::ids::RegionId;

/// A period in which this store leads a region with an unchanged key range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leadership {
    pub region: RegionId,
    /// The Raft term.
    pub term: u64,
    /// The version of the region epoch; it changes with the key range.
    pub version: u64,
}
