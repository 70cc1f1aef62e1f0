//! Store heartbeats: disk space, load and number of regions, at regular intervals.
//!
//! Capacity and available space are those of the file system that holds the data directory; used
//! space is the sum of the store's files. These and the number of regions are refreshed less often
//! than heartbeats are sent, because reading them is more expensive.
//!
//! A heartbeat also reports this machine's wall clock, and its answer brings the cluster's time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use metrics::Distribution;
use proto::metapb::{Impairment, NodeState};
use proto::pdpb::{DiskConditions, ErrorType, StoreActivity, StoreStats, TimeInterval, Timings};
use raftstore::worker::Router;
use raftstore::{RegionFilter, RegionStatus};
use tokio::time::Instant;
use transport::Identity;
use transport::Slots;

use super::cluster_rules::RulesSource;
use super::connections::Connections;
use super::disk_reserve::DiskReserve;
use super::disk_reserve::{self, FileSystem};
use super::processors::ProcessorTimes;
use super::region_heartbeats::RegionHeartbeats;
use crate::config::Config;
use crate::counters::{Class, now_us};
use crate::diagnostics::DiagnosticsService;
use crate::expiry_clock::ExpiryClock;
use crate::kv::service::METHODS;
use crate::scheduler_client::{SchedulerClient, SchedulerError};
use crate::wall_clock::{unix_now, unix_seconds};

/// Interval between reads of the disk space.
const SPACE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between queries of the store's status, which interrupt the store loop.
const STATUS_INTERVAL: Duration = Duration::from_secs(30);
/// While the scheduler does not know the time, the pause between heartbeats grows in these steps.
const TIME_RETRY_STEP: Duration = Duration::from_millis(10);

/// The sources of a store heartbeat's numbers.
pub(super) struct StatsSource {
    pub(super) store_id: u64,
    pub(super) incarnation: u64,
    pub(super) rules: RulesSource,
    pub(super) data_dir: PathBuf,
    /// Free space that takes no new data, and so is not reported as available.
    pub(super) low_water_bytes: u64,
    /// The reported capacity and available space are divided by this number.
    pub(super) stores_on_disk: u64,
    pub(super) diagnostics: DiagnosticsService,
    pub(super) region_heartbeats: Arc<RegionHeartbeats>,
    /// Snapshots being received.
    pub(super) receiving: Slots,
    /// It is set from the answers.
    pub(super) expiry_clock: ExpiryClock,
}

/// Sends heartbeats until the scheduler rejects this store; returns the rejection.
pub(super) async fn heartbeats(
    source: &StatsSource,
    scheduler: &SchedulerClient,
    period: Duration,
    log: &slog::Logger,
) -> SchedulerError {
    let start_time = u32::try_from(unix_seconds()).unwrap_or(u32::MAX);
    let StatsSource { store_id, incarnation, .. } = *source;
    let mut stats = StoreStats { store_id, incarnation, start_time, ..StoreStats::default() };
    stats.boundary_format = proto::boundary::FORMAT_ANY_BYTES;
    let mut space_read: Option<Instant> = None;
    let mut processor_times = None;
    let mut status_read: Option<Instant> = None;
    let is_old = |read: Option<Instant>, age| read.is_none_or(|at| at.elapsed() >= age);
    let mut last_sent = unix_seconds();
    let mut outage = OutageLog::default();
    let mut time_retry_pause = Duration::ZERO;
    let mut disk = DiskHistory::default();
    let started = Instant::now();
    let mut reading = Reading::take(&source.diagnostics);
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        if is_old(space_read, SPACE_INTERVAL) {
            source.read_disk_space(&mut stats).await;
            space_read = Some(Instant::now());
        }
        // The scheduler removes a store that reports to be empty, so that report is never cached.
        if stats.region_count == 0 || is_old(status_read, STATUS_INTERVAL) {
            source.read_store_status(&mut stats).await;
            status_read = Some(Instant::now());
        }
        let now = unix_seconds();
        source.update(&mut stats, TimeInterval { start_timestamp: last_sent, end_timestamp: now });
        let earlier = std::mem::replace(&mut reading, Reading::take(&source.diagnostics));
        stats.activity = Some(Box::new(reading.since(&earlier, period)));
        stats.disk_conditions = Some(disk.observe(&stats, started.elapsed().as_millis() as u64));

        stats.wall_ms = unix_now().0;
        let sent = source.expiry_clock.monotonic.now();
        let problems = source.diagnostics.info.kv.problem_table.report(now_us());
        match scheduler.heartbeat(stats.clone(), problems).await {
            Ok(response) if response.state() == NodeState::Removed => {
                let reason = "this store was removed from the cluster permanently; to join again, \
                    it needs an empty data directory";
                return SchedulerError::refused(ErrorType::StoreTombstone, reason);
            }
            Ok(response) => {
                source.expiry_clock.set(response.cluster_time.unwrap_or_default(), sent);
                if source.expiry_clock.now().is_none() {
                    time_retry_pause = period.min(time_retry_pause + TIME_RETRY_STEP);
                    interval.reset_after(time_retry_pause);
                }
                last_sent = now;
                outage.on_success(log);
            }
            Err(error) if error.is_transient() => outage.on_failure(&error, log),
            Err(refusal) => return refusal,
        }
        // The scheduler compares this with the requests of that heartbeat, so both are of the same
        // interval. Over a longer one, a burst that fills the machine would seem to leave room.
        processor_times = source.report_processors(processor_times);
    }
}

