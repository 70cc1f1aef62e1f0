//! The cluster for guarded commits. It has no clients of its own, and is often fast, because the
//! races of interest need many commits.

use super::{SimConfig, TxnConfig, draw_disk, draw_network};
use crate::operations::OperationKind;
use crate::rng::Rng;
use crate::time::Nanos;

impl SimConfig {
    pub fn draw_for_guarded_commits(seed: u64, rng: &mut Rng) -> SimConfig {
        let mut config = SimConfig::draw_each(seed);
        config.tick = Nanos::millis(20);
        config.election_timeout_ticks = 10;
        let election = config.election_timeout();
        config.network = draw_network(rng, election);
        config.network.loss_per_mille /= 4;
        config.network.tail_per_mille /= 4;
        config.network.delay_max = Nanos::micros(*rng.pick(&[200, 1000, 5000]));
        config.disk = draw_disk(rng, election);
        config.disk.sync_mean = Nanos::micros(*rng.pick(&[50, 500, 3000]));
        config.disk.stall_per_mille /= 4;
        config.apply_mean = Nanos::micros(*rng.pick(&[20, 500, 2000]));
        config.fault_interval = election.times(rng.between(3, 15));
        config.operation_interval = election.times(rng.between(3, 15));
        config.region_max_bytes = 1 << 20;
        config.apply_transactions(rng);
        // With many splits, no request would stay in one region.
        config.operations.retain(|kind| *kind != OperationKind::SplitMany);
        config.fault_phase = Nanos::secs(8);
        config.scheduler_step_ms = *rng.pick(&[1, 100, 100]);
        config.txn = TxnConfig {
            keys: rng.between(2, 4),
            lock_ttl: Nanos::millis(*rng.pick(&[150, 400, 1000])),
            loss_per_mille: *rng.pick(&[0, 5, 30]),
            duplicate_per_mille: *rng.pick(&[0, 10, 30]),
            crash_per_mille: *rng.pick(&[0, 20, 60]),
            pause_per_mille: *rng.pick(&[0, 20, 60]),
            collection: rng.chance(500).then_some(Nanos::secs(1)),
            ..TxnConfig::none()
        };
        config
    }
}
