//! Plain types that describe regions: epochs, and ids of new regions.

use proto::ids::{PeerId, RegionId};
use proto::metapb::RegionEpoch;

/// The version of a region's description. Both numbers only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epoch {
    /// Grows with each change of the membership.
    pub conf_ver: u64,
    /// Grows with each change of the range.
    pub version: u64,
}

impl Epoch {
    /// Whether counting from 1 can reach it. Later changes cannot overflow such an epoch.
    pub(crate) fn is_possible(self) -> bool {
        self.conf_ver.max(self.version) < 1 << 63
    }
}

impl From<&RegionEpoch> for Epoch {
    fn from(epoch: &RegionEpoch) -> Epoch {
        Epoch { conf_ver: epoch.conf_ver, version: epoch.version }
    }
}

/// The ids that the scheduler allocates for one new region of a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRegion {
    pub region: RegionId,
    /// One for each peer of the region that is split, in the order of its peer list.
    pub peers: Vec<PeerId>,
}
