//! Builds the records of a lost scheduler from what its stores have on disk.
//!
//! [`plan_recovery`] combines the stores' inventories: their checkpoints (see `checkpoints`) and
//! their regions. [`Scheduler::recover`] writes the result to an empty scheduler, in one change
//! that includes the cluster id: an interrupted recovery has happened completely or not at all.
//!
//! Of overlapping regions the one with the highest epoch is taken. A range that is left gets a
//! *placeholder*, a region of epoch 0 that any heartbeat replaces. So the regions cover the key
//! space, and no store is erased or removed on the strength of an incomplete list.

pub(super) mod checkpoints;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use proto::flotillapb::{
    Barriers, CheckpointReport, InitialPlan, InventoryResponse, RecoverSchedulerRequest,
    SchedulerCheckpoint,
};
use proto::internalpb::Opening;
use proto::limits::{ADDRESS_BYTES_MAX, BATCH_OPS_MAX};
use proto::metapb::{self, StoreState};

use self::checkpoints::{ID_MARGIN, TIMESTAMP_MARGIN_MS, is_later, validate, validate_report};
use super::cluster::region_info::before_end;
use super::cluster::regions;
use super::cluster::store::{StateChange, with_state};
use super::record::{Change, Record};
use super::{Error, Scheduler};

/// A recovery must fit one request and one write, which limits the number and size of its regions.
/// Further regions are learned from their heartbeats.
const REGIONS_MAX: usize = BATCH_OPS_MAX / 2;
const REGION_BYTES_MAX: usize = 2 << 20;

/// What a recovery would write.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveryPlan {
    pub request: RecoverSchedulerRequest,
    /// Stores without an inventory, except those that were removed or given up.
    pub missing_stores: Vec<u64>,
    /// Number of regions that the stores have.
    pub regions: usize,
    /// Number of key ranges of which no inventory has a current region.
    pub unknown_ranges: usize,
    /// Without a checkpoint, timestamps follow the clock, and settings and states are lost.
    pub has_checkpoint: bool,
}

/// Combines the inventories of the stores that answer.
pub fn plan_recovery(inventories: &[InventoryResponse]) -> Result<RecoveryPlan, Error> {
    let reports: Vec<_> = inventories.iter().filter_map(|store| store.report.as_ref()).collect();
    let first = check_reports(&reports)?;
    let found = latest_regions(inventories)?;
    if found.is_empty() {
        return Err(Error::Refused("the stores that answer have no regions".into()));
    }
    let mut checkpoint = combine_checkpoints(&reports);
    checkpoint.stores = latest_stores(&reports, &found);
    let is_missing = |store: &&metapb::Store| {
        store.state() != StoreState::Tombstone
            && !store.physically_destroyed
            && reports.iter().all(|report| report.store_id != store.id)
    };
    let missing_stores: Vec<_> =
        checkpoint.stores.iter().filter(is_missing).map(|store| store.id).collect();
    let regions = found.len();
    let unknown_ranges = gaps(&found).len();
    let store_id = missing_stores.first().copied().unwrap_or(first.store_id);
    let request = RecoverSchedulerRequest {
        cluster_id: first.cluster_id,
        regions: cover_key_space(found, store_id, &mut checkpoint.id_end),
        checkpoint: Some(checkpoint),
        dry_run: false,
    };
    let has_checkpoint = reports.iter().any(|report| report.checkpoint.is_some());
    Ok(RecoveryPlan { request, missing_stores, regions, unknown_ranges, has_checkpoint })
}

/// Checks that the reports are valid and of one cluster; returns the first.
fn check_reports<'a>(reports: &[&'a CheckpointReport]) -> Result<&'a CheckpointReport, Error> {
    let first = reports.first().ok_or_else(|| Error::Refused("no store answers".into()))?;
    for report in reports {
        validate_report(report)?;
        if report.cluster_id != first.cluster_id {
            return Err(Error::Refused(format!(
                "the stores belong to different clusters: {} to {}, {} to {}; name only those of one",
                first.address, first.cluster_id, report.address, report.cluster_id
            )));
        }
    }
    Ok(first)
}

