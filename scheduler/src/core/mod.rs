//! The scheduler's decisions, free of IO: the time is an argument (`now_ms`, Unix milliseconds) and
//! whatever must be persisted is returned as a [`Change`].
//!
//! **Two clocks.** Public methods take Unix time. Ages of heartbeats and timeouts of operators use
//! a monotonic time that is derived from it (`monotonic_time.rs`). In a function that has both
//! `unix_ms` and `now_ms`, the latter is the monotonic time.
//!
//! **Life of a change.** A method that returns a `Change` has only decided: the caller commits the
//! change to the journal, passes it to [`Scheduler::apply`], and only then responds. Changes are
//! made and applied one after the other, in one order. Methods that return no `Change` touch only
//! state that is persisted already or that may be lost in a restart (heartbeats).
//!
//! **Recovery.** [`Scheduler::open`] applies the records of the journal, skips the rest of the id
//! and timestamp windows, and returns the change that opens new ones.
//!
//! **Short calls.** Timestamps wait for every call. So one that reads many regions is a
//! [`walk::Walk`], and a tick looks at a bounded number of them.

mod admin;
mod boundary_text;
mod breaks;
mod cluster;
mod error;
mod gc;
mod ids;
#[cfg(test)]
mod model;
mod monotonic_time;
pub(crate) mod nodes;
mod operator;
mod overview;
mod placement;
mod record;
mod recovery;
mod revoked_names;
mod settings;
#[cfg(test)]
mod test_leader;
mod time_jumps;
mod tso;
mod upgrade;
pub(crate) mod walk;

use std::collections::BTreeMap;
use std::ops::Range;

use proto::flotillapb::{self, GcProgress, InitialPlan};
use proto::ids::RegionId;
use proto::internalpb::{NodeRecords, Opening};
use proto::metapb;

use self::breaks::GatewayContacts;
use self::cluster::regions::RegionTree;
use self::cluster::stores::Stores;
use self::gc::Barriers;
use self::ids::IdAllocator;
use self::monotonic_time::MonotonicTime;
use self::nodes::Nodes;
use self::overview::history::History;
use self::overview::work_history::WorkHistory;
use self::placement::schedule::ScheduleState;
use self::recovery::checkpoints::StoreReports;
use self::settings::Settings;
use self::time_jumps::TimeJumps;
use self::tso::TimestampOracle;
use self::upgrade::ServerVersions;

pub use self::boundary_text::boundary_key;
pub use self::breaks::restrict_history;
pub use self::cluster::bootstrap::sentinel;
pub use self::cluster::hosts::{host_label, share_host};
pub use self::cluster::region_info::{ExpectedData, Flow, RegionInfo};
pub use self::cluster::region_lookup::{AskedKeys, Library, RegionLookup};
pub use self::cluster::region_work::RegionWork;
pub use self::cluster::store::StoreInfo;
pub use self::error::Error;
pub use self::ids::ID_WINDOW;
pub use self::nodes::{Group, GroupChange};
pub use self::record::{Change, FORMAT, Key, Record, RecordError};
pub use self::recovery::{RecoveryPlan, plan_recovery};
pub use self::settings::config::Config;
pub(crate) use self::tso::TIME_MS_MAX;
pub use self::tso::{Timestamp, TimestampError};
pub use self::upgrade::ServerId;

/// Why a scheduler cannot start from the records it found.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("configuration: {0}")]
    Config(Error),
    /// The records were not written by a scheduler, or by one of another version.
    #[error("the data directory holds no scheduler state this version can read: {0}")]
    Foreign(String),
    #[error(transparent)]
    Clock(Error),
}

/// The complete state of the scheduler.
#[derive(Debug)]
pub struct Scheduler {
    config: Config,
    cluster_id: u64,
    ids: IdAllocator,
    timestamps: TimestampOracle,
    stores: Stores,
    nodes: Nodes,
    regions: RegionTree,
    /// Regions whose records are out of date, `None` for those that are gone. They are written
    /// together, and only when every key's region has reported, so that the records always cover
    /// the key space.
    unsaved: BTreeMap<RegionId, Option<metapb::Region>>,
    /// The recorded version of the layout.
    format: u64,
    server_versions: ServerVersions,
    plan: Option<InitialPlan>,
    safe_point: u64,
    barriers: Barriers,
    breaks: flotillapb::HistoryBreaks,
    registrations: flotillapb::Registrations,
    gateway_contacts: GatewayContacts,
    gc_progress: GcProgress,
    settings: Settings,
    settings_record: flotillapb::Settings,
    reports: StoreReports,
    /// Cluster id and address of the last store of another cluster that has called.
    foreign_store: Option<(u64, String)>,
    /// Paused balancers and when each resumes (Unix milliseconds, or `UNTIL_RESUMED`).
    pauses: BTreeMap<String, u64>,
    time: MonotonicTime,
    time_jumps: TimeJumps,
    schedule: ScheduleState,
    history: History,
    work_history: WorkHistory,
}

