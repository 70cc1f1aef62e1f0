//! What the scheduler knows of stores and regions, and the registrations, heartbeats and lookups
//! that change and read it.
//!
//! - [`store`] is one store and [`stores`] the registry. [`directory_check`] decides whether a
//!   store may start from its data directory, and [`hosts`] which stores share a machine.
//!   [`machine_use`] tells whether the processors of a machine are all in use.
//! - [`region_info`] is one region, [`region_work`] the cost of its requests, and [`regions`] the
//!   tree of all. [`region_lookup`] shows them to clients.
//! - [`bootstrap`] plans the first regions.

pub(super) mod bootstrap;
mod directory_check;
pub(super) mod hosts;
pub(super) mod machine_use;
pub(super) mod region_info;
pub(super) mod region_lookup;
pub(super) mod region_work;
pub(super) mod regions;
pub(super) mod store;
pub(super) mod stores;

use proto::boundary::View;
use proto::ids::{RegionId, StoreId};
use proto::internalpb::Machine;
use proto::version::Version;
use proto::{metapb, pdpb};

use self::region_info::RegionInfo;
use self::region_lookup::RegionLookup;
use self::store::StoreInfo;
use super::{Change, Error, Record, Scheduler};

/// Most regions that one split may create.
const SPLIT_COUNT_MAX: u32 = 1024;

impl Scheduler {
    /// Registers a store. Plans the first regions if this is the last of the `initial_stores`.
    pub fn put_store(&mut self, store: metapb::Store, unix_ms: u64) -> Result<Change, Error> {
        let now_ms = self.time.observe(unix_ms);
        let mut change = Change::default();
        if self.awaits_recovery() {
            let reason = "these schedulers replace lost ones, and take no store until they have \
                          their records: run `flotilla recover`";
            return Err(Error::Refused(reason.to_owned()));
        }
        // Every released store reports a version. A store without a valid one is not checked.
        if let Some(version) = Version::parse(&store.version) {
            self.admit_version(&format!("store {} of version {version}", store.id), version)?;
        }
        let id = StoreId::new(store.id);
        let disconnect_ms = self.settings.store_disconnect_ms;
        let mut serving: Vec<_> = self.stores.serving().collect();
        for record in self.stores.register(store, now_ms, disconnect_ms)? {
            let other = record.id.into();
            let up = record.state == metapb::StoreState::Up as i32;
            serving.retain(|&known| known != other);
            if up {
                serving.push(other);
            }
            change.put(Record::Store(record));
        }
        self.stores.touch(id, now_ms);
        self.close_break_of_copy(id, &mut change)?;
        serving.sort();
        self.plan_first_regions(&serving, &mut change);
        Ok(change)
    }

    /// A store sends no heartbeats before the first regions are planned; its requests for those
    /// regions count as heartbeats.
    pub fn note_waiting_store(&mut self, store: StoreId, now_ms: u64) {
        if self.plan.is_none() {
            let now_ms = self.time.observe(now_ms);
            self.stores.touch(store, now_ms);
        }
    }

    pub(crate) fn plan_first_regions(&mut self, serving: &[StoreId], change: &mut Change) {
        if self.plan.is_none() && serving.len() >= self.config.initial_stores as usize {
            self.ids.skip_used(self.config.region_ids_above);
            let ids = self.ids.take(bootstrap::ids_wanted(self.config.replicas), change);
            let plan = bootstrap::plan(serving, self.config.replicas, ids);
            for region in &plan.regions {
                change.put(Record::Region(region.clone()));
            }
            change.put(Record::Plan(plan));
            self.set_first_version(change);
        }
    }

    /// Applies a store heartbeat; returns the state that the store should have.
    pub fn store_heartbeat(
        &mut self,
        stats: pdpb::StoreStats,
        unix_ms: u64,
    ) -> Result<metapb::NodeState, Error> {
        let now_ms = self.time.observe(unix_ms);
        self.stores.heartbeat(stats, now_ms)
    }

    /// Notes how the processors of a store's machine are used. An unknown store is ignored.
    pub fn report_machine(&mut self, report: Machine, unix_ms: u64) {
        let now_ms = self.time.observe(unix_ms);
        self.stores.report_machine(report, now_ms);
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
        let Some(plan) = &self.plan else { return Ok(None) };
        let mut regions = Vec::new();
        for region in &plan.regions {
            if region.peers.iter().any(|peer| peer.store_id == store.get()) {
                regions.push(region.clone());
            }
        }
        Ok(Some(regions))
    }

    /// Applies a region heartbeat. The new state is valid at once; the change only persists it, and
    /// is empty if the region's metadata did not change ([`Self::knows_region`]). The instruction,
    /// if there is one, goes back to the sender.
    pub fn region_heartbeat(
        &mut self,
        report: RegionInfo,
        unix_ms: u64,
    ) -> Result<(Change, Option<pdpb::RegionHeartbeatResponse>), Error> {
        let now_ms = self.time.observe(unix_ms);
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
                for peer in &meta.peers {
                    if known.meta.peers.iter().all(|old| old.id != peer.id) {
                        known.pending_peers.push(*peer);
                    }
                }
            }
            // The work was measured for the range before the split.
            known.work.is_measured = false;
            match self.apply_report(RegionInfo { meta, ..known }, &mut change, now_ms) {
                // A newer heartbeat came first. The split's other regions are still applied.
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
        let id = report.id();
        let meta = report.meta.clone();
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

    /// Moves the unsaved regions into `change`, unless a part of a split has yet to report.
    pub(crate) fn save_regions(&mut self, change: &mut Change) {
        if self.regions.is_whole() {
            for (id, meta) in std::mem::take(&mut self.unsaved) {
                match meta {
                    Some(meta) => change.put(Record::Region(meta)),
                    None => change.removals.push(id),
                }
            }
        }
    }

    pub(crate) fn skip_used_ids(&mut self, region: &metapb::Region) {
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

    /// Returns the regions as callers of this view see them.
    pub fn lookup(&self, view: View) -> RegionLookup<'_> {
        RegionLookup { regions: &self.regions, view }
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

    /// The estimated bytes of the regions that a store leads, and of those that it has a peer of.
    pub fn region_bytes(&self, store: StoreId) -> (u64, u64) {
        self.regions.load(store).map_or((0, 0), |load| (load.leader_bytes, load.region_bytes))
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
        self.skip_used_ids(region);
        let peers = region.peers.len() as u64;
        let (change, mut ids) = self.alloc_ids(u64::from(count) * (1 + peers));
        let mut splits = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let new_region_id = ids.next().expect("counted above");
            let new_peer_ids = ids.by_ref().take(region.peers.len()).collect();
            splits.push(pdpb::SplitId { new_region_id, new_peer_ids });
        }
        self.note_split_ids(region.id.into(), &splits);
        Ok((change, splits))
    }
}