/// A checkpoint without stores, whose windows end a margin above all reported ones, and which has
/// the latest revision of each record.
fn combine_checkpoints(reports: &[&CheckpointReport]) -> SchedulerCheckpoint {
    let mut checkpoint = SchedulerCheckpoint { is_bootstrapped: true, ..Default::default() };
    // Of settings with one revision the last are taken, which have the newest barriers and pauses.
    let mut reports = reports.to_vec();
    reports.sort_by_key(|report| report.checkpoint.as_ref().map(|one| one.timestamp_end_ms));
    for report in reports {
        let theirs = report.checkpoint.clone().unwrap_or_default();
        let id_end = theirs.id_end.max(report.id_max) + ID_MARGIN;
        checkpoint.id_end = checkpoint.id_end.max(id_end);
        let end_ms = theirs.timestamp_end_ms + report.age_ms + TIMESTAMP_MARGIN_MS;
        checkpoint.timestamp_end_ms = checkpoint.timestamp_end_ms.max(end_ms);
        checkpoint.safe_point = checkpoint.safe_point.max(theirs.safe_point);

        let revision = |one: &SchedulerCheckpoint| one.settings.as_ref().map(|it| it.revision);
        if revision(&theirs) >= revision(&checkpoint) {
            checkpoint.settings = theirs.settings;
            checkpoint.barriers = theirs.barriers;
            checkpoint.pauses = theirs.pauses;
        }
        let breaks = checkpoint.breaks.into_iter().chain(theirs.breaks);
        checkpoint.breaks = breaks.max_by_key(|record| record.revision);
        let registrations = checkpoint.registrations.into_iter().chain(theirs.registrations);
        checkpoint.registrations = registrations.max_by_key(|record| record.revision);
    }
    checkpoint
}

/// The latest record of each store, and a new one for each store that no checkpoint has.
fn latest_stores(reports: &[&CheckpointReport], regions: &[metapb::Region]) -> Vec<metapb::Store> {
    let mut stores = BTreeMap::new();
    let checkpoints = reports.iter().filter_map(|report| report.checkpoint.as_ref());
    for store in checkpoints.flat_map(|checkpoint| &checkpoint.stores) {
        if stores.get(&store.id).is_none_or(|known| is_later(store, known)) {
            stores.insert(store.id, store.clone());
        }
    }
    let answering = reports.iter().map(|report| (report.store_id, &*report.address));
    let peers = regions.iter().flat_map(|region| &region.peers);
    for (id, address) in answering.chain(peers.map(|peer| (peer.store_id, ""))) {
        // The record gets the lowest revision, so that any checkpoint replaces it.
        stores.entry(id).or_insert_with(|| {
            let address = address.to_owned();
            let store = metapb::Store { id, address, revision: 1, ..Default::default() };
            with_state(store, StateChange::Serve)
        });
    }
    stores.into_values().collect()
}

/// The regions that no region of a higher epoch overlaps, in key order.
fn latest_regions(inventories: &[InventoryResponse]) -> Result<Vec<metapb::Region>, Error> {
    let mut all: Vec<_> = inventories.iter().flat_map(|store| &store.regions).collect();
    all.sort_by_key(|region| Reverse(region.region_epoch.map(|at| (at.version, at.conf_ver))));
    let mut by_start = BTreeMap::<&Bytes, &metapb::Region>::new();
    let mut ids = BTreeSet::new();
    for region in all {
        regions::validate(region)?;
        let start = &region.start_key;
        let before = by_start.range::<Bytes, _>(..=start).next_back();
        let after = by_start.range::<Bytes, _>(start..).next();
        let overlaps = before.is_some_and(|(_, other)| before_end(start, &other.end_key))
            || after.is_some_and(|(other, _)| before_end(other, &region.end_key));
        if ids.insert(region.id) && !overlaps {
            by_start.insert(start, region);
        }
    }
    Ok(by_start.into_values().cloned().collect())
}