impl Scheduler {
    /// Starts from the journal's records. `fresh_cluster_id` should be random; it becomes the
    /// cluster's id if there is none yet. The returned change must be committed and applied before
    /// any request is served.
    pub fn open(
        config: Config,
        records: Vec<Record>,
        fresh_cluster_id: u64,
        now_ms: u64,
    ) -> Result<(Self, Change), OpenError> {
        config.validate().map_err(OpenError::Config)?;
        let mut change = Change::default();
        if records.is_empty() {
            if fresh_cluster_id == 0 {
                return Err(OpenError::Config(Error::invalid("cluster_id", "must not be 0")));
            }
            change.put(Record::Format(FORMAT));
            change.put(Record::ClusterId(fresh_cluster_id));
            if config.opening != Opening::Open {
                let opening = config.opening.into();
                change.put(Record::Nodes(NodeRecords { opening, ..NodeRecords::default() }));
            }
        } else {
            check_foreign(&records)?;
        }
        let settings = Settings::defaults(&config);
        let mut scheduler = Self {
            config,
            cluster_id: 0,
            ids: IdAllocator::new(),
            timestamps: TimestampOracle::default(),
            stores: Stores::default(),
            nodes: Nodes::default(),
            regions: RegionTree::default(),
            unsaved: BTreeMap::new(),
            format: FORMAT,
            server_versions: ServerVersions::default(),
            plan: None,
            safe_point: 0,
            barriers: Barriers::default(),
            breaks: flotillapb::HistoryBreaks::default(),
            registrations: flotillapb::Registrations::default(),
            gateway_contacts: GatewayContacts::default(),
            gc_progress: GcProgress::default(),
            settings,
            settings_record: flotillapb::Settings::default(),
            reports: StoreReports::default(),
            foreign_store: None,
            pauses: BTreeMap::new(),
            time: MonotonicTime::new(now_ms),
            time_jumps: TimeJumps::default(),
            schedule: ScheduleState::new(now_ms),
            history: History::default(),
            work_history: WorkHistory::default(),
        };
        for record in records {
            scheduler.apply_record(record, now_ms);
        }
        let needed = scheduler.cluster_version().active;
        if needed > scheduler.config.version {
            return Err(OpenError::Foreign(format!("it needs Flotilla {needed} or later")));
        }
        scheduler.history.begin(&scheduler.stores, &scheduler.settings, now_ms);
        scheduler.ids.skip_window();
        scheduler.timestamps.skip_window();
        scheduler.ids.maintain(&mut change);
        if scheduler.region_count() == 0 {
            // `initial_stores` may be lower than when the stores registered.
            let serving: Vec<_> = scheduler.stores.serving().collect();
            scheduler.plan_first_regions(&serving, &mut change);
        }
        scheduler.timestamps.extend(now_ms, &mut change).map_err(OpenError::Clock)?;
        scheduler.record_first_catch_up(now_ms, &mut change);
        Ok((scheduler, change))
    }

    /// Applies a change that was committed to the journal.
    pub fn apply(&mut self, change: Change, unix_ms: u64) {
        let now_ms = self.time.observe(unix_ms);
        for id in change.removals {
            self.regions.forget(id);
        }
        for record in change.puts {
            self.apply_record(record, now_ms);
        }
    }

    /// Adds regions that were left out of the records for [`Self::open`]. The stores could not call
    /// meanwhile, so everything that waits for them begins anew.
    pub(crate) fn load_regions(&mut self, regions: Vec<Record>, unix_ms: u64) {
        let now_ms = self.time.observe(unix_ms);
        for record in regions {
            self.apply_record(record, now_ms);
        }
        self.stores.count_as_heard(now_ms);
        self.reports.restart_wait(now_ms);
        self.schedule.restart_preparation(now_ms);
    }

