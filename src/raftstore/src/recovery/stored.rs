//! Reads the records that a recovery needs from one engine snapshot.

use bytes::Bytes;
use engine::{Cf, KeyRange, Snapshot};
use prost::Message;
use proto::flotillapb::{RecoveryFence, RecoveryPlan, RegionLocalState};
use proto::ids::RegionId;
use raft::{Entry, LogIndex};

use crate::apply::ApplyState;
use crate::keys::{self, Key};
use crate::records::{self, Corruption, ReadError, RegionRecord};

fn values(disk: &dyn Snapshot, range: KeyRange) -> Result<Vec<Bytes>, ReadError> {
    let mut iter = disk.iter(Cf::Raft, range);
    let mut found = Vec::new();
    let mut more = iter.seek_to_first()?;
    while more {
        found.push(Bytes::copy_from_slice(iter.value()));
        more = iter.next()?;
    }
    Ok(found)
}

fn decode<M: Message + Default>(what: &'static str, bytes: Bytes) -> Result<M, ReadError> {
    let region = RegionId::default();
    Ok(M::decode(bytes).map_err(|error| Corruption { region, what, detail: error.to_string() })?)
}

pub(super) fn message<M: Message + Default>(
    disk: &dyn Snapshot,
    what: &'static str,
    key: &Key,
) -> Result<Option<M>, ReadError> {
    disk.get(Cf::Raft, &key.encode())?.map(|bytes| decode(what, bytes)).transpose()
}

pub(super) fn fence(disk: &dyn Snapshot) -> Result<RecoveryFence, ReadError> {
    Ok(message(disk, "recovery fence", &Key::Fence)?.unwrap_or_default())
}

pub(super) fn executed_plans(disk: &dyn Snapshot) -> Result<Vec<RecoveryPlan>, ReadError> {
    let stored = values(disk, keys::recovery_range())?;
    stored.into_iter().map(|bytes| decode("recovery record", bytes)).collect()
}

/// All region records, from right to left: the order of a replay.
pub(super) fn regions(disk: &dyn Snapshot) -> Result<Vec<RegionRecord>, ReadError> {
    let mut found = Vec::new();
    for bytes in values(disk, keys::region_state_range())? {
        let state: RegionLocalState = decode("region state", bytes.clone())?;
        found.push(RegionRecord::decode(state.region.unwrap_or_default().id.into(), bytes)?);
    }
    found.sort_by(|a, b| b.region.start_key.cmp(&a.region.start_key));
    Ok(found)
}

/// The apply state of an initialized peer, and the entries after it.
pub(super) fn unapplied(
    disk: &dyn Snapshot,
    region: RegionId,
) -> Result<(ApplyState, Vec<Entry>), ReadError> {
    let damaged = |what, detail| Corruption { region, what, detail };
    let state = disk.get(Cf::Raft, &Key::ApplyState(region).encode())?;
    let state = state.as_deref().and_then(ApplyState::decode);
    let state = state.ok_or_else(|| damaged("apply state", "it cannot be read".to_owned()))?;
    let mut next = state.applied_index.next();
    let mut entries = Vec::new();
    for bytes in values(disk, keys::log_range(region, next, LogIndex(u64::MAX)))? {
        let entry = records::decode_entry(bytes).map_err(|detail| damaged("Raft log", detail))?;
        if entry.index != next {
            return Err(damaged("Raft log", format!("entry {next} is missing")).into());
        }
        next = next.next();
        entries.push(entry);
    }
    Ok((state, entries))
}