/// The places where regions, in key order, do not adjoin each other or the ends of the key space.
fn gaps(regions: &[metapb::Region]) -> Vec<(Bytes, Bytes)> {
    let ends = [Bytes::new()].into_iter().chain(regions.iter().map(|at| at.end_key.clone()));
    let starts = regions.iter().map(|region| region.start_key.clone()).chain([Bytes::new()]);
    ends.zip(starts).filter(|(end, start)| end != start).collect()
}

/// Adds placeholders with a peer on `store_id`: for gaps, and for regions beyond the limits.
fn cover_key_space(
    mut regions: Vec<metapb::Region>,
    store_id: u64,
    id_end: &mut u64,
) -> Vec<metapb::Region> {
    fill_gaps(&mut regions, store_id, id_end);
    regions.sort_by(|left, right| left.start_key.cmp(&right.start_key));
    regions.truncate(REGIONS_MAX);
    let mut bytes = 0;
    regions.retain(|region| {
        bytes += region.encoded_len();
        bytes <= REGION_BYTES_MAX
    });
    // One more placeholder stands for all regions that were cut off.
    fill_gaps(&mut regions, store_id, id_end);
    regions
}

/// Appends a placeholder for each gap. The ids are taken from `id_end` on, which is raised.
fn fill_gaps(regions: &mut Vec<metapb::Region>, store_id: u64, id_end: &mut u64) {
    for (start_key, end_key) in gaps(regions) {
        let region_id = *id_end;
        let peer_id = region_id + 1;
        *id_end += 2;
        let peers = vec![metapb::Peer { id: peer_id, store_id, ..Default::default() }];
        let region_epoch = Some(metapb::RegionEpoch::default());
        regions.push(metapb::Region { id: region_id, start_key, end_key, region_epoch, peers });
    }
}

fn validate_regions(all: &[metapb::Region]) -> Result<(), Error> {
    all.iter().try_for_each(regions::validate)?;
    let ids: BTreeSet<_> = all.iter().map(|region| region.id).collect();
    let unbounded = all.iter().filter(|region| region.end_key.is_empty()).count();
    if ids.len() < all.len() || unbounded != 1 || !gaps(all).is_empty() {
        return Err(Error::invalid("regions", "must cover the key space once, in order"));
    }
    Ok(())
}

/// Adds barriers to a change that may have set others already.
fn add_barriers(mut barriers: Barriers, change: &mut Change) {
    for record in change.puts.extract_if(.., |record| matches!(record, Record::Barriers(_))) {
        if let Record::Barriers(others) = record {
            barriers.barriers.extend(others.barriers);
        }
    }
    change.put(Record::Barriers(barriers));
}

impl Scheduler {
    /// Fills an empty scheduler with the records of the request's cluster. Returns whether it
    /// serves that cluster already.
    pub fn recover(
        &mut self,
        request: RecoverSchedulerRequest,
        now_ms: u64,
    ) -> Result<(Change, bool), Error> {
        let RecoverSchedulerRequest { cluster_id, checkpoint, regions, dry_run } = request;
        let mut change = Change { has_revisions: true, ..Change::default() };
        if cluster_id == self.cluster_id {
            return Ok((change, true));
        }
        if !self.is_empty() {
            return Err(Error::Refused(format!(
                "this scheduler is in use for cluster {}, and the stores belong to cluster \
                 {cluster_id}; recover into schedulers that were started with empty data directories",
                self.cluster_id
            )));
        }
        let checkpoint = match checkpoint {
            Some(checkpoint) if cluster_id != 0 => checkpoint,
            _ => return Err(Error::invalid("cluster_id, checkpoint", "must be set")),
        };
        validate(&checkpoint)?;
        validate_regions(&regions)?;
        if dry_run {
            return Ok((change, false));
        }
        self.timestamps.skip_to(checkpoint.timestamp_end_ms);
        self.timestamps.maintain(now_ms, &mut change)?;
        self.ids.skip_used(checkpoint.id_end);
        self.ids.maintain(&mut change);
        self.adopt_history(&checkpoint, checkpoint.timestamp_end_ms, now_ms, &mut change)?;
        add_barriers(checkpoint.barriers.clone().unwrap_or_default(), &mut change);
        change.put(Record::Pauses(checkpoint.pauses.clone().unwrap_or_default()));
        self.reports.note_recovery(&checkpoint);
        self.schedule.restart_preparation(self.time.observe(now_ms));
        change.put(Record::ClusterId(cluster_id));
        change.put(Record::Plan(InitialPlan::default()));
        if self.awaits_recovery() {
            change.put(self.opening_record(Opening::Open));
        }
        change.put(Record::SafePoint(checkpoint.safe_point));
        change.put(self.reports_record());
        if let Some(settings) = checkpoint.settings {
            change.put(Record::Settings(settings));
        }
        change.puts.extend(checkpoint.stores.into_iter().map(Record::Store));
        change.puts.extend(regions.into_iter().map(Record::Region));
        Ok((change, false))
    }

