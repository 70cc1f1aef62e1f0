//! The regions that splits for load have created. A new leader of the scheduler does not know them,
//! and merges them only if they are small.

use std::collections::BTreeSet;

use proto::ids::RegionId;

#[derive(Debug, Default)]
pub(crate) struct LoadSplits(BTreeSet<RegionId>);

impl LoadSplits {
    pub(super) fn add(&mut self, region: RegionId) {
        self.0.insert(region);
    }

    pub(super) fn contains(&self, region: RegionId) -> bool {
        self.0.contains(&region)
    }

    pub(super) fn forget(&mut self, region: RegionId) {
        self.0.remove(&region);
    }
}
