//! What a store tells operators, metrics and tests.

use std::sync::Arc;

use proto::ids::RegionId;

use super::state::Store;
use crate::local_reader::{LocalReader, ReadRegistry};
use crate::peer::Peer;
use crate::status::{RegionStatus, StoreStatus};

impl Store {
    /// The regions that this store leads, as its readers see them.
    pub fn registry(&self) -> Arc<ReadRegistry> {
        self.env.registry.clone()
    }

    /// A reader that needs no store loop while there is a lease. Cheap to clone, usable on any
    /// thread.
    pub fn local_reader(&self) -> LocalReader {
        LocalReader::new(self.env.config.store_id, self.env.registry.clone())
    }

    /// The number of hibernated peers.
    pub fn hibernated_count(&self) -> usize {
        self.activity.hibernated_count()
    }

    /// The regions that this store leads.
    pub fn led_regions(&self) -> impl Iterator<Item = RegionId> {
        self.peers.iter().filter(|(_, peer)| peer.is_leader()).map(|(id, _)| id)
    }

    /// One region's state, if it has a peer on this store.
    pub fn region_status(&self, region: RegionId) -> Option<RegionStatus> {
        self.peers.get(region).map(Peer::status)
    }

    pub fn status(&self) -> StoreStatus {
        StoreStatus {
            cluster_id: self.env.config.cluster_id,
            store_id: self.env.config.store_id,
            regions: self.peers.values().map(Peer::status).collect(),
            hibernated: self.activity.hibernated_count(),
            log_writes_in_flight: self.log_writes.in_flight(),
            log_stalled: self.env.log_stalled,
            apply_stalled: self.env.apply_stalled,
            disk: self.env.disk,
            unapplied_bytes: self.peers.unapplied_bytes(),
            snapshots_sending: self.sending.len(),
            snapshots_installing: self.installing.len(),
            counters: self.counters.clone(),
            poisoned: self.poisoned.clone(),
        }
    }
}
