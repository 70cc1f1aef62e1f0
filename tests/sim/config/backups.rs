//! The clusters of a backup drill. Its commands have fixed intervals of some seconds, so these
//! clusters run for long, with few ticks and a light load.

use super::{SimConfig, TxnConfig, draw_disk, draw_network};
use crate::faults::FaultKind;
use crate::rng::Rng;
use crate::time::Nanos;

impl SimConfig {
    pub fn draw_for_backups(seed: u64, rng: &mut Rng) -> SimConfig {
        let mut config = SimConfig::draw_each(seed);
        // Backup commands call the leaders directly.
        config.forwards_support = false;
        config.tick = Nanos::millis(50);
        config.election_timeout_ticks = 10;
        let election = config.election_timeout();
        config.network = draw_network(rng, election);
        config.disk = draw_disk(rng, election);
        config.fault_interval = election.times(rng.between(2, 10));
        config.operation_interval = election.times(rng.between(4, 16));
        config.region_max_bytes = config.region_max_bytes.max(2_000);
        config.apply_transactions(rng);
        config.faults.push(FaultKind::PauseScheduler);
        config.txn = TxnConfig {
            clients: 2,
            think_time: Nanos::millis(200),
            lock_ttl: Nanos::secs(1),
            collection: Some(Nanos::secs(3)),
            watchers: 0,
            // Losses and destroyed ranges break the sums and indexes that a survey checks.
            survey_per_mille: 0,
            // These clients would not report a destroyed range to the scheduler, and a lock that
            // nobody can resolve stops every backup.
            destroy_per_mille: 0,
            faulty_per_mille: 0,
            table_per_mille: 0,
            ..TxnConfig::draw(rng, &config)
        };
        // The smallest notes hold no change, and the largest ones hold all of a drill.
        config.change_notes_bytes = Some(1 << rng.between(7, 17));
        config
    }
}
