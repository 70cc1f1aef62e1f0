//! Splitting a region: the checks and the proposal at the leader, and every peer's part when it is
//! applied.
//!
//! The keys of an admin command are checked → the store asks the scheduler for ids → the split is
//! proposed, if the region has not changed meanwhile → applied: this peer keeps the left-most part,
//! and the store creates the peers of the new regions.

use std::sync::Arc;

use bytes::Bytes;
use proto::metapb;

use super::propose::refused;
use super::{Context, Peer};
use crate::apply::split;
use crate::command::Command;
use crate::error::RegionError;
use crate::msg::{NewRegion, SplitRequest};

impl Peer {
    /// Whether the region can be split at `keys` now.
    pub(crate) fn check_split(&self, keys: &[Bytes]) -> Result<(), RegionError> {
        self.check_can_split()?;
        split::check_keys(self.region(), keys).map_err(|refusal| refused(refusal.to_string()))
    }

    /// Whether the region can be split now, at whatever keys.
    pub(crate) fn check_can_split(&self) -> Result<(), RegionError> {
        if self.is_merging() {
            // The ids for a split may arrive after the freeze, and the merge target expects the
            // whole region.
            return Err(RegionError::Merging { region: self.region.id() });
        }
        self.check_unchanging()
    }

    /// Proposes the split for which the scheduler has sent the ids, if it is still possible.
    pub(crate) fn propose_split(
        &mut self,
        request: &SplitRequest,
        ids: Vec<NewRegion>,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        if request.region.region_epoch != self.region().region_epoch {
            return Err(self.region.epoch_not_match());
        }
        self.check_split(&request.keys)?;
        let parts = split::parts(self.region(), &request.keys, &ids);
        parts.map_err(|refusal| refused(refusal.to_string()))?;
        let epoch = self.epoch();
        let keys = request.keys.clone();
        self.propose_boundary_change(Command::Split { epoch, keys, regions: ids }, context)
    }

    /// The region was split into `regions`, of which this peer keeps the left-most.
    pub(super) fn on_split(&mut self, regions: &[metapb::Region], context: &Context<'_>) {
        let [left, ..] = regions else { return };
        self.set_region(left.clone(), context);
        self.region.siblings = regions.into();
        self.log_gc.on_split();
        // Tells the followers the commit index, so that the new regions start there too.
        self.raft.ping();
    }

    /// Remembers all regions of the split that created this one, for clients that still know the
    /// undivided region.
    pub(crate) fn set_siblings(&mut self, regions: Arc<[metapb::Region]>) {
        self.region.siblings = regions;
    }
}
