//! Executes one store's part of a plan, in one synced batch: replays the logs of the discarded
//! peers, replaces them by tombstones, deletes their data outside the ranges that are kept here,
//! creates the new regions and records the plan. Opening the store deletes the old logs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::{Cf, Engine, Snapshot, WriteBatch};
use prost::Message;
use proto::flotillapb::{PeerState, RecoveredRange, RecoveryFence, RecoveryPlan, StoreIdent};
use proto::ids::RegionId;
use proto::metapb::{Peer, Region, RegionEpoch};

use super::fence::PeerSet;
use super::stored;
use crate::apply::{ApplyError, ApplyState, Replay};
use crate::keys::{self, Family, Key};
use crate::records::{INITIAL_INDEX, INITIAL_TERM, ReadError, RegionRecord};

#[derive(Debug, thiserror::Error)]
pub enum ExecuteError {
    /// Nothing was changed.
    #[error("the plan does not fit this store: {0}")]
    Refused(String),
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Replay(#[from] ApplyError),
}

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), ExecuteError> {
    if holds { Ok(()) } else { Err(ExecuteError::Refused(otherwise())) }
}

pub fn is_executed(engine: &dyn Engine, plan: &RecoveryPlan) -> Result<bool, ExecuteError> {
    Ok(engine.get(Cf::Raft, &Key::Recovery(plan.id.into()).encode())?.is_some())
}

/// Whether the plan could be executed now. The store may be running.
pub fn check(engine: &dyn Engine, plan: &RecoveryPlan) -> Result<(), ExecuteError> {
    changes(&*engine.snapshot(), plan, Replay::without_data(engine)).map(drop)
}

/// Executes the plan, unless that was done before. The store must not be open.
pub fn execute(engine: &dyn Engine, plan: &RecoveryPlan) -> Result<(), ExecuteError> {
    if !is_executed(engine, plan)? {
        engine.write(&changes(&*engine.snapshot(), plan, Replay::with_data(engine))?)?;
    }
    Ok(engine.sync()?)
}

fn changes(
    disk: &dyn Snapshot,
    plan: &RecoveryPlan,
    mut replay: Replay<'_>,
) -> Result<WriteBatch, ExecuteError> {
    let fence = stored::fence(disk)?;
    check_fence(&fence, plan)?;
    let ident: Option<StoreIdent> = stored::message(disk, "store identity", &Key::StoreIdent)?;
    let store_id = ident.unwrap_or_default().store_id;
    let kept: Vec<_> = plan.ranges.iter().filter(|range| range.store_id == store_id).collect();
    let mut records = stored::regions(disk)?;
    check_new_regions(&kept, plan.version, &records)?;
    records.retain(|record| record.state != PeerState::Tombstone);

    let listed = PeerSet::of(&plan.discarded);
    let mut discarded = Vec::new();
    let mut versions = BTreeMap::new();
    for record in records {
        let id = RegionId::from(record.region.id);
        let peer = record.peer.unwrap_or_default().id;
        if !listed.contains(id.get(), peer) {
            let is_apart = record.is_uninitialized() || within(&kept, &record.region).is_empty();
            require(is_apart, || format!("region {id} has keys of a new region"))?;
            continue;
        }
        let pending = disk.get(Cf::Raft, &Key::PendingSnapshot(id).encode())?;
        require(pending.is_none(), || format!("region {id} is installing a snapshot"))?;
        if !record.is_uninitialized() {
            let (state, entries) = stored::unapplied(disk, id)?;
            let mut all = replay.run(&record, state, entries)?;
            all.push(record.region.clone());
            versions.insert((id.get(), peer), all);
        }
        discarded.push(record);
    }
    for range in &kept {
        let Some(survivor) = range.survivor else { continue };
        let id = survivor.region_id;
        let mut all = versions.get(&(id, survivor.peer_id)).into_iter().flatten();
        require(all.any(|region| covers(region, range)), || format!("region {id} has changed"))?;
        replay.copy_sessions(id.into(), range.created.unwrap_or_default().region_id.into())?;
    }

    let mut state = ApplyState::initial(INITIAL_INDEX, INITIAL_TERM);
    state.gc_safe_point = replay.gc_safe_point();
    let mut batch = replay.into_batch();
    discarded.into_iter().for_each(|record| discard(record, &kept, &mut batch));
    kept.iter().for_each(|range| create(range, plan.version, &state, &mut batch));
    let fence = RecoveryFence { plan_id: 0, suspended: Vec::new(), ..fence };
    batch.put(Cf::Raft, Key::Fence.encode(), fence.encode_to_vec());
    batch.put(Cf::Raft, Key::Recovery(plan.id.into()).encode(), plan.encode_to_vec());
    Ok(batch)
}

