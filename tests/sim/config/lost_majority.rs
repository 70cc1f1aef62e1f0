//! The profile [`Profile::LostMajority`]: regions that split, merge and move, so that the loss of
//! some stores leaves them with a majority, with a minority, or with nothing.

use super::{Profile, SimConfig, some};
use crate::operations::OperationKind;
use crate::rng::Rng;

impl SimConfig {
    pub(super) fn apply_lost_majority(&mut self, rng: &mut Rng) {
        use OperationKind as O;
        self.profile = Profile::LostMajority;
        self.stores = *rng.pick(&[3, 4, 5, 5, 6]);
        // These replace the lost stores.
        self.spare_stores = 2;
        self.replicas = 3;
        self.regions = 3;
        self.groups = self.groups.max(self.regions);
        self.region_max_bytes = 1 << 20;
        self.operations =
            some(rng, &[O::Split, O::SchedulerMove], &[O::Merge, O::SchedulerMerge, O::Transfer]);
        self.operation_interval = self.election_timeout();
        self.fault_phase = self.election_timeout().times(20);
    }
}
