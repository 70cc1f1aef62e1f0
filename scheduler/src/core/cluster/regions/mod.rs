//! All regions, by start key and by id, as reported by region heartbeats.
//!
//! - **Staleness.** A heartbeat is rejected if its epoch is older than what is known: `version`
//!   (range) or `conf_ver` (peers) below that of the same region; or, for an unknown region,
//!   `version` below that of any region it overlaps, or equal with a lower `conf_ver`. With a
//!   higher version it is accepted even if `conf_ver` is lower: regions that own a key one after
//!   the other have rising versions, but a merge may leave the lower `conf_ver`. At equal epochs a
//!   lower Raft term is rejected. Only `store restore` sets epochs back.
//! - **Overlap.** An accepted region replaces all regions that it overlaps.
//! - **No hole.** After a split the halves report one by one. Until the second half has reported,
//!   its range keeps the old region's metadata, cropped to that range: a client that follows them
//!   gets an epoch error with the current regions, instead of finding no region. Such a *remnant*
//!   is kept in memory only; while there are any, no region is persisted, so that the records cover
//!   the key space, too.
//!
//! Invariants: entries do not overlap each other; remnants overlap neither each other nor entries;
//! a key that was covered once stays covered.

mod former;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use proto::ids::{RegionId, StoreId};
use proto::limits::REGION_PEERS_MAX;
use proto::metapb;

use self::former::FormerRanges;
use super::region_info::{ExpectedData, RegionInfo, before_end};
use crate::core::error::Error;

type ByStart = BTreeMap<Bytes, RegionInfo>;

/// The entry that contains `key`.
fn covering<'a>(map: &'a ByStart, key: &[u8]) -> Option<&'a RegionInfo> {
    let (_, info) = map.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
    info.meta.contains(key).then_some(info)
}

fn first_after<'a>(map: &'a ByStart, key: &[u8]) -> Option<&'a RegionInfo> {
    Some(map.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next()?.1)
}

fn last_below<'a>(map: &'a ByStart, key: &[u8]) -> Option<&'a RegionInfo> {
    Some(map.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(key))).next_back()?.1)
}

/// Start keys of the entries that overlap `[start, end)`, in order.
fn overlapping(map: &ByStart, start: &[u8], end: &[u8]) -> Vec<Bytes> {
    let first = covering(map, start).map(|info| info.meta.start_key.clone());
    let later = map.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
    let later = later.take_while(|(key, _)| before_end(key, end)).map(|(key, _)| key.clone());
    first.into_iter().chain(later).collect()
}

/// The result of an accepted heartbeat.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Accepted {
    /// Range, epoch or peers changed and must be persisted.
    pub(super) meta_changed: bool,
    /// Other regions that were replaced.
    pub(super) displaced: Vec<RegionId>,
}

/// The module header lists the invariants of the tree.
#[derive(Debug, Default)]
pub(crate) struct RegionTree {
    entries: ByStart,
    starts: BTreeMap<RegionId, Bytes>,
    remnants: ByStart,
    former: FormerRanges,
    loads: StoreLoads,
    /// The entries by the number of their voters that are not reported as down.
    by_working_voters: BTreeMap<usize, BTreeSet<RegionId>>,
    /// Number of entries with a known leader.
    led: usize,
}

impl RegionTree {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no remnants.
    pub(crate) fn is_whole(&self) -> bool {
        self.remnants.is_empty()
    }

    pub(crate) fn by_id(&self, id: RegionId) -> Option<&RegionInfo> {
        self.entries.get(self.starts.get(&id)?)
    }

    /// A region with the range that it has, or had, at a version.
    pub(super) fn at_version(&self, id: RegionId, version: u64) -> Option<&metapb::Region> {
        let current = self.by_id(id).filter(|info| info.epoch().version == version);
        current.map(|info| &info.meta).or_else(|| self.former.get(id, version))
    }

    /// The region that contains `key`, or a remnant.
    pub(crate) fn by_key(&self, key: &[u8]) -> Option<&RegionInfo> {
        covering(&self.entries, key).or_else(|| covering(&self.remnants, key))
    }

    /// Like [`Self::by_key`], without remnants.
    pub(super) fn reported_by_key(&self, key: &[u8]) -> Option<&RegionInfo> {
        covering(&self.entries, key)
    }

    /// The region before the one that contains `key`.
    pub(super) fn previous(&self, key: &[u8]) -> Option<&RegionInfo> {
        let start = &self.by_key(key)?.meta.start_key;
        let below = [last_below(&self.entries, start), last_below(&self.remnants, start)];
        let previous = below.into_iter().flatten().max_by_key(|info| &info.meta.start_key)?;
        (previous.meta.end_key == start).then_some(previous)
    }

