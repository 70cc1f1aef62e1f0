//! The profile [`Profile::Availability`]: a healthy network, the real balancer, and enough regions
//! for it to move. The faults are those of [`crate::availability`].

use super::{DiskConfig, Profile, SimConfig};
use crate::layout::GROUPS_MAX;
use crate::network::NetworkConfig;
use crate::rng::Rng;
use crate::time::Nanos;

impl SimConfig {
    pub(super) fn apply_availability(&mut self, rng: &mut Rng) {
        self.profile = Profile::Availability;
        (self.stores, self.spare_stores, self.replicas) = (3, 0, 3);
        (self.regions, self.groups) = (GROUPS_MAX, GROUPS_MAX);
        (self.election_timeout_ticks, self.heartbeat_interval_ticks) = (10, 2);
        (self.clients, self.misrouted_per_mille, self.short_put_timeouts) = (2, 0, false);
        self.think_time = Nanos(self.election_timeout().0 / 4);
        (self.network, self.disk) = (NetworkConfig::HEALTHY, DiskConfig::HEALTHY);
        self.apply_mean = Nanos::micros(500);
        self.log_gc_entries = *rng.pick(&[50, 10_000]);
        (self.message_entries_bytes_max, self.ready_committed_bytes_max) = (1 << 20, 1 << 20);
        self.inflight_messages_max = 64;
        self.region_max_bytes = 1 << 20;
        self.hibernate_ticks = *rng.pick(&[0, 5, 10]);
        (self.balance, self.merge_small) = (true, false);
        (self.faults, self.operations) = (Vec::new(), Vec::new());
        self.fault_phase = self.election_timeout().times(5);
    }
}