fn check_fence(fence: &RecoveryFence, plan: &RecoveryPlan) -> Result<(), ExecuteError> {
    let suspended = PeerSet::of(&fence.suspended);
    let is_fenced = plan.id != 0
        && plan.id == fence.plan_id
        && plan.discarded.iter().all(|peer| suspended.contains(peer.region_id, peer.peer_id));
    require(is_fenced, || "it is fenced for another plan, or for none".to_owned())
}

/// The ranges must be valid, ordered and disjoint, and their region ids unused.
fn check_new_regions(
    kept: &[&RecoveredRange],
    version: u64,
    records: &[RegionRecord],
) -> Result<(), ExecuteError> {
    require((1..u64::MAX / 2).contains(&version), || format!("version {version} is invalid"))?;
    let mut used: BTreeSet<u64> = records.iter().map(|record| record.region.id).collect();
    for (at, range) in kept.iter().enumerate() {
        let start = &range.start_key;
        let end = &range.end_key;
        let new = range.created.unwrap_or_default();
        let is_valid = is_before(start, end)
            && kept.get(at + 1).is_none_or(|next| !is_before(&next.start_key, end))
            && new.region_id != 0
            && new.peer_id != 0
            && used.insert(new.region_id);
        require(is_valid, || format!("new region {} has an invalid id or range", new.region_id))?;
    }
    Ok(())
}

/// Whether `key` is below `end`, which is unbounded if empty.
fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

fn covers(region: &Region, range: &RecoveredRange) -> bool {
    let reaches = region.end_key.is_empty() || !is_before(&region.end_key, &range.end_key);
    region.start_key <= range.start_key && reaches
}

/// Returns the ranges that overlap `region`; `ranges` must be in key order.
fn within<'a>(ranges: &'a [&'a RecoveredRange], region: &Region) -> &'a [&'a RecoveredRange] {
    let rest =
        &ranges[ranges.partition_point(|range| !is_before(&region.start_key, &range.end_key))..];
    &rest[..rest.partition_point(|range| is_before(&range.start_key, &region.end_key))]
}

fn discard(record: RegionRecord, kept: &[&RecoveredRange], batch: &mut WriteBatch) {
    if !record.is_uninitialized() {
        delete_data_except(&record.region, kept, batch);
    }
    let id = RegionId::from(record.region.id);
    let sessions = keys::session_range(id);
    batch.delete_range(Cf::Raft, sessions.lower, sessions.upper.unwrap_or_default());
    batch.delete(Cf::Raft, Key::ApplyState(id).encode());
    let tombstone = RegionRecord::tombstone(record.region, record.peer, record.removed_at);
    batch.put(Cf::Raft, Key::RegionState(id).encode(), tombstone.encode());
}

fn delete_data_except(region: &Region, kept: &[&RecoveredRange], batch: &mut WriteBatch) {
    let mut delete = |start: &Bytes, end: &Bytes| {
        for family in Family::ALL {
            let (lower, upper) = family.bounds(start, end);
            batch.delete_range(family.cf(), lower, upper);
        }
    };
    let mut from = &region.start_key;
    for range in within(kept, region) {
        if *from < range.start_key {
            delete(from, &range.start_key);
        }
        if range.end_key.is_empty() {
            return;
        }
        from = &range.end_key;
    }
    if is_before(from, &region.end_key) {
        delete(from, &region.end_key);
    }
}

/// The new region starts like one that was split off.
fn create(range: &RecoveredRange, version: u64, state: &ApplyState, batch: &mut WriteBatch) {
    let new = range.created.unwrap_or_default();
    let peer = Peer { id: new.peer_id, store_id: range.store_id, ..Peer::default() };
    let region = Region {
        id: new.region_id,
        start_key: range.start_key.clone(),
        end_key: range.end_key.clone(),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
        peers: vec![peer],
    };
    let id = new.region_id.into();
    let record = RegionRecord::normal(region, Some(peer));
    batch.put(Cf::Raft, Key::RegionState(id).encode(), record.encode());
    batch.put(Cf::Raft, Key::ApplyState(id).encode(), state.encode());
}
