//! The profile [`Profile::Overload`]: engine reads take time, and old log entries are kept, so that
//! a store that was away is brought up to date from the log.

use super::{Profile, SimConfig};
use crate::faults::FaultKind;
use crate::rng::Rng;
use crate::time::Nanos;

impl SimConfig {
    pub(super) fn apply_overload(&mut self, rng: &mut Rng) {
        use FaultKind as F;
        let election = self.election_timeout();
        self.profile = Profile::Overload;
        self.stores = 3;
        self.spare_stores = 0;
        self.replicas = 3;
        self.regions = 3;
        self.groups = 3;
        self.clients = 4;
        self.think_time = Nanos(election.0 / 20);
        self.reads_per_mille = 0;
        // A write without a session waits at a store that hangs for its whole budget.
        self.plain_per_mille = 0;
        self.log_gc_entries = 100_000;
        self.message_entries_bytes_max = *rng.pick(&[256, 4096, 1 << 20]);
        self.inflight_messages_max = *rng.pick(&[8, 64]);
        self.region_max_bytes = 1 << 20;
        self.engine_read = Nanos(election.0 / 60);
        self.balance = false;
        self.merge_small = false;
        self.operations = Vec::new();
        self.faults = super::some(rng, &[F::SlowDisk], &[F::SlowApply, F::Isolate, F::Pause]);
        self.fault_phase = election.times(30);
    }
}
