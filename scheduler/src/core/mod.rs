//! The scheduler's decisions, free of IO: the time is an argument (`now_ms`, Unix milliseconds) and
//! whatever must be persisted is returned as a [`Change`].
//!
//! **Life of a change.** A method that returns a `Change` has only decided: the caller commits the
//! change to the journal, passes it to [`Scheduler::apply`], and only then responds. Changes are
//! made and applied one after the other, in one order. Methods that return no `Change` touch only
//! state that is persisted already or that may be lost in a restart (heartbeats).
//!
//! **Recovery.** [`Scheduler::open`] applies every record of the journal, skips the rest of the id
//! and timestamp windows, and returns the change that opens new ones.

mod admin_operators;
mod admin_requests;
mod balance;
mod blocked_moves;
mod bootstrap;
mod boundary_format;
mod builder;
mod capacity;
mod checkers;
mod checkpoints;
mod cluster_flags;
mod config;
mod directory_check;
mod due_splits;
mod error;
mod event_groups;
mod gc;
mod history;
mod ids;
mod liveness;
#[cfg(test)]
mod model;
mod monotonic_time;
mod operator;
mod operator_controller;
mod overview;
mod placement;
mod record;
mod recovery;
mod region_events;
mod region_info;
mod region_lookup;
mod region_queries;
mod regions;
mod repair_queue;
mod scatter;
mod schedule;
mod settings;
mod size_checkers;
mod step;
mod store_activity;
mod store_changes;
mod store_condition;
mod store_loads;
mod store_state;
mod stores;
mod stuck_work;
#[cfg(test)]
mod test_leader;
mod tso;
mod views;
mod waiting_copy;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proto::flotillapb::{self, GcProgress, InitialPlan};
use proto::ids::{RegionId, StoreId};
use proto::{metapb, pdpb};

pub use self::bootstrap::sentinel;
pub use self::config::Config;
pub use self::error::Error;
pub use self::ids::ID_WINDOW;
pub use self::placement::WAITING_FOR_LIMITS;
pub use self::record::{Change, FORMAT, Key, Record, RecordError};
pub use self::recovery::{RecoveryPlan, plan_recovery};
pub use self::region_info::{Flow, RegionInfo};
pub use self::region_lookup::{AskedKeys, Library, RegionLookup};
pub use self::stores::StoreInfo;
pub use self::tso::{Timestamp, TimestampError};

use self::checkpoints::StoreReports;
use self::gc::Barriers;
use self::history::History;
use self::ids::IdAllocator;
use self::monotonic_time::MonotonicTime;
use self::record::FORMAT_ANY_BOUNDARY;
use self::regions::RegionTree;
use self::schedule::ScheduleState;
use self::settings::Settings;
use self::stores::Stores;
use self::tso::TimestampOracle;

