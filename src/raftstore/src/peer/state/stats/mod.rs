//! What is known of the region's data and load: its size, what clients do to it, whether the data
//! of its peers agree.

mod consistency;
mod load;
mod size;

use raft::LogIndex;

pub(crate) use self::consistency::{ConsistencyChecks, Mismatch, Verdict};
pub(crate) use self::load::RegionLoad;
pub(crate) use self::size::{RegionSize, SizeRequest, is_too_large};

#[derive(Debug, Default)]
pub(crate) struct RegionStats {
    pub(crate) size: RegionSize,
    pub(crate) load: RegionLoad,
    /// Raw values with an expiry that were applied since the peer was opened.
    pub(crate) expiring_writes: u64,
    /// Boxed: most peers never need it.
    pub(crate) consistency: Option<Box<ConsistencyChecks>>,
    /// The index of the last snapshot that was installed since the store was opened.
    pub(crate) restored_index: LogIndex,
}