    /// The regions that overlap `[start, end)`, in order, at most `limit`.
    pub(crate) fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Vec<&RegionInfo> {
        let mut found = Vec::new();
        let mut next = self.by_key(start).or_else(|| self.after(start));
        while let Some(info) = next {
            if found.len() == limit || !before_end(&info.meta.start_key, end) {
                break;
            }
            found.push(info);
            let from = &info.meta.end_key;
            if from.is_empty() {
                break;
            }
            next = self.by_key(from).or_else(|| self.after(from));
        }
        found
    }

    fn after(&self, key: &[u8]) -> Option<&RegionInfo> {
        let above = [first_after(&self.entries, key), first_after(&self.remnants, key)];
        above.into_iter().flatten().min_by_key(|info| &info.meta.start_key)
    }

    /// The load of a store; `None` if it never had any.
    pub(crate) fn load(&self, store: StoreId) -> Option<&StoreLoad> {
        self.loads.of(store)
    }

    /// The work of all stores together.
    pub(crate) fn total_work(&self) -> u64 {
        self.loads.by_store.values().fold(0, |sum, load| sum.saturating_add(load.work))
    }

    pub(crate) fn stores_with_peers(&self) -> impl Iterator<Item = StoreId> {
        let loads = self.loads.by_store.iter();
        loads.filter(|(_, load)| !load.regions.is_empty()).map(|(store, _)| *store)
    }

    /// The regions whose last reports show fewer than `count` working voters, in several sets.
    pub(crate) fn with_fewer_working_voters(
        &self,
        count: usize,
    ) -> impl Iterator<Item = &BTreeSet<RegionId>> {
        self.by_working_voters.range(..count).map(|(_, regions)| regions)
    }

    /// The numbers of regions that a store leads and that it has a peer of.
    pub(crate) fn counts(&self, store: StoreId) -> (usize, usize) {
        self.load(store).map_or((0, 0), |load| (load.led.len(), load.regions.len()))
    }

    /// The number of regions that a store has a peer of.
    pub(crate) fn peer_count(&self, store: StoreId) -> usize {
        self.load(store).map_or(0, |load| load.regions.len())
    }

    /// Number of regions that have reported since the scheduler started.
    pub(crate) fn led_count(&self) -> usize {
        self.led
    }

    pub(super) fn first_remnant(&self) -> Option<&RegionInfo> {
        self.remnants.values().next()
    }

    /// Up to `limit` entries from `key` on, and the start of the next entry, if there is one.
    pub(crate) fn slice_from(&self, key: &[u8], limit: usize) -> (Vec<&RegionInfo>, Option<Bytes>) {
        let mut entries = self.entries_from(key, usize::MAX);
        let slice = entries.by_ref().take(limit).collect();
        (slice, entries.next().map(|next| next.meta.start_key.clone()))
    }

    /// Up to `limit` entries from `key` on, whether or not they have reported since the start.
    pub(crate) fn entries_from(
        &self,
        key: &[u8],
        limit: usize,
    ) -> impl Iterator<Item = &RegionInfo> {
        let from = (Bound::Included(key), Bound::Unbounded);
        self.entries.range::<[u8], _>(from).take(limit).map(|(_, info)| info)
    }

    /// The left and the right neighbour, if known.
    pub(crate) fn neighbours(&self, info: &RegionInfo) -> [Option<&RegionInfo>; 2] {
        let below = last_below(&self.entries, &info.meta.start_key);
        let above = self.entries.get(&info.meta.end_key);
        [
            below.filter(|below| below.meta.end_key == info.meta.start_key),
            above.filter(|above| !above.meta.start_key.is_empty()),
        ]
    }

    fn insert_entry(&mut self, info: RegionInfo) {
        self.loads.add(&info);
        self.by_working_voters.entry(info.working_voters()).or_default().insert(info.id());
        self.led += usize::from(info.leader.is_some());
        let before = self.entries.insert(info.meta.start_key.clone(), info);
        assert!(before.is_none(), "an entry was taken out before another takes its place");
    }

    fn remove_entry(&mut self, start: &[u8]) -> Option<RegionInfo> {
        let info = self.entries.remove(start)?;
        self.loads.remove(&info);
        self.by_working_voters.entry(info.working_voters()).or_default().remove(&info.id());
        self.led -= usize::from(info.leader.is_some());
        Some(info)
    }

