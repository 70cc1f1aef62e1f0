//! The records that a peer keeps on disk beside the applier's: log entries, hard state, region
//! state.
//!
//! Decoding never panics: bytes that are no such record give a [`Corruption`] that names the
//! record.

use bytes::Bytes;
use engine::{Cf, Engine};
use prost::Message as _;
use proto::flotillapb::{self, PeerState, RegionLocalState};
use proto::ids::{PeerId, RegionId};
use proto::{eraftpb, metapb};
use raft::{Entry, HardState, LogIndex, Term};

use crate::keys::Key;

/// The log of a region that was bootstrapped or split off begins after this index.
pub const INITIAL_INDEX: LogIndex = LogIndex(5);

/// The term at [`INITIAL_INDEX`].
pub(crate) const INITIAL_TERM: Term = Term(5);

/// A record on disk is not one that this version writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of region {region} is damaged: {detail}")]
pub struct Corruption {
    pub region: RegionId,
    /// The kind of record.
    pub what: &'static str,
    /// What is wrong with it.
    pub detail: String,
}

/// Why a record could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error(transparent)]
    Corruption(#[from] Corruption),
}

pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    raft::wire::entry_to_proto(entry.clone()).encode_to_vec().into()
}

pub(crate) fn decode_entry(bytes: Bytes) -> Result<Entry, String> {
    let wire = eraftpb::Entry::decode(bytes).map_err(|e| e.to_string())?;
    raft::wire::entry_from_proto(wire).map_err(|e| e.to_string())
}

pub(crate) fn encode_hard_state(state: &HardState) -> Bytes {
    raft::wire::hard_state_to_proto(*state).encode_to_vec().into()
}

pub(crate) fn read_hard_state(
    engine: &dyn Engine,
    region: RegionId,
) -> Result<Option<HardState>, ReadError> {
    let Some(bytes) = engine.get(Cf::Raft, &Key::HardState(region).encode())? else {
        return Ok(None);
    };
    let wire = eraftpb::HardState::decode(bytes).map_err(|e| Corruption {
        region,
        what: "hard state",
        detail: e.to_string(),
    })?;
    Ok(Some(raft::wire::hard_state_from_proto(wire)))
}

pub(crate) fn encode_lost_entries(peer: PeerId, index: LogIndex) -> Bytes {
    [peer.get().to_be_bytes(), index.0.to_be_bytes()].concat().into()
}

/// The index up to which `peer` is recorded to have lost entries.
pub(crate) fn read_lost_entries(
    engine: &dyn Engine,
    region: RegionId,
    peer: PeerId,
) -> Result<Option<LogIndex>, ReadError> {
    let Some(bytes) = engine.get(Cf::Raft, &Key::LostEntries(region).encode())? else {
        return Ok(None);
    };
    let (&[id, index], []) = bytes.as_chunks::<8>() else {
        let detail = format!("it has {} bytes", bytes.len());
        return Err(Corruption { region, what: "record of lost entries", detail }.into());
    };
    // An earlier version leaves the record behind when it destroys the peer.
    Ok((u64::from_be_bytes(id) == peer.get()).then_some(LogIndex(u64::from_be_bytes(index))))
}

/// The state of a merge source from its `PrepareMerge` until it is merged or the merge is rolled
/// back.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeState {
    /// The neighbour that takes the region over. The merge happens only if the target still has
    /// this epoch.
    pub target: metapb::Region,
    /// Index of the `PrepareMerge` entry.
    pub index: LogIndex,
    /// Term of the `PrepareMerge` entry.
    pub term: Term,
}

impl MergeState {
    pub(crate) fn to_wire(&self) -> flotillapb::Merging {
        let target = Some(self.target.clone());
        flotillapb::Merging { target, index: self.index.0, term: self.term.0 }
    }

    pub(crate) fn from_wire(wire: flotillapb::Merging) -> Option<MergeState> {
        Some(MergeState {
            target: wire.target?,
            index: LogIndex(wire.index),
            term: Term(wire.term),
        })
    }
}

/// Why a peer must not serve: its data differ from those of the majority of its region's voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The log index at which the data were compared.
    pub index: LogIndex,
    pub hash: u64,
    pub majority_hash: u64,
    /// When this peer's data were hashed: Unix time in milliseconds.
    pub since_ms: u64,
}