/// Most regions that one split may create.
const SPLIT_COUNT_MAX: u32 = 1024;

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
    regions: RegionTree,
    /// Regions whose records are out of date, `None` for those that are gone. They are written
    /// together, and only when every key's region has reported, so that the records always cover
    /// the key space.
    unsaved: BTreeMap<RegionId, Option<metapb::Region>>,
    /// Whether regions may have boundaries that are not memcomparable encodings.
    allows_any_boundary: bool,
    plan: Option<InitialPlan>,
    safe_point: u64,
    barriers: Barriers,
    gc_progress: GcProgress,
    /// Stores that reported that no data would be collected at a later safe point.
    gc_idle: BTreeSet<StoreId>,
    settings: Settings,
    settings_record: flotillapb::Settings,
    reports: StoreReports,
    /// Cluster id and address of the last store of another cluster that has called.
    foreign_store: Option<(u64, String)>,
    /// Paused balancers and when each resumes (Unix milliseconds; 0: never).
    pauses: BTreeMap<String, u64>,
    time: MonotonicTime,
    schedule: ScheduleState,
    history: History,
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
            regions: RegionTree::default(),
            unsaved: BTreeMap::new(),
            allows_any_boundary: false,
            plan: None,
            safe_point: 0,
            barriers: Barriers::default(),
            gc_progress: GcProgress::default(),
            gc_idle: BTreeSet::new(),
            settings,
            settings_record: flotillapb::Settings::default(),
            reports: StoreReports::default(),
            foreign_store: None,
            pauses: BTreeMap::new(),
            time: MonotonicTime::new(now_ms),
            schedule: ScheduleState::new(now_ms),
            history: History::default(),
        };
        for record in records {
            scheduler.apply_record(record, now_ms);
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
        Ok((scheduler, change))
    }

    /// Applies a change that was committed to the journal.
    pub fn apply(&mut self, change: Change, now_ms: u64) {
        let now_ms = self.time.observe(now_ms);
        for id in change.removals {
            self.regions.forget(id);
        }
        for record in change.puts {
            self.apply_record(record, now_ms);
        }
    }

    fn apply_record(&mut self, record: Record, now_ms: u64) {
        match record {
            Record::Format(format) => self.allows_any_boundary |= format == FORMAT_ANY_BOUNDARY,
            Record::ClusterId(id) => self.cluster_id = id,
            Record::IdWindow(end) => self.ids.apply(end),
            Record::TimestampWindow(end_ms) => self.timestamps.apply(end_ms),
            Record::SafePoint(safe_point) => self.safe_point = self.safe_point.max(safe_point),
            Record::Barriers(barriers) => self.barriers = Barriers::restore(barriers),
            Record::GcProgress(progress) => self.gc_progress = progress,
            Record::Plan(plan) => self.plan = Some(plan),
            Record::Store(store) => {
                if self.plan.is_some() {
                    self.ids.skip_used(store.id);
                }
                self.stores.apply(store, now_ms);
            }
            Record::Region(region) => {
                // Records that were recovered from the stores have the first format.
                self.allows_any_boundary |= !proto::boundary::is_encoded(&region);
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

    /// Extends id and timestamp windows before they run out: call it several times a second.
    pub fn maintain(&mut self, now_ms: u64) -> Result<Change, Error> {
        let mut change = Change::default();
        self.ids.maintain(&mut change);
        self.timestamps.maintain(now_ms, &mut change)?;
        self.record_flags(&mut change);
        self.check_wait(now_ms, &mut change);
        Ok(change)
    }

    /// The cluster's id; never 0 once the first change is applied.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    // ---- timestamps and ids ---------------------------------------------------------------------

    /// Allocates `count` timestamps and returns the largest; the others precede it without gaps in
    /// `logical`.
    pub fn timestamp(&mut self, count: u32, now_ms: u64) -> Result<Timestamp, TimestampError> {
        if self.awaits_stores() {
            return Err(TimestampError::AwaitsStores);
        }
        self.timestamps.take(count, now_ms)
    }

    pub fn extend_timestamps(&mut self, now_ms: u64) -> Result<Change, Error> {
        let mut change = Change::default();
        self.timestamps.extend(now_ms, &mut change)?;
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

    // ---- stores and bootstrap -------------------------------------------------------------------

    /// Registers a store. Plans the first regions if this is the last of the `initial_stores`.
    pub fn put_store(&mut self, store: metapb::Store, now_ms: u64) -> Result<Change, Error> {
        let now_ms = self.time.observe(now_ms);
        let mut change = Change::default();
        self.check_boundary_format(&store)?;
        let id = StoreId::new(store.id);
        let disconnect_ms = self.settings.store_disconnect_ms;
        let mut serving: Vec<_> = self.stores.serving().collect();
        for record in self.stores.register(store, now_ms, disconnect_ms)? {
            let (other, up) = (record.id.into(), record.state == metapb::StoreState::Up as i32);
            serving.retain(|&known| known != other);
            if up {
                serving.push(other);
            }
            change.put(Record::Store(record));
        }
        self.stores.touch(id, now_ms);
        serving.sort();
        self.plan_first_regions(&serving, &mut change);
        Ok(change)
    }

    /// A store sends no heartbeats before the first regions are planned; its questions for them
    /// count instead.
    pub fn note_waiting_store(&mut self, store: StoreId, now_ms: u64) {
        if self.plan.is_none() {
            let now_ms = self.time.observe(now_ms);
            self.stores.touch(store, now_ms);
        }
    }

    fn plan_first_regions(&mut self, serving: &[StoreId], change: &mut Change) {
        if self.plan.is_none() && serving.len() >= self.config.initial_stores as usize {
            self.ids.skip_used(self.config.region_ids_above);
            let ids = self.ids.take(bootstrap::ids_wanted(self.config.replicas), change);
            let plan = bootstrap::plan(serving, self.config.replicas, ids);
            for region in &plan.regions {
                change.put(Record::Region(region.clone()));
            }
            change.put(Record::Plan(plan));
        }
    }

    /// Applies a store heartbeat; returns the state that the store should have.
    pub fn store_heartbeat(
        &mut self,
        stats: pdpb::StoreStats,
        now_ms: u64,
    ) -> Result<metapb::NodeState, Error> {
        let now_ms = self.time.observe(now_ms);
        self.stores.heartbeat(stats, now_ms)
    }

    /// A store by its id, in whatever state.
    pub fn store(&self, id: StoreId) -> Option<&StoreInfo> {
        self.stores.get(id)
    }

    /// All stores ever registered, ordered by id.
    pub fn stores(&self) -> impl Iterator<Item = &StoreInfo> {
        self.stores.iter()
    }

    pub fn is_bootstrapped(&self) -> bool {
        self.plan.is_some()
    }

    /// The numbers of serving stores and of stores that the first regions need.
    pub fn stores_awaited(&self) -> (u32, u32) {
        (self.stores.serving().count() as u32, self.config.initial_stores)
    }

    /// The first regions that have a peer on this store; `None` before they are planned.
    pub fn initial_regions(&self, store: StoreId) -> Result<Option<Vec<metapb::Region>>, Error> {
        self.stores.get(store).ok_or(Error::StoreUnknown(store))?;
        let here =
            |region: &&metapb::Region| region.peers.iter().any(|peer| peer.store_id == store.get());
        let plan = self.plan.as_ref();
        Ok(plan.map(|plan| plan.regions.iter().filter(here).cloned().collect()))
    }

    // ---- regions --------------------------------------------------------------------------------

    /// Applies a region heartbeat. The new state is valid at once; the change only persists it, and
    /// is empty if the region's metadata did not change ([`Self::knows_region`]). The instruction,
    /// if there is one, goes back to the sender.
    pub fn region_heartbeat(
        &mut self,
        report: RegionInfo,
        now_ms: u64,
    ) -> Result<(Change, Option<pdpb::RegionHeartbeatResponse>), Error> {
        let unix_ms = now_ms;
        let now_ms = self.time.observe(now_ms);
        self.check_leader(&report)?;
        let mut change = Change::default();
        let id = report.id();
        self.apply_report(RegionInfo { last_heartbeat_ms: now_ms, ..report }, &mut change, now_ms)?;
        Ok((change, self.schedule_region(id, unix_ms, now_ms)))
    }

    /// Whether a heartbeat with this metadata would change nothing that is persisted.
    pub fn knows_region(&self, meta: &metapb::Region) -> bool {
        self.regions.by_id(meta.id.into()).is_some_and(|known| known.meta == *meta)
    }

    /// Applies the regions created by a split, all at once. The store that led the old region is
    /// assumed to lead the new ones.
    pub fn report_split(&mut self, regions: Vec<metapb::Region>) -> Result<Change, Error> {
        let now_ms = self.time.now_ms();
        let mut change = Change::default();
        for region in &regions {
            regions::validate(region)?;
        }
        let old_leader = |part: &metapb::Region| self.regions.by_id(part.id.into())?.leader;
        let leader_store = regions.iter().find_map(old_leader).map(|leader| leader.store_id);
        for meta in regions {
            let mut known = self.regions.by_id(meta.id.into()).cloned().unwrap_or_default();
            // The store that led the old region campaigns for the new ones at once, and some
            // clients cannot wait for a region's first heartbeat to learn its leader.
            let there = meta.peers.iter().find(|peer| Some(peer.store_id) == leader_store);
            known.leader = known.leader.or(there.copied());
            if known.last_heartbeat_ms > 0 {
                // A peer added in the meantime is pending until the leader reports that it has the
                // data.
                let before = |id: u64| known.meta.peers.iter().any(|peer| peer.id == id);
                let new: Vec<_> =
                    meta.peers.iter().filter(|peer| !before(peer.id)).copied().collect();
                known.pending_peers.extend(new);
            }
            match self.apply_report(RegionInfo { meta, ..known }, &mut change, now_ms) {
                // A heartbeat was faster; the other regions of the split still count.
                Ok(()) | Err(Error::RegionStale { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(change)
    }

    fn apply_report(
        &mut self,
        report: RegionInfo,
        change: &mut Change,
        now_ms: u64,
    ) -> Result<(), Error> {
        let (id, meta) = (report.id(), report.meta.clone());
        let events = self.events_of(&report);
        let accepted = self.regions.report(report, now_ms)?;
        self.record_events(id, &events, &accepted.displaced);
        for &region in &accepted.displaced {
            self.on_region_displaced(region, now_ms);
        }
        if accepted.meta_changed {
            self.skip_used_ids(&meta);
            self.ids.maintain(change);
            self.unsaved.extend(accepted.displaced.into_iter().map(|id| (id, None)));
            self.unsaved.insert(id, Some(meta));
        }
        self.save_regions(change);
        Ok(())
    }

    fn save_regions(&mut self, change: &mut Change) {
        if self.regions.is_whole() {
            for (id, meta) in std::mem::take(&mut self.unsaved) {
                match meta {
                    Some(meta) => change.put(Record::Region(meta)),
                    None => change.removals.push(id),
                }
            }
        }
    }

    fn skip_used_ids(&mut self, region: &metapb::Region) {
        self.ids.skip_used(region.id);
        for peer in &region.peers {
            self.ids.skip_used(peer.id);
            self.ids.skip_used(peer.store_id);
        }
    }

    fn check_leader(&self, report: &RegionInfo) -> Result<(), Error> {
        let leader = report.leader.as_ref();
        let leader = leader.ok_or_else(|| Error::invalid("leader", "must be set"))?;
        if !report.meta.peers.iter().any(|peer| peer.id == leader.id) {
            let reason = format!("peer {} is not a peer of region {}", leader.id, report.id());
            return Err(Error::invalid("leader", reason));
        }
        let store = StoreId::new(leader.store_id);
        if self.stores.get(store).ok_or(Error::StoreUnknown(store))?.is_tombstone() {
            return Err(Error::StoreTombstone(store));
        }
        Ok(())
    }

    /// The region that contains a key.
    pub fn region_by_key(&self, key: &[u8]) -> Option<&RegionInfo> {
        self.regions.by_key(key)
    }

    /// Like [`Self::region_by_key`], but only if the region itself has reported that range: `None`
    /// for the half of a split that has not reported yet.
    pub fn reported_region_by_key(&self, key: &[u8]) -> Option<&RegionInfo> {
        self.regions.reported_by_key(key)
    }

    pub fn region_by_id(&self, id: RegionId) -> Option<&RegionInfo> {
        self.regions.by_id(id)
    }

    /// The region before the one that contains a key.
    pub fn previous_region(&self, key: &[u8]) -> Option<&RegionInfo> {
        self.regions.previous(key)
    }

    /// The regions that overlap `[start, end)`, in order; an empty `end` is unbounded.
    pub fn scan_regions(&self, start: &[u8], end: &[u8], limit: usize) -> Vec<&RegionInfo> {
        self.regions.scan(start, end, limit)
    }

    pub fn region_count(&self) -> usize {
        self.regions.len()
    }

    /// The numbers of regions that a store leads and that it has a peer of.
    pub fn region_counts(&self, store: StoreId) -> (usize, usize) {
        self.regions.counts(store)
    }

    /// Allocates ids for the regions and peers that a split will create.
    pub fn ask_split(
        &mut self,
        region: &metapb::Region,
        count: u32,
    ) -> Result<(Change, Vec<pdpb::SplitId>), Error> {
        regions::validate(region)?;
        if count == 0 || count > SPLIT_COUNT_MAX {
            let reason = format!("{count} is not between 1 and {SPLIT_COUNT_MAX}");
            return Err(Error::invalid("split_count", reason));
        }
        self.note_split_ids(region.id.into(), Ok(()));
        self.skip_used_ids(region);
        let peers = region.peers.len() as u64;
        let (change, mut ids) = self.alloc_ids(u64::from(count) * (1 + peers));
        let mut take = || ids.next().expect("counted above");
        let split = |_| {
            let new_region_id = take();
            pdpb::SplitId { new_region_id, new_peer_ids: (0..peers).map(|_| take()).collect() }
        };
        let splits = (0..count).map(split).collect();
        Ok((change, splits))
    }
}

fn check_foreign(records: &[Record]) -> Result<(), OpenError> {
    let format = records.iter().find_map(|record| match record {
        Record::Format(format) => Some(*format),
        _ => None,
    });
    let has_cluster = records.iter().any(|record| matches!(record, Record::ClusterId(1..)));
    match format {
        Some(FORMAT | FORMAT_ANY_BOUNDARY) if has_cluster => Ok(()),
        Some(FORMAT | FORMAT_ANY_BOUNDARY) => {
            Err(OpenError::Foreign("it has no cluster id".into()))
        }
        Some(format) => Err(OpenError::Foreign(format!("its format is {format}"))),
        None => Err(OpenError::Foreign("it does not say which format it has".into())),
    }
}

#[cfg(test)]
mod tests;