    /// Applies a region heartbeat, or a region read from the journal.
    pub(crate) fn report(
        &mut self,
        mut report: RegionInfo,
        now_ms: u64,
    ) -> Result<Accepted, Error> {
        validate(&report.meta)?;
        self.check_stale(&report)?;
        report.trim();
        let starts = overlapping(&self.entries, &report.meta.start_key, &report.meta.end_key);
        let parts: Vec<_> = starts.iter().map(|start| &self.entries[start]).collect();
        report.inherit(&parts, now_ms);
        let known = self.by_id(report.id());
        let version = |info: &RegionInfo| info.epoch().version;
        report.range_since_ms = match known {
            Some(known) if version(known) == version(&report) => known.range_since_ms,
            _ => now_ms,
        };
        if known.is_some_and(|known| known.meta == report.meta) {
            self.remove_entry(&report.meta.start_key);
            self.insert_entry(report);
            return Ok(Accepted::default());
        }
        Ok(Accepted { meta_changed: true, displaced: self.replace(report) })
    }

    fn check_stale(&self, report: &RegionInfo) -> Result<(), Error> {
        let id = report.id();
        let epoch = report.epoch();
        let stale = |reason: String| Err(Error::RegionStale { region: id, reason });
        let known = self.by_id(id);
        if let Some(known) = known {
            let have = known.epoch();
            if epoch.version < have.version || epoch.conf_ver < have.conf_ver {
                return stale(format!("epoch {} after {}", show(epoch), show(have)));
            }
            if epoch == have && report.term < known.term {
                return stale(format!("term {} after {}", report.term, known.term));
            }
        }
        let meta = &report.meta;
        for start in overlapping(&self.entries, &meta.start_key, &meta.end_key) {
            let other = &self.entries[&start];
            let have = other.epoch();
            let has_older_range = epoch.version < have.version;
            let has_older_peers = epoch.version == have.version && epoch.conf_ver < have.conf_ver;
            let older = has_older_range || (known.is_none() && has_older_peers);
            if other.id() != id && older {
                let epoch = show(epoch);
                let have = show(have);
                return stale(format!("epoch {epoch} overlaps region {} at {have}", other.id()));
            }
        }
        Ok(())
    }

    /// Inserts a region in place of all it overlaps; returns the other regions that were replaced.
    fn replace(&mut self, report: RegionInfo) -> Vec<RegionId> {
        let id = report.id();
        let start = report.meta.start_key.clone();
        let end = report.meta.end_key.clone();
        // Ranges that the region covered before and no longer does have no known owner: they become
        // remnants.
        let before = self.starts.remove(&id).and_then(|start| self.remove_entry(&start));
        if let Some(old) =
            before.as_ref().filter(|old| old.epoch().version != report.epoch().version)
        {
            self.former.add(&old.meta);
        }
        let mut left_over: Vec<_> =
            before.iter().flat_map(|old| old.remains(&start, &end)).collect();
        let mut displaced = Vec::new();
        for key in overlapping(&self.entries, &start, &end) {
            if let Some(old) = self.remove_entry(&key) {
                self.starts.remove(&old.id());
                self.former.add(&old.meta);
                displaced.push(old.id());
                left_over.extend(old.remains(&start, &end));
            }
        }
        for key in overlapping(&self.remnants, &start, &end) {
            if let Some(old) = self.remnants.remove(&key) {
                left_over.extend(old.outside(&start, &end));
            }
        }
        for remnant in left_over {
            self.remnants.insert(remnant.meta.start_key.clone(), remnant);
        }
        self.starts.insert(id, start);
        self.insert_entry(report);
        displaced
    }

    /// Applies a region record, which a running scheduler already knows.
    pub(crate) fn restore(&mut self, meta: metapb::Region, now_ms: u64) {
        let id = meta.id.into();
        if self.by_id(id).is_none_or(|known| known.meta != meta) {
            // An error means that a newer heartbeat was applied already.
            let _ = self.report(RegionInfo { meta, ..RegionInfo::default() }, now_ms);
        }
    }

    /// Sets the epochs of the remnants and of these regions to 0 and forgets their reports, so that
    /// any report replaces them. Returns the new metadata of the regions.
    pub(crate) fn reset_epochs(&mut self, regions: &[RegionId]) -> Vec<metapb::Region> {
        // Versions may now be used again, for other ranges.
        self.former = FormerRanges::default();
        let region_epoch = Some(metapb::RegionEpoch::default());
        self.remnants.values_mut().for_each(|info| info.meta.region_epoch = region_epoch);
        let chosen = regions.iter().filter_map(|&id| self.by_id(id));
        let reset: Vec<_> =
            chosen.map(|info| metapb::Region { region_epoch, ..info.meta.clone() }).collect();
        for meta in &reset {
            self.remove_entry(&meta.start_key);
            self.insert_entry(RegionInfo { meta: meta.clone(), ..RegionInfo::default() });
        }
        reset
    }