    fn is_empty(&self) -> bool {
        self.stores.iter().next().is_none() && self.region_count() == 0 && self.safe_point == 0
    }

    /// Notes that a store of another cluster calls.
    pub fn note_foreign_store(&mut self, report: &CheckpointReport) {
        if report.address.len() <= ADDRESS_BYTES_MAX {
            self.foreign_store = Some((report.cluster_id, report.address.escape_debug().collect()));
        }
    }

    /// What to do, if this scheduler has no regions and stores of another cluster have called.
    pub fn recovery_advice(&self) -> Option<String> {
        if self.is_bootstrapped() {
            return None;
        }
        let (cluster_id, address) = self.foreign_store.as_ref()?;
        Some(format!(
            "the scheduler was started with an empty data directory, but the store at {address} \
             belongs to cluster {cluster_id}. Start the scheduler with its own directory; if that is \
             lost, run: flotilla scheduler recover --stores {address}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::RegionInfo;
    use crate::core::test_leader::{HOUR_MS, Leader, NOW, Records};

    /// The boundary 0 is the start or the end of the key space.
    fn region(id: u64, range: [u32; 2], version: u64) -> metapb::Region {
        let key =
            |at: u32| if at == 0 { Bytes::new() } else { proto::codec::encode(&at.to_be_bytes()) };
        let [start_key, end_key] = range.map(key);
        let peers = vec![metapb::Peer { id: id + 1, store_id: 1, ..Default::default() }];
        let region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version });
        metapb::Region { id, start_key, end_key, region_epoch, peers }
    }

    fn inventory(old: &Leader, store: u64, regions: &[metapb::Region]) -> InventoryResponse {
        InventoryResponse {
            report: Some(old.report(store)),
            regions: regions.to_vec(),
            has_scheduler: false,
        }
    }

    fn recovered(plan: &RecoveryPlan) -> Leader {
        let mut leader = Leader::start(&Records::new(), 7, NOW - HOUR_MS);
        for (dry_run, cluster_id, was_recovered) in
            [(true, 7, false), (false, 1, false), (false, 1, true)]
        {
            let request = RecoverSchedulerRequest { dry_run, ..plan.request.clone() };
            assert_eq!(leader.decide(|core, now_ms| core.recover(request, now_ms)), was_recovered);
            assert_eq!(leader.core.cluster_id(), cluster_id);
        }
        leader
    }

    fn regions_of(leader: &Leader) -> Vec<metapb::Region> {
        leader
            .core
            .scan_regions(b"", b"", usize::MAX)
            .iter()
            .map(|info| info.meta.clone())
            .collect()
    }

    #[test]
    fn the_latest_of_everything_is_recovered() {
        let mut old = Leader::with_stores();
        let lagging = inventory(&old, 1, &[region(10, [0, 7], 1), region(30, [7, 0], 1)]);
        old.pass(HOUR_MS);
        old.set_gc_life(HOUR_MS);
        old.register(4, 100);
        let safe_point = old.timestamp().unwrap();
        old.decide(|core, now_ms| core.update_safe_point(safe_point, now_ms));
        let current = [region(10, [0, 5], 2), region(20, [5, 0], 9)];
        let plan =
            plan_recovery(&[lagging.clone(), inventory(&old, 2, &current), lagging]).unwrap();
        assert_eq!((&plan.missing_stores[..], plan.unknown_ranges), (&[3, 4][..], 0));
        let mut leader = recovered(&plan);
        assert!(!leader.merge(&old.report(2)), "recovered records are no older copy");
        old.pass(5000);
        let timestamp = old.timestamp().unwrap();
        assert!(recovered(&plan).merge(&old.report(3)), "a missing store may know more");
        assert!(leader.timestamp().unwrap() > timestamp);
        assert!(leader.ids(1) > old.ids(50_000));
        let leader = Leader::start(&leader.records, 8, NOW);
        assert_eq!(regions_of(&leader), current);
        assert_eq!(leader.core.checkpoint().stores, old.core.checkpoint().stores);
        assert_eq!(
            (leader.core.safe_point(), leader.core.settings.gc_life_ms),
            (safe_point, HOUR_MS)
        );
    }

    #[test]
    fn a_heartbeat_replaces_the_placeholder_of_an_unknown_range() {
        let all = [region(10, [0, 5], 1), region(20, [5, 7], 1), region(30, [7, 0], 1)];
        let plan = plan_recovery(&[inventory(&Leader::with_stores(), 1, &all[1..2])]).unwrap();
        assert_eq!((plan.regions, plan.unknown_ranges), (1, 2));
        let mut leader = recovered(&plan);
        assert_eq!(leader.core.region_count(), 3);
        for meta in all.clone() {
            let report = RegionInfo { leader: Some(meta.peers[0]), meta, ..Default::default() };
            leader.decide(|core, now_ms| core.region_heartbeat(report, now_ms));
        }
        assert_eq!(regions_of(&Leader::start(&leader.records, 8, NOW)), all);
    }

    #[test]
    fn regions_beyond_one_write_are_left_to_their_heartbeats() {
        let all: Vec<_> =
            (0..9000).map(|at| region(u64::from(at) * 2 + 10, [at, at + 1], 1)).collect();
        let plan = plan_recovery(&[inventory(&Leader::with_stores(), 1, &all)]).unwrap();
        assert_eq!((plan.regions, plan.request.regions.len()), (9000, REGIONS_MAX + 1));
        assert_eq!(validate_regions(&plan.request.regions), Ok(()));
    }

    #[test]
    fn without_checkpoints_stores_are_found_by_their_peers() {
        let report =
            CheckpointReport { cluster_id: 1, store_id: 2, id_max: 11, ..Default::default() };
        let regions = vec![region(10, [0, 0], 1)];
        let plan = plan_recovery(&[InventoryResponse {
            report: Some(report),
            regions,
            has_scheduler: false,
        }])
        .unwrap();
        assert_eq!((&plan.missing_stores[..], plan.has_checkpoint), (&[1][..], false));
        assert!(recovered(&plan).ids(1) > ID_MARGIN);
    }

    #[test]
    fn other_clusters_and_faulty_regions_are_refused() {
        let whole = [region(10, [0, 0], 1)];
        let ours = inventory(&Leader::with_stores(), 1, &whole);
        let mut other = Leader::start(&Records::new(), 7, NOW);
        let mixed = plan_recovery(&[ours.clone(), inventory(&other, 2, &whole)]).unwrap_err();
        assert!(mixed.to_string().contains("different clusters"), "{mixed}");
        let request = plan_recovery(&[ours]).unwrap().request;
        for regions in [vec![], vec![region(10, [5, 0], 1)], [whole.clone(), whole].concat()] {
            let faulty = RecoverSchedulerRequest { regions, ..request.clone() };
            assert!(matches!(other.core.recover(faulty, NOW), Err(Error::Invalid { .. })));
        }
        other.register(1, 100);
        assert!(matches!(other.core.recover(request, NOW), Err(Error::Refused(_))));
    }
}