    fn apply_record(&mut self, record: Record, now_ms: u64) {
        match record {
            Record::Format(format) => self.format = format,
            Record::ClusterId(id) => self.cluster_id = id,
            Record::IdWindow(end) => self.ids.apply(end),
            Record::TimestampWindow(end_ms) => self.timestamps.apply(end_ms),
            Record::SafePoint(safe_point) => self.safe_point = self.safe_point.max(safe_point),
            Record::Barriers(barriers) => self.barriers = Barriers::restore(barriers),
            Record::Breaks(breaks) => self.breaks = breaks,
            Record::Registrations(registrations) => self.registrations = registrations,
            Record::Nodes(records) => self.nodes.records = records,
            Record::GcProgress(progress) => self.gc_progress = progress,
            Record::Plan(plan) => self.plan = Some(plan),
            Record::Store(store) => {
                if self.plan.is_some() {
                    self.ids.skip_used(store.id);
                }
                self.stores.apply(store, now_ms);
            }
            Record::Region(region) => {
                self.skip_used_ids(&region);
                self.regions.restore(region, now_ms);
            }
            Record::Settings(set) => {
                self.config.adopt(&set);
                self.settings = Settings::restore(&self.config, &set);
                self.settings_record = set;
            }
            Record::ReportsTerm(term) => self.reports.apply(term),
            Record::Pauses(pauses) => {
                let pauses = pauses.pauses.into_iter();
                self.pauses = pauses.map(|pause| (pause.balancer, pause.until_ms)).collect();
            }
        }
    }

    /// Extends id and timestamp windows before they run out, and ends what has expired: call it
    /// several times a second.
    pub fn maintain(&mut self, now_ms: u64) -> Result<Change, Error> {
        let mut change = Change::default();
        self.ids.maintain(&mut change);
        // The window also measures the age of unconfirmed records, for the margin of their ids.
        if self.timestamps.is_in_use(now_ms)? || !self.has_confirmed_records() {
            self.timestamps.cover_present(&mut change);
        }
        self.record_flags(&mut change);
        self.maintain_upgrade(now_ms, &mut change);
        self.check_wait(now_ms, &mut change);
        self.maintain_history(now_ms, &mut change)?;
        Ok(change)
    }

    /// The cluster's id; never 0 once the first change is applied.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Allocates `count` timestamps and returns the largest; the others precede it without gaps in
    /// `logical`.
    pub fn timestamp(&mut self, count: u32, now_ms: u64) -> Result<Timestamp, TimestampError> {
        if self.awaits_stores() {
            return Err(TimestampError::AwaitsStores);
        }
        if self.time_jumps.gap_ms > 0 {
            return Err(TimestampError::AwaitsClock);
        }
        self.timestamps.take(count, now_ms)
    }

    /// Extends the window of timestamps, unless much of it is left.
    pub fn extend_timestamps(&mut self, now_ms: u64) -> Result<Change, Error> {
        let mut change = Change::default();
        self.timestamps.maintain(now_ms, &mut change)?;
        Ok(change)
    }

    /// Allocates ids from the persisted window; `None` if too few are left, or the window may be
    /// old.
    pub fn try_alloc_ids(&mut self, count: u64) -> Option<Range<u64>> {
        if self.awaits_stores() || self.reports.needs_id_margin() {
            return None;
        }
        self.ids.try_take(count)
    }

    /// Allocates ids that may be handed out once the change is applied.
    pub fn alloc_ids(&mut self, count: u64) -> (Change, Range<u64>) {
        let mut change = Change::default();
        self.skip_unconfirmed_ids();
        let ids = self.ids.take(count, &mut change);
        (change, ids)
    }
}

fn check_foreign(records: &[Record]) -> Result<(), OpenError> {
    let format = records.iter().find_map(|record| match record {
        Record::Format(format) => Some(*format),
        _ => None,
    });
    let has_cluster = records.iter().any(|record| matches!(record, Record::ClusterId(1..)));
    match format {
        Some(1..=FORMAT) if has_cluster => Ok(()),
        Some(1..=FORMAT) => Err(OpenError::Foreign("it has no cluster id".into())),
        Some(format) => Err(OpenError::Foreign(format!("its format is {format}"))),
        None => Err(OpenError::Foreign("it does not say which format it has".into())),
    }
}

#[cfg(test)]
mod tests;