/// Logs an outage of the scheduler: each distinct reason once, and then its end.
#[derive(Default)]
struct OutageLog {
    since: Option<Instant>,
    logged_reasons: BTreeSet<String>,
}

impl OutageLog {
    fn on_failure(&mut self, error: &SchedulerError, log: &slog::Logger) {
        self.since.get_or_insert_with(Instant::now);
        if self.logged_reasons.insert(error.to_string()) {
            slog::warn!(log, "the scheduler is unreachable: the store keeps serving, \
                but regions are not moved, split or merged";
                "reason" => %error);
        }
    }

    fn on_success(&mut self, log: &slog::Logger) {
        self.logged_reasons.clear();
        if let Some(since) = self.since.take() {
            slog::info!(log, "the scheduler is reachable again";
                "after_seconds" => since.elapsed().as_secs());
        }
    }
}

impl StatsSource {
    pub(super) fn new(
        config: &Config,
        identity: Identity,
        diagnostics: &DiagnosticsService,
        connections: &Connections,
        receiving: &Slots,
        rules: RulesSource,
    ) -> StatsSource {
        StatsSource {
            store_id: identity.store_id.get(),
            incarnation: connections.incarnations.known.last().copied().unwrap_or_default(),
            rules,
            data_dir: config.data_dir.clone(),
            low_water_bytes: DiskReserve::new(config).low_water_bytes,
            stores_on_disk: config.stores_on_disk,
            diagnostics: diagnostics.clone(),
            region_heartbeats: connections.region_heartbeats.clone(),
            receiving: receiving.clone(),
            expiry_clock: ExpiryClock::start(),
        }
    }

    /// Updates the numbers that change with every heartbeat.
    fn update(&self, stats: &mut StoreStats, interval: TimeInterval) {
        let flow = self.region_heartbeats.take_flow();
        stats.bytes_written = flow.bytes_written;
        stats.keys_written = flow.keys_written;
        stats.bytes_read = flow.bytes_read;
        stats.keys_read = flow.keys_read;
        stats.split_limits = Some(self.rules.split_limits());
        stats.interval = Some(interval);
        stats.receiving_snap_count = saturate_u32(self.receiving.taken());
        stats.set_impairment(self.diagnostics.impairment());
        stats.is_busy = stats.impairment() == Impairment::Stalled;
        stats.silent_stores =
            self.diagnostics.store.iter().flat_map(Router::silent_stores).collect();
    }

    async fn read_store_status(&self, stats: &mut StoreStats) {
        let status = self.diagnostics.store_status(RegionFilter::Damaged).await;
        stats.is_empty = status.as_ref().is_some_and(|store| store.region_count == 0);
        if let Some(store) = status {
            stats.region_count = saturate_u32(store.region_count);
            stats.sending_snap_count = saturate_u32(store.snapshots_sending);
            stats.applying_snap_count = saturate_u32(store.snapshots_installing);
            stats.damaged_peers =
                store.regions.iter().filter_map(RegionStatus::damaged_peer).collect();
        }
    }

