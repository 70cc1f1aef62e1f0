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
        self.stores = 3;
        self.spare_stores = 0;
        self.replicas = 3;
        self.regions = GROUPS_MAX;
        self.groups = GROUPS_MAX;
        self.election_timeout_ticks = 10;
        self.heartbeat_interval_ticks = 2;
        self.clients = 2;
        self.misrouted_per_mille = 0;
        self.short_put_timeouts = false;
        self.think_time = Nanos(self.election_timeout().0 / 4);
        self.network = NetworkConfig::HEALTHY;
        self.disk = DiskConfig::HEALTHY;
        self.apply_mean = Nanos::micros(500);
        self.log_gc_entries = *rng.pick(&[50, 10_000]);
        self.message_entries_bytes_max = 1 << 20;
        self.ready_committed_bytes_max = 1 << 20;
        self.inflight_messages_max = 64;
        self.region_max_bytes = 1 << 20;
        self.hibernate_ticks = *rng.pick(&[0, 5, 10]);
        self.balance = true;
        self.merge_small = false;
        self.faults = Vec::new();
        self.operations = Vec::new();
        self.fault_phase = self.election_timeout().times(5);
    }
}
