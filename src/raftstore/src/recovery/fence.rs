//! The stores and peers that recoveries have cut off from this store.

use std::collections::BTreeSet;

use engine::{Cf, Snapshot, WriteBatch};
use prost::Message;
use proto::flotillapb::{RecoveryFence, RecoveryPlan, RegionPeer};
use proto::ids::{PeerId, RegionId};
use proto::raft_serverpb::RaftMessage;

use super::stored;
use crate::keys::Key;
use crate::records::ReadError;

/// The fence under which a plan can be executed.
pub fn fence_of(plan: &RecoveryPlan) -> RecoveryFence {
    RecoveryFence {
        lost_store_ids: plan.lost_store_ids.clone(),
        plan_id: plan.id,
        suspended: plan.discarded.clone(),
    }
}

/// Peers by region id and peer id; peer id 0 stands for all peers of a region.
#[derive(Debug, Default)]
pub(super) struct PeerSet(BTreeSet<(u64, u64)>);

impl PeerSet {
    pub(super) fn of<'a>(peers: impl IntoIterator<Item = &'a RegionPeer>) -> PeerSet {
        PeerSet(peers.into_iter().map(|peer| (peer.region_id, peer.peer_id)).collect())
    }

    pub(super) fn contains(&self, region: u64, peer: u64) -> bool {
        self.0.contains(&(region, 0)) || self.0.contains(&(region, peer))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Fence {
    lost_stores: BTreeSet<u64>,
    suspended: PeerSet,
    /// The peers that executed plans have discarded. A store that has not executed its part yet may
    /// still ask to create them.
    discarded: PeerSet,
    executed_plan_ids: BTreeSet<u32>,
}

impl Fence {
    pub(crate) fn load(disk: &dyn Snapshot) -> Result<Fence, ReadError> {
        let fence = stored::fence(disk)?;
        let executed = stored::executed_plans(disk)?;
        Ok(Fence {
            lost_stores: fence.lost_store_ids.into_iter().collect(),
            suspended: PeerSet::of(&fence.suspended),
            discarded: PeerSet::of(executed.iter().flat_map(|plan| &plan.discarded)),
            executed_plan_ids: executed.iter().map(|plan| plan.id).collect(),
        })
    }

    /// Enforces `fence` and adds its record to `batch`. Lost stores stay lost.
    pub(crate) fn replace(&mut self, mut fence: RecoveryFence, batch: &mut WriteBatch) {
        // Only the execution of its plan removes a fence, so one that arrives after that would
        // stay.
        if self.executed_plan_ids.contains(&fence.plan_id) {
            return;
        }
        self.lost_stores.extend(&fence.lost_store_ids);
        self.suspended = PeerSet::of(&fence.suspended);
        fence.lost_store_ids = self.lost_stores.iter().copied().collect();
        batch.put(Cf::Raft, Key::Fence.encode(), fence.encode_to_vec());
    }

    pub(crate) fn suspends(&self, region: RegionId, peer: PeerId) -> bool {
        self.suspended.contains(region.get(), peer.get())
    }

    /// Whether a recovery has replaced the region.
    pub(crate) fn has_ended(&self, region: RegionId) -> bool {
        self.discarded.contains(region.get(), 0)
    }

    pub(crate) fn drops(&self, message: &RaftMessage) -> bool {
        let region = message.region_id;
        let to = message.to_peer.map_or(0, |to| to.id);
        message.from_peer.is_some_and(|from| self.lost_stores.contains(&from.store_id))
            || region != 0
                && (self.suspended.contains(region, to) || self.discarded.contains(region, to))
    }
}