    /// Reports the use of the processors since an earlier reading. Returns the new reading.
    fn report_processors(&self, earlier: Option<ProcessorTimes>) -> Option<ProcessorTimes> {
        let times = ProcessorTimes::read()?;
        if let Some(machine) = earlier.and_then(|earlier| times.since(&earlier, self.store_id)) {
            self.region_heartbeats.report_machine(machine);
        }
        Some(times)
    }

    async fn read_disk_space(&self, stats: &mut StoreStats) {
        let dir = self.data_dir.clone();
        if let Ok(space) = tokio::task::spawn_blocking(move || Space::of(&dir)).await {
            let available_bytes = space.available_bytes.saturating_sub(self.low_water_bytes);
            stats.capacity = space.capacity_bytes / self.stores_on_disk;
            stats.available = available_bytes / self.stores_on_disk;
            stats.used_size = space.used_bytes;
        }
    }
}

fn saturate_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[derive(Clone, Copy, Debug, Default)]
struct Space {
    capacity_bytes: u64,
    available_bytes: u64,
    used_bytes: u64,
}

impl Space {
    /// Unknown values are 0: an in-memory store has no directory.
    fn of(dir: &Path) -> Space {
        let FileSystem { capacity_bytes, available_bytes } =
            FileSystem::of(dir).unwrap_or_default();
        // The reserve holds no data.
        let used_bytes = bytes_below(dir, DEPTH_MAX)
            .saturating_sub(bytes_of(&dir.join(disk_reserve::FILE_NAME)));
        Space { capacity_bytes, available_bytes, used_bytes }
    }
}

/// Depth of the directories that are counted; a store uses two levels.
const DEPTH_MAX: usize = 4;

fn bytes_below(dir: &Path, depth: usize) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() && depth > 0 => bytes_below(&entry.path(), depth - 1),
        Ok(metadata) if metadata.is_file() => metadata.len(),
        // The file was deleted meanwhile.
        _ => 0,
    };
    entries.flatten().map(size).sum()
}

fn bytes_of(file: &Path) -> u64 {
    std::fs::metadata(file).map_or(0, |metadata| metadata.len())
}

/// The histograms of requests and log syncs at one time.
struct Reading {
    at: Instant,
    reads: Distribution,
    writes: Distribution,
    syncs: Distribution,
}

impl Reading {
    fn take(process: &DiagnosticsService) -> Box<Reading> {
        let requests = &process.info.kv.request_times;
        let syncs = process.store.as_ref().map(|store| store.histograms().log_sync.distribution());
        Box::new(Reading {
            at: Instant::now(),
            reads: requests.of_class(METHODS, Class::Read),
            writes: requests.of_class(METHODS, Class::Write),
            syncs: syncs.unwrap_or_default(),
        })
    }

    fn since(&self, earlier: &Reading, period: Duration) -> StoreActivity {
        StoreActivity {
            heartbeat_ms: period.as_millis() as u64,
            interval_ms: (self.at - earlier.at).as_millis() as u64,
            memory_bytes: metrics::process::resident_bytes(std::process::id()),
            reads: Some(timings(&self.reads.since(&earlier.reads))),
            writes: Some(timings(&self.writes.since(&earlier.writes))),
            syncs: Some(timings(&self.syncs.since(&earlier.syncs))),
        }
    }
}

fn timings(times: &Distribution) -> Timings {
    Timings { count: times.count(), p50_us: times.quantile(0.5), p99_us: times.quantile(0.99) }
}

/// A heartbeat is slow if the median of its syncs is at least this.
const SLOW_SYNC_US: u64 = 100_000;
/// Slow heartbeats in a row that make a slow disk. Those without syncs do not count.
const SLOW_HEARTBEATS_MIN: u64 = 5;
/// Without syncs for this long, the speed of the disk is unknown again.
const SLOW_VALID_MS: u64 = 60_000;
/// With less available space than this, space is low. It is clamped to 5 to 10% of the disk.
const LOW_SPACE_BYTES: u64 = 10 << 30;

/// Decides from successive heartbeats whether the disk hangs, is slow or nearly full, and since
/// when. Its times are monotonic.
#[derive(Debug, Default)]
struct DiskHistory {
    stalled: Condition,
    low_space: Condition,
    slow: Option<SlowSyncs>,
}

#[derive(Clone, Copy, Debug, Default)]
struct SlowSyncs {
    first_ms: u64,
    last_ms: u64,
    heartbeats: u64,
    median_us: u64,
}

