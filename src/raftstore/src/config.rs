//! Settings of a store, checked once when it opens.
//!
//! # The longest safe lease
//! A peer that has restarted has forgotten its binding, and one that a split has created has none.
//! The first does not vote, and neither campaigns, during `election_timeout_ticks` of its own
//! ticks. Its first tick may come at once, and the store accepts ticks a little early
//! ([`TICK_SLACK_DIVISOR`]), so the guaranteed time is `(election_timeout_ticks - 1.5) * tick`, by
//! the follower's clock. The leader measures the lease by *its* clock. Both clocks may be off by
//! `clock_drift_percent_max`, in opposite directions. Hence `lease_ms <= (election_timeout_ticks -
//! 1.5) * tick_ms * (100 - drift) / (100 + drift)`.
//!
//! A shorter lease makes failover faster: the followers of a store that has failed wait only for
//! its lease, not for their election timeout.

use std::time::Duration;

use proto::ids::StoreId;
use proto::limits::SESSION_LIFE_MS;
pub use settings::ConfigError;
use settings::{Declared, check_max};

/// A tick is accepted up to `tick / 4` early, because timers of operating systems jitter.
pub const TICK_SLACK_DIVISOR: u32 = 4;

/// Maximum size of a log entry that merges several waiting writes of a region.
pub const MERGED_BYTES_MAX: usize = 512 << 10;

/// Maximum number of requests in a log entry that merges several writes.
pub const MERGED_REQUESTS_MAX: usize = 1024;

/// Maximum size of a region's writes that wait to be proposed. Further writes are refused as busy,
/// and clients retry after a pause. Reached only while Raft's limit on uncommitted entries holds
/// proposals back.
pub const QUEUED_WRITES_BYTES_MAX: usize = 64 << 20;

/// Maximum number of a store's reads that wait for pings, and of a region's reads that wait for a
/// read index. Further reads are refused as not ready.
pub const WAITING_READS_MAX: usize = 64 << 10;

/// Maximum number of a region's unconfirmed ReadIndex rounds. Further reads wait for the next
/// round.
pub const READ_ROUNDS_MAX: usize = 4;

/// Ticks after which a read that no quorum has confirmed fails.
pub(crate) const READ_DEADLINE_TICKS: u32 = 30;

/// Minimum number of ticks between two reports that a store is unreachable.
pub(crate) const UNREACHABLE_REPORT_TICKS: u32 = 10;

/// Maximum size of the old entries that a leader reads at once for a follower that lags.
pub(crate) const OLD_ENTRIES_BYTES_MAX: u64 = 1 << 20;

/// The size that such a read may have however short the log seems, because that is an estimate.
pub(crate) const OLD_ENTRIES_BYTES_MIN: u64 = 64 << 10;

/// Small multiples of the election timeout must fit into 32 bits as ticks.
const ELECTION_TICKS_MAX: u32 = 1_000_000_000;
/// Small multiples of the election timeout must fit into 64 bits as nanoseconds.
const ELECTION_MS_MAX: u64 = 1_000_000_000_000;

/// The scheduler gives up the operator of a region whose leader has not reported for this long.
pub const REPORT_TIMEOUT_MS: u64 = 150_000;

/// How a leader proves for a linearizable read that it still leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReadMode {
    /// The leader asks a majority after the read has arrived, and trusts no clock.
    #[default]
    ReadIndex,
    /// The leader relies on earlier answers for the length of a lease. A machine whose clock stands
    /// still while it is paused may then serve old data.
    Lease,
}

