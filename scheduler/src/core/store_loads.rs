//! The load of each store, updated with every region heartbeat so that nothing has to be counted.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{RegionId, StoreId};

use super::region_info::RegionInfo;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoreLoad {
    /// Regions with a peer on the store.
    pub(super) regions: BTreeSet<RegionId>,
    /// Regions led by the store.
    pub(super) led: BTreeSet<RegionId>,
    /// Estimated bytes of `regions`.
    pub(super) region_bytes: u64,
    /// Sum of the scores of `regions`, which balancing compares.
    pub(super) score: u64,
    /// Estimated bytes of `led`.
    pub(super) leader_bytes: u64,
    /// Peers that do not have their region's data yet.
    pub(super) pending: u64,
    /// Bytes per second that clients read and write in regions led by the store.
    pub(super) flow: u64,
}

#[derive(Debug, Default)]
pub(super) struct StoreLoads {
    by_store: BTreeMap<StoreId, StoreLoad>,
}

impl StoreLoads {
    pub(super) fn of(&self, store: StoreId) -> Option<&StoreLoad> {
        self.by_store.get(&store)
    }

    pub(super) fn add(&mut self, info: &RegionInfo) {
        let id = info.id();
        for peer in &info.meta.peers {
            let load = self.by_store.entry(peer.store_id.into()).or_default();
            if load.regions.insert(id) {
                load.region_bytes += info.approximate_size;
                load.score += info.score();
            }
        }
        for peer in &info.pending_peers {
            self.by_store.entry(peer.store_id.into()).or_default().pending += 1;
        }
        if let Some(leader) = &info.leader {
            let load = self.by_store.entry(leader.store_id.into()).or_default();
            load.led.insert(id);
            load.leader_bytes += info.approximate_size;
            load.flow += info.flow.bytes();
        }
    }

    /// Reverts [`Self::add`].
    pub(super) fn remove(&mut self, info: &RegionInfo) {
        let id = info.id();
        for peer in &info.meta.peers {
            let Some(load) = self.by_store.get_mut(&peer.store_id.into()) else { continue };
            if load.regions.remove(&id) {
                load.region_bytes -= info.approximate_size;
                load.score -= info.score();
            }
        }
        for peer in &info.pending_peers {
            if let Some(load) = self.by_store.get_mut(&peer.store_id.into()) {
                load.pending -= 1;
            }
        }
        let leader = info.leader.as_ref().map(|leader| StoreId::new(leader.store_id));
        if let Some(load) = leader.and_then(|store| self.by_store.get_mut(&store)) {
            load.led.remove(&id);
            load.leader_bytes -= info.approximate_size;
            load.flow -= info.flow.bytes();
        }
    }
}