impl From<Damage> for flotillapb::Damage {
    fn from(damage: Damage) -> flotillapb::Damage {
        let Damage { index, hash, majority_hash, since_ms } = damage;
        flotillapb::Damage { index: index.0, hash, majority_hash, since_ms }
    }
}

impl From<flotillapb::Damage> for Damage {
    fn from(damage: flotillapb::Damage) -> Damage {
        let flotillapb::Damage { index, hash, majority_hash, since_ms } = damage;
        Damage { index: LogIndex(index), hash, majority_hash, since_ms }
    }
}

/// The state of a region on this store, and this store's peer of it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RegionRecord {
    pub(crate) region: metapb::Region,
    pub(crate) state: PeerState,
    /// This store's peer; for a tombstone the last one.
    pub(crate) peer: Option<metapb::Peer>,
    /// The merge of which the region is the source, while `state` is `Merging`.
    pub(crate) merging: Option<MergeState>,
    /// Position of the entry that removed this store's peer, if it was applied here.
    pub(crate) removed_at: Option<(LogIndex, Term)>,
    /// The region's epoch when its state last came by a snapshot; every later change was applied
    /// from the log. `None` if no snapshot was installed.
    pub(crate) snapshot_epoch: Option<metapb::RegionEpoch>,
    /// The damage, if the peer's data are known to be wrong. A split or merge passes it on; a
    /// snapshot, which replaces the data, removes it.
    pub(crate) damage: Option<Damage>,
}

/// The snapshot epoch of a tombstone whose history is no longer known. It is later than any epoch.
const UNKNOWN_HISTORY: metapb::RegionEpoch =
    metapb::RegionEpoch { conf_ver: u64::MAX, version: u64::MAX };

impl RegionRecord {
    /// The record of a live peer.
    pub(crate) fn normal(region: metapb::Region, peer: Option<metapb::Peer>) -> RegionRecord {
        RegionRecord {
            region,
            state: PeerState::Normal,
            peer,
            merging: None,
            removed_at: None,
            snapshot_epoch: None,
            damage: None,
        }
    }

    /// The record of a destroyed peer.
    pub(crate) fn tombstone(
        region: metapb::Region,
        peer: Option<metapb::Peer>,
        removed_at: Option<(LogIndex, Term)>,
    ) -> RegionRecord {
        RegionRecord {
            state: PeerState::Tombstone,
            removed_at,
            snapshot_epoch: Some(UNKNOWN_HISTORY),
            ..RegionRecord::normal(region, peer)
        }
    }

    /// Whether this store applied, from the log, the change that took the region past `epoch`.
    pub(crate) fn has_passed(&self, epoch: metapb::RegionEpoch) -> bool {
        has_passed(&self.region, self.snapshot_epoch, epoch)
    }

    /// Whether the peer waits for its first snapshot.
    pub(crate) fn is_uninitialized(&self) -> bool {
        self.region.peers.is_empty()
    }

    pub(crate) fn encode(&self) -> Bytes {
        self.to_wire().encode_to_vec().into()
    }

    pub(crate) fn to_wire(&self) -> RegionLocalState {
        let merging = self.merging.as_ref().map(MergeState::to_wire);
        let (removed_index, removed_term) = self.removed_at.unwrap_or_default();
        RegionLocalState {
            state: self.state.into(),
            region: Some(self.region.clone()),
            peer: self.peer,
            merging,
            removed_index: removed_index.0,
            removed_term: removed_term.0,
            snapshot_epoch: self.snapshot_epoch,
            damage: self.damage.map(Into::into),
        }
    }

    /// Decodes the record stored under the key of `region`.
    pub(crate) fn decode(region: RegionId, bytes: Bytes) -> Result<RegionRecord, Corruption> {
        let damaged = |detail: String| Corruption { region, what: "region state", detail };
        let record = RegionLocalState::decode(bytes).map_err(|e| damaged(e.to_string()))?;
        let state = PeerState::try_from(record.state).map_err(|e| damaged(e.to_string()))?;
        let found = record.region.ok_or_else(|| damaged("the region is missing".to_owned()))?;
        if found.id != region.get() {
            return Err(damaged(format!("it describes region {}", found.id)));
        }
        let merging = record.merging.and_then(MergeState::from_wire);
        if merging.is_none() && state == PeerState::Merging {
            return Err(damaged("the merge target is missing".to_owned()));
        }
        let removed_at = (LogIndex(record.removed_index), Term(record.removed_term));
        let removed_at = (removed_at.0 != LogIndex(0)).then_some(removed_at);
        let peer = record.peer;
        let snapshot_epoch = record.snapshot_epoch;
        let damage = record.damage.map(Damage::from);
        Ok(RegionRecord { region: found, state, peer, merging, removed_at, snapshot_epoch, damage })
    }

