//! What the simulated stores report about themselves, and the splits that they start.

use proto::pdpb;

use super::{Model, ModelRegion};

impl Model {
    /// Makes the stores split regions above these limits. Measuring a region then takes a second.
    pub(super) fn split_above(&mut self, bytes: u64, keys: u64) {
        self.split_limits = Some(pdpb::SplitLimits { bytes, keys, requests_per_second: 0 });
        self.measure_steps = 10;
    }

    pub(super) fn split_if_too_large(&mut self, id: u64) {
        let Some((region, limits)) = self.regions.get(&id).zip(self.split_limits) else { return };
        let large = region.bytes > limits.bytes || region.bytes / 100 > limits.keys;
        if large && region.leader != 0 && region.pending.is_empty() && !region.is_stuck {
            self.changes += 1;
            self.split(id, &[]);
        }
    }

    fn regions_on(&self, store: u64) -> impl Iterator<Item = &ModelRegion> {
        let all = self.regions.values();
        all.filter(move |region| region.meta.peers.iter().any(|peer| peer.store_id == store))
    }

    pub(super) fn used_bytes(&self, store: u64) -> u64 {
        self.regions_on(store).map(|region| region.bytes).sum()
    }

    /// Panics if the store's disk is full.
    pub(super) fn store_stats(&self, store_id: u64) -> pdpb::StoreStats {
        let split_limits = self.split_limits;
        let is_empty = split_limits.is_some() && self.regions_on(store_id).next().is_none();
        let stats = pdpb::StoreStats { store_id, split_limits, is_empty, ..Default::default() };
        let Some(&(capacity, other_files)) = self.disks.get(&store_id) else { return stats };
        let used_size = self.used_bytes(store_id);
        let available = capacity.checked_sub(used_size + other_files).expect("the disk is full");
        pdpb::StoreStats { capacity, available, used_size, ..stats }
    }
}