settings::declare! {
    #[derive(Clone, Debug, PartialEq)]
    pub struct Config {
        /// Milliseconds per Raft tick.
        tick_ms: u64 = 50, min = 1;
        /// Ticks between the pings of two stores, and between the heartbeats of a leader that
        /// waits.
        heartbeat_ticks: u32 = 2, min = 1;
        /// Ticks without a leader before an election; the actual number is random, up to twice
        /// this, and less if the leader's store has failed.
        election_timeout_ticks as election_ticks: u32 = 12, max = ELECTION_TICKS_MAX;
        /// How a leader proves that it still leads: read-index asks a majority for each read; lease
        /// is faster, and only for machines that are never paused.
        reads: ReadMode = ReadMode::ReadIndex;
        /// Number of applied entries above which a region's Raft log is compacted, even if it is
        /// smaller than the region.
        log_gc_count_limit as log_gc_count: u64 = 1_000_000, min = 1;
        /// Size of all Raft logs that are kept for peers that lag; absent peers may cause half of
        /// it. Beyond it, they get snapshots.
        log_gc_total_bytes: u64 = 4 << 30;
        /// Maximum snapshots sent concurrently.
        snapshot_sends_max: usize = 4, min = 1;
        /// Maximum snapshots installed concurrently.
        snapshot_installs_max: usize = 2, min = 1;
        /// Size of keys and values above which a region is split; with this default, the cluster's
        /// setting of the same name counts, if it is set.
        region_max_bytes: u64 = 64 << 20, min = 1;
        /// Target size of the regions after a split; 0: three quarters of region_max_bytes.
        region_part_bytes: u64 = 0;
        /// Number of keys above which a region is split.
        region_max_keys: u64 = 640_000, min = 1;
        /// Target number of keys after a split; 0: three quarters of region_max_keys.
        region_part_keys: u64 = 0;
        /// Sustained requests per second above which a region is split, even if the stores are
        /// equally busy; 0: never split by load, not even to relieve a store.
        split_requests_per_second: u64 = 30_000;
        /// Ticks between the reports of a region's leader to the scheduler.
        region_heartbeat_ticks: u32 = 200, min = 1;
        /// Ticks without activity after which a region counts as idle (asleep): it frees its cached
        /// entries and reports less often, but keeps its lease; 0: never.
        hibernate_ticks: u32 = 40;
        /// Ticks between the reports of an idle region's leader to the scheduler.
        sleeping_heartbeat_ticks: u32 = 1200, min = 1;
    }
    internal {
        /// Messages of other clusters are dropped.
        cluster_id: u64 = 0;
        store_id: StoreId = StoreId::new(0);
        /// Seed for election timeouts and for the ids of support. It must differ at each start:
        /// otherwise leaders would rely on bindings that this store has forgotten.
        seed: u64 = 0;

        /// Duration of a lease; the module header has the upper limit.
        lease_ms: u64 = 400, min = 1;
        /// Maximum deviation of any store's clock from real time.
        clock_drift_percent_max: u64 = 10;
        /// Ticks between checks of a region's growth and load. A region is split by load after ten
        /// such periods above `split_requests_per_second`.
        split_check_ticks: u32 = 20, min = 1;
        /// Ticks without a leader after which a peer asks whether it is still a member, and between
        /// two such requests.
        stale_check_ticks: u32 = 120, min = 1;
        /// Elections of one kind that this store has under way. Their work must take far less
        /// than an election timeout, even on a busy machine.
        elections_max: usize = 256, min = 1;

        /// Bytes of entries in one append message.
        append_bytes_max: u64 = 1 << 20, min = 1;
        /// Append messages in flight to one follower.
        append_inflight_max: usize = 256, min = 1;
        /// Bytes of a region's uncommitted entries.
        uncommitted_bytes_max: u64 = 32 << 20, min = 1;
        /// Bytes of a region's committed entries that are given to the applier at once.
        apply_bytes_max: u64 = 4 << 20, min = 1;
        /// Bytes of entries, of all regions, that wait for the applier. Above it, followers defer
        /// acknowledgements, so that leaders send no more. Above twice as much, counting entries
        /// that wait for the disk, they drop appends.
        unapplied_bytes_max: u64 = 64 << 20;
        /// Number of old entries that a leader reads at once for a follower that lags.
        old_entries_max: usize = 512, min = 1;
        /// Bytes of a region's entries kept in memory, in addition to those not yet written.
        entry_cache_bytes_max: usize = 4 << 20;
        /// Bytes of the entry caches of all regions; those that are not idle get equal shares.
        entry_caches_bytes_max: usize = 32 << 20;

        /// Ticks between checks of the log's length.
        log_gc_ticks: u32 = 20, min = 1;
        /// Number of applied entries that all peers have, above which they are compacted. It is
        /// low, so that the engine can drop most entries before it flushes them. Large entries
        /// count once for each 8 KiB.
        log_gc_settled_limit: u64 = 32, min = 1;
        /// For a live follower that lags, the log's limits are multiplied by this factor.
        log_gc_lag_factor: u64 = 4, min = 1;

        /// Ticks after which a snapshot that Raft never fetched is dropped.
        snapshot_keep_ticks: u32 = 100;
        /// Ticks after which a merge that waits for a peer is rolled back.
        merge_timeout_ticks: u32 = 200, min = 1;
        /// Time after its last use until a session may expire. Clients rely on the default.
        session_life_ms: u64 = SESSION_LIFE_MS, min = 1;
    }
}

impl Config {
    pub fn new(cluster_id: u64, store_id: StoreId) -> Config {
        Config::default().for_store(cluster_id, store_id)
    }

    pub fn for_store(self, cluster_id: u64, store_id: StoreId) -> Config {
        Config { cluster_id, store_id, seed: store_id.get(), ..self }
    }