    /// Reads the record of `region`, if there is one.
    pub(crate) fn read(
        engine: &dyn engine::Snapshot,
        region: RegionId,
    ) -> Result<Option<RegionRecord>, ReadError> {
        let stored = engine.get(Cf::Raft, &Key::RegionState(region).encode())?;
        Ok(stored.map(|bytes| RegionRecord::decode(region, bytes)).transpose()?)
    }
}

/// Whether `epoch` is past `other`. Neither number ever decreases, so one that is behind in either
/// has not been there yet.
pub(crate) fn is_past(epoch: metapb::RegionEpoch, other: metapb::RegionEpoch) -> bool {
    epoch.version > other.version || epoch.conf_ver > other.conf_ver
}

/// Whether `region` is past `epoch` because of changes applied from the log on this store.
/// `snapshot_epoch` is its epoch when its state last came by a snapshot: what happened before is
/// not known here.
pub(crate) fn has_passed(
    region: &metapb::Region,
    snapshot_epoch: Option<metapb::RegionEpoch>,
    epoch: metapb::RegionEpoch,
) -> bool {
    let since = snapshot_epoch.unwrap_or_default();
    // The epoch of an uninitialized peer is only what a message claimed.
    !region.peers.is_empty()
        && is_past(region.region_epoch.unwrap_or_default(), epoch)
        && since.version <= epoch.version
        && since.conf_ver <= epoch.conf_ver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_record_survives_a_round_trip_and_damage_is_named() {
        let region = metapb::Region { id: 7, end_key: "m".into(), ..Default::default() };
        let peer = Some(metapb::Peer { id: 3, store_id: 1, ..Default::default() });
        let tombstone = RegionRecord::tombstone(region.clone(), peer, Some((LogIndex(9), Term(6))));
        let damage = Damage { index: LogIndex(8), hash: 1, majority_hash: 2, since_ms: 3 };
        let normal = RegionRecord::normal(region, peer);
        let damaged = RegionRecord { damage: Some(damage), ..normal.clone() };
        for record in [normal, tombstone, damaged] {
            assert_eq!(RegionRecord::decode(7.into(), record.encode()), Ok(record.clone()));
            let foreign = RegionRecord::decode(8.into(), record.encode()).unwrap_err();
            assert_eq!(foreign.detail, "it describes region 7");
        }
    }

    #[test]
    fn an_epoch_counts_as_passed_only_if_the_change_was_applied_from_the_log() {
        let epoch = |conf_ver, version| metapb::RegionEpoch { conf_ver, version };
        let at = |now, since| {
            let peers = vec![metapb::Peer { id: 3, store_id: 1, ..Default::default() }];
            let region =
                metapb::Region { id: 7, region_epoch: Some(now), peers, ..Default::default() };
            RegionRecord { snapshot_epoch: since, ..RegionRecord::normal(region, None) }
        };
        let expected = epoch(3, 5);
        assert!(!at(expected, None).has_passed(expected), "the same epoch");
        assert!(!at(epoch(3, 4), None).has_passed(expected), "an earlier version");
        assert!(!at(epoch(2, 5), None).has_passed(expected), "an earlier conf_ver");
        assert!(at(epoch(3, 6), None).has_passed(expected));
        assert!(at(epoch(4, 5), Some(expected)).has_passed(expected));
        let by_snapshot = "the change came by a snapshot";
        assert!(!at(epoch(3, 9), Some(epoch(3, 6))).has_passed(expected), "{by_snapshot}");
        assert!(!at(epoch(5, 5), Some(epoch(4, 5))).has_passed(expected), "{by_snapshot}");
        let claimed = RegionRecord { region: metapb::Region::default(), ..at(epoch(9, 9), None) };
        assert!(!claimed.has_passed(expected), "the peer is uninitialized");
        let region = at(epoch(9, 9), None).region;
        assert!(!RegionRecord::tombstone(region, None, None).has_passed(expected));
    }
}