    /// Counts a region with the data that are about to be written into it.
    pub(crate) fn expect_data(&mut self, id: RegionId, expected: ExpectedData) {
        let start = self.starts.get(&id).cloned();
        if let Some(info) = start.and_then(|start| self.remove_entry(&start)) {
            self.insert_entry(RegionInfo { expected: Some(expected), ..info });
        }
    }

    /// Removes a region whose record was deleted.
    pub(crate) fn forget(&mut self, id: RegionId) {
        if let Some(start) = self.starts.remove(&id) {
            self.remove_entry(&start);
        }
    }
}

fn show(epoch: metapb::RegionEpoch) -> String {
    format!("(conf_ver {}, version {})", epoch.conf_ver, epoch.version)
}

/// Validates region metadata received from the network.
pub(crate) fn validate(region: &metapb::Region) -> Result<(), Error> {
    if region.id == 0 {
        return Err(Error::invalid("region.id", "must not be 0"));
    }
    if !before_end(&region.start_key, &region.end_key) {
        return Err(Error::invalid("region.end_key", "the range is empty"));
    }
    let peers = region.peers.len();
    if peers == 0 || peers > REGION_PEERS_MAX {
        let reason = format!("{peers} peers, not between 1 and {REGION_PEERS_MAX}");
        return Err(Error::invalid("region.peers", reason));
    }
    Ok(())
}

/// The load of a store, updated with every region heartbeat so that nothing has to be counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreLoad {
    /// Regions with a peer on the store.
    pub(crate) regions: BTreeSet<RegionId>,
    /// Regions led by the store.
    pub(crate) led: BTreeSet<RegionId>,
    /// Estimated bytes of `regions`.
    pub(crate) region_bytes: u64,
    /// Sum of the scores of `regions`, which balancing compares.
    pub(crate) score: u64,
    /// Estimated bytes of `led`.
    pub(crate) leader_bytes: u64,
    /// Peers that do not have their region's data yet.
    pub(crate) pending: u64,
    /// The work of `regions` on this store.
    pub(crate) work: u64,
    /// The same for their [recent](super::region_work::RegionWork::recent) work.
    pub(crate) recent_work: u64,
    /// The regions that have work on this store, by that work.
    pub(crate) by_work: BTreeSet<(u64, RegionId)>,
}

#[derive(Debug, Default)]
pub(crate) struct StoreLoads {
    by_store: BTreeMap<StoreId, StoreLoad>,
}

impl StoreLoads {
    pub(crate) fn of(&self, store: StoreId) -> Option<&StoreLoad> {
        self.by_store.get(&store)
    }

    pub(crate) fn add(&mut self, info: &RegionInfo) {
        let id = info.id();
        for peer in &info.meta.peers {
            let load = self.by_store.entry(peer.store_id.into()).or_default();
            if load.regions.insert(id) {
                load.region_bytes += info.approximate_size;
                load.score += info.score();
                let work = info.work_on(peer.store_id.into());
                load.work += work;
                load.recent_work += info.recent_work_on(peer.store_id.into());
                if work > 0 {
                    load.by_work.insert((work, id));
                }
            }
        }
        for peer in &info.pending_peers {
            self.by_store.entry(peer.store_id.into()).or_default().pending += 1;
        }
        if let Some(leader) = &info.leader {
            let load = self.by_store.entry(leader.store_id.into()).or_default();
            load.led.insert(id);
            load.leader_bytes += info.approximate_size;
        }
    }

    /// Reverts [`Self::add`].
    pub(crate) fn remove(&mut self, info: &RegionInfo) {
        let id = info.id();
        for peer in &info.meta.peers {
            let Some(load) = self.by_store.get_mut(&peer.store_id.into()) else { continue };
            if load.regions.remove(&id) {
                load.region_bytes -= info.approximate_size;
                load.score -= info.score();
                let work = info.work_on(peer.store_id.into());
                load.work -= work;
                load.recent_work -= info.recent_work_on(peer.store_id.into());
                load.by_work.remove(&(work, id));
            }
        }
        for peer in &info.pending_peers {
            if let Some(load) = self.by_store.get_mut(&peer.store_id.into()) {
                load.pending -= 1;
            }
        }
        let leader = info.leader.as_ref().map(|leader| StoreId::new(leader.store_id));
        if let Some(load) = leader.and_then(|store| self.by_store.get_mut(&store)) {
            load.led.remove(&id);
            load.leader_bytes -= info.approximate_size;
        }
    }
}

#[cfg(test)]
mod tests;