    /// Checks all limits. The error names the field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let refuse = |field, reason: String| Err(ConfigError { field, reason });
        if self.cluster_id == 0 {
            return refuse("cluster_id", "must not be 0".to_owned());
        }
        if self.store_id.get() == 0 {
            return refuse("store_id", "must not be 0".to_owned());
        }
        self.validate_settings()?;
        check_max("clock_drift_percent_max", self.clock_drift_percent_max, 50)?;
        let lease_ms_max = self.lease_ms_max();
        if self.reads == ReadMode::Lease && self.lease_ms > lease_ms_max {
            let reason = format!("must be at most {lease_ms_max} with these timeouts");
            return refuse("lease_ms", reason);
        }
        Ok(())
    }

    /// Checks what operators set. Afterwards a lease can be computed without overflow.
    pub fn validate_settings(&self) -> Result<(), ConfigError> {
        self.check_limits()?;
        if self.election_timeout_ticks <= self.heartbeat_ticks.saturating_mul(2) {
            let reason = "must be more than twice heartbeat_ticks".to_owned();
            return Err(ConfigError { field: "election_ticks", reason });
        }
        let tick_ms_max = ELECTION_MS_MAX / u64::from(self.election_timeout_ticks);
        check_max("tick_ms", self.tick_ms, tick_ms_max)?;
        for (field, part, max) in [
            ("region_part_bytes", self.region_part_bytes, self.region_max_bytes),
            ("region_part_keys", self.region_part_keys, self.region_max_keys),
        ] {
            if part > max {
                let reason = format!("must be at most {max}, the largest a region may be");
                return Err(ConfigError { field, reason });
            }
        }
        Ok(())
    }

    /// Returns the bytes of each region that a split by size aims at.
    pub(crate) fn part_bytes(&self) -> u64 {
        split_target(self.region_part_bytes, self.region_max_bytes)
    }

    /// Returns the keys of each region that a split by size aims at.
    pub(crate) fn part_keys(&self) -> u64 {
        split_target(self.region_part_keys, self.region_max_keys)
    }

    /// The longest lease that is safe with these timeouts; see the module header.
    pub fn lease_ms_max(&self) -> u64 {
        let half_ticks = u64::from(2 * self.election_timeout_ticks).saturating_sub(3);
        let drift = self.clock_drift_percent_max.min(99);
        half_ticks * self.tick_ms * (100 - drift) / (2 * (100 + drift))
    }

    /// The lease that this store tells the others. Without lease reads, `lease_ms` may be longer.
    pub(crate) fn announced_lease_ms(&self) -> u32 {
        u32::try_from(self.lease_ms.min(self.lease_ms_max())).unwrap_or(u32::MAX)
    }

    /// A number that is far from that of any other process, so that ids can be counted up from it.
    pub(crate) fn process_id(&self) -> u64 {
        self.seed_for(0)
    }

    /// One seed for each region of each store (the finalizer of SplitMix64 over the three numbers).
    pub(crate) fn seed_for(&self, region: u64) -> u64 {
        let mut x = self.seed;
        for part in [self.store_id.get(), region] {
            x = x.wrapping_add(0x9e37_79b9_7f4a_7c15).wrapping_add(part);
            x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            x ^= x >> 31;
        }
        x
    }

    pub fn tick(&self) -> Duration {
        Duration::from_millis(self.tick_ms)
    }

    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.tick().saturating_mul(self.election_timeout_ticks)
    }

    /// How long another store's `lease` may last by this store's clock.
    pub(crate) fn with_drift(&self, lease: Duration) -> Duration {
        let drift = self.clock_drift_percent_max.min(99);
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(lease_ms.saturating_mul(100 + drift).div_ceil(100 - drift))
    }
}

fn split_target(given: u64, max: u64) -> u64 {
    if given == 0 { (max / 4 * 3).max(1) } else { given }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        Config::new(1, StoreId::from(1))
    }

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(config().validate(), Ok(()));
    }

    #[test]
    fn a_lease_that_could_outlast_the_election_timeout_is_refused() {
        let mut config = Config { reads: ReadMode::Lease, ..config() };
        config.lease_ms = config.lease_ms_max();
        assert_eq!(config.validate(), Ok(()));
        config.lease_ms += 1;
        assert_eq!(config.validate().map_err(|e| e.field), Err("lease_ms"));
        config.reads = ReadMode::ReadIndex;
        assert_eq!(config.validate(), Ok(()), "without leases the length does not matter");
    }

    #[test]
    fn the_split_target_defaults_to_three_quarters_of_the_maximum() {
        let part = |region_max_bytes, region_part_bytes| {
            Config { region_max_bytes, region_part_bytes, ..config() }.part_bytes()
        };
        assert_eq!((part(1 << 20, 0), part(1 << 20, 77), part(1, 0)), (3 << 18, 77, 1));
    }

    #[test]
    fn the_error_names_the_field() {
        let mut config = config();
        config.log_gc_ticks = 0;
        let error = config.validate().unwrap_err();
        assert_eq!(error.to_string(), "setting `log_gc_ticks` must be at least 1");
        config = Config { election_timeout_ticks: 4, ..self::config() };
        assert_eq!(config.validate().map_err(|e| e.field), Err("election_ticks"));
    }
}