/// Remembers since when a condition has held without interruption.
#[derive(Debug, Default)]
struct Condition {
    since_ms: Option<u64>,
}

impl Condition {
    /// Returns for how many milliseconds the condition has held, or `None` if it does not hold.
    fn observe(&mut self, holds: bool, now_ms: u64) -> Option<u64> {
        if !holds {
            self.since_ms = None;
            return None;
        }
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        Some(now_ms - since_ms)
    }
}

impl DiskHistory {
    /// Extends or ends the series of slow heartbeats.
    fn observe_syncs(&mut self, syncs: Timings, now_ms: u64) {
        if syncs.p50_us < SLOW_SYNC_US {
            self.slow = None;
            return;
        }
        let slow = self.slow.get_or_insert(SlowSyncs { first_ms: now_ms, ..Default::default() });
        slow.last_ms = now_ms;
        slow.heartbeats += 1;
        slow.median_us = syncs.p50_us;
    }

    fn observe(&mut self, stats: &StoreStats, now_ms: u64) -> DiskConditions {
        if self.slow.is_some_and(|slow| now_ms - slow.last_ms > SLOW_VALID_MS) {
            self.slow = None;
        }
        if let Some(activity) = &stats.activity
            && let Some(syncs) = activity.syncs
            && syncs.count > 0
        {
            self.observe_syncs(syncs, now_ms);
        }
        let slow = self.slow.filter(|slow| slow.heartbeats >= SLOW_HEARTBEATS_MIN);
        let is_low =
            stats.available < LOW_SPACE_BYTES.clamp(stats.capacity / 20, stats.capacity / 10);
        DiskConditions {
            stalled_ms: self.stalled.observe(stats.is_busy, now_ms),
            slow_ms: slow.map(|slow| now_ms - slow.first_ms),
            sync_us: slow.map_or(0, |slow| slow.median_us),
            low_space_ms: self.low_space.observe(is_low, now_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_space_of_the_files_and_of_the_file_system() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("db")).expect("a directory");
        std::fs::write(dir.path().join("db/1.sst"), [0; 1000]).expect("a file");
        std::fs::write(dir.path().join("lock"), [0; 24]).expect("a file");
        std::fs::write(dir.path().join(disk_reserve::FILE_NAME), [0; 500]).expect("a file");
        let space = Space::of(dir.path());
        assert_eq!(space.used_bytes, 1024);
        assert!(space.capacity_bytes > 0 && space.available_bytes <= space.capacity_bytes);
        let absent = Space::of(&dir.path().join("not/yet"));
        assert_eq!(absent.used_bytes, 0);
        assert_eq!(absent.capacity_bytes, space.capacity_bytes);
    }

    /// The result after one heartbeat per second with these medians; 0 stands for no sync.
    fn slow_ms(medians_ms: &[u64]) -> Option<u64> {
        let mut history = DiskHistory::default();
        let mut slow_ms = None;
        for (second, &ms) in (0..).zip(medians_ms) {
            let syncs = Some(Timings { count: ms.min(1), p50_us: ms * 1000, p99_us: 900_000 });
            let activity = Some(Box::new(StoreActivity { syncs, ..Default::default() }));
            let stats = StoreStats { activity, ..Default::default() };
            slow_ms = history.observe(&stats, second * 1000).slow_ms;
        }
        slow_ms
    }

    #[test]
    fn a_disk_is_slow_after_five_slow_heartbeats_until_a_fast_one_or_an_idle_minute() {
        assert_eq!(slow_ms(&[200; 4]), None);
        assert_eq!(slow_ms(&[1, 200, 0, 200, 200, 200, 200, 0]), Some(6000));
        assert_eq!(slow_ms(&[200, 200, 200, 200, 200, 99, 200]), None);
        assert_eq!(slow_ms(&[&[200; 5][..], &[0; 61]].concat()), None);
    }

    #[test]
    fn the_age_of_a_condition_begins_anew_after_it_has_ended() {
        let mut history = DiskHistory::default();
        let ages = [(1, 99), (3, 99), (4, 100), (5, 0)].map(|(now_ms, available)| {
            let stats = StoreStats { capacity: 1000, available, ..Default::default() };
            history.observe(&stats, now_ms).low_space_ms
        });
        assert_eq!(ages, [Some(0), Some(2), None, Some(0)]);
    }
}
