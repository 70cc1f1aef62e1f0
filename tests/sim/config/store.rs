//! The configuration of the simulated stores.

use super::{Profile, ReadMode, SimConfig};
use proto::ids::StoreId;
use raftstore::Config;

/// Converts the simulator's configuration to that of a store.
pub fn store_config(seed: u64, sim: &SimConfig) -> Config {
    let mut config = Config::new(1, StoreId::from(1));
    config.seed = seed;
    config.tick_ms = sim.tick.0 / 1_000_000;
    config.heartbeat_ticks = sim.heartbeat_interval_ticks;
    config.election_timeout_ticks = sim.election_timeout_ticks;
    config.reads = match sim.read_mode {
        ReadMode::ReadIndex => raftstore::config::ReadMode::ReadIndex,
        ReadMode::Lease | ReadMode::Mixed => raftstore::config::ReadMode::Lease,
    };
    config.clock_drift_percent_max = (sim.drift_ppm_max / 10_000).max(1);
    config.lease_ms = config.lease_ms_max().max(1);
    config.append_bytes_max = sim.message_entries_bytes_max.max(1);
    config.append_inflight_max = sim.inflight_messages_max;
    config.apply_bytes_max = sim.ready_committed_bytes_max;
    config.region_heartbeat_ticks = sim.report_ticks.max(1);
    config.region_max_bytes = sim.region_max_bytes;
    config.region_part_bytes = (sim.region_max_bytes / 2).max(1);
    config.split_check_ticks = 4;
    config.hibernate_ticks = sim.hibernate_ticks;
    config.sleeping_heartbeat_ticks = sim.report_ticks * 8;
    config.stale_check_ticks = sim.election_timeout_ticks * 2;
    config.merge_timeout_ticks = sim.merge_timeout_ticks;
    config.snapshot_keep_ticks = sim.election_timeout_ticks * 4;
    config.log_gc_ticks = 2;
    config.log_gc_count_limit = sim.log_gc_entries;
    config.log_gc_settled_limit = (sim.log_gc_entries / 2).max(1);
    if seed % 7 == 6 {
        config.log_gc_total_bytes = 0;
    }
    // The bounds in time of these two profiles assume that elections wait for no turn.
    let has_time_bounds = matches!(sim.profile, Profile::Availability | Profile::Overload);
    if seed % 5 == 4 && !has_time_bounds {
        config.elections_max = 1;
    }
    config.entry_cache_bytes_max = if seed.is_multiple_of(3) { 256 } else { 4 << 20 };
    if sim.profile == Profile::Overload {
        config.entry_cache_bytes_max = 256;
        config.old_entries_max = 6;
        config.unapplied_bytes_max = 1000;
        // Clients retry for longer than this, which is safe only without merges.
        config.session_life_ms = 2 * config.tick_ms * u64::from(sim.election_timeout_ticks);
    }
    config
}
