//! Every key of the engine, in one place.
//!
//! One engine holds all regions of a store, so two modules that disagree about a key's layout would
//! overwrite each other's records. No other module encodes or decodes keys.
//!
//! # Layout
//! ```text
//! Cf::Raft      0x01                          StoreIdent       cluster id and store id
//!               0x02 region                   RegionState      range, epoch, peers, state
//!               0x03 region                   PendingSnapshot  an unfinished snapshot installation
//!               0x04 region                   ApplyState       progress, hash and summary
//!               0x05 region                   HardState        term, vote, commit
//!               0x06 region index             LogEntry         one entry of the Raft log
//!               0x07 region client            Session          replicated state of one client
//!               0x08 region                   LostEntries      peer id, last acknowledged index
//!               0x09 store                    Incarnation      last known start of another store
//!               0x0a                          Fence            lost stores, suspended peers
//!               0x0b plan                     Recovery         an executed recovery plan
//!               0x10                          SchedulerCheckpoint
//! Cf::Raw       tag user-key                  Data(Raw(_))     raw data, by column family
//! Cf::Default   encoded-key start-timestamp   Data(Default)    long values of transactions
//! Cf::Lock      encoded-key                   Data(Lock)       locks of transactions
//! Cf::Write     encoded-key commit-timestamp  Data(Write)      commit records of transactions
//! ```
//! `region`, `index` and `client` are eight bytes, big-endian, so that keys sort by number. The
//! kind comes before the region, so that a store that opens scans one dense range for each kind.
//! The log of a region is one contiguous range in index order. `keys/family.rs` describes the keys
//! of data.
//!
//! # Invariants
//! 1. Encoding is injective and preserves the order within a kind; `decode` accepts exactly what
//!    `encode` yields.
//! 2. A range returned here for a region contains no key of another region. Ranges are deleted as a
//!    whole, so one key too many would destroy another region's data.
//!
//! Tests: `keys/tests.rs`.

mod family;
#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes, BytesMut};
use engine::{Cf, KeyRange};
use proto::ids::{RegionId, StoreId};
use proto::metapb;
use raft::LogIndex;

pub use family::{
    Family, RawCf, TIMESTAMP_BYTES, TXN_KEY_BYTES_MAX, position, raw, raw_bounds, raw_range,
    raw_user_key, region_key, txn_range,
};

use crate::session::ClientId;

const KIND_STORE_IDENT: u8 = 0x01;
const KIND_REGION_STATE: u8 = 0x02;
const KIND_PENDING_SNAPSHOT: u8 = 0x03;
const KIND_APPLY_STATE: u8 = 0x04;
const KIND_HARD_STATE: u8 = 0x05;
const KIND_LOG_ENTRY: u8 = 0x06;
const KIND_SESSION: u8 = 0x07;
const KIND_LOST_ENTRIES: u8 = 0x08;
const KIND_INCARNATION: u8 = 0x09;
const KIND_FENCE: u8 = 0x0a;
const KIND_RECOVERY: u8 = 0x0b;
const KIND_SCHEDULER_CHECKPOINT: u8 = 0x10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    /// Cluster id and store id of the data directory.
    StoreIdent,
    /// The last checkpoint of the scheduler's records.
    SchedulerCheckpoint,
    /// Range, epoch, peers and state of a region on this store.
    RegionState(RegionId),
    /// An unfinished snapshot installation. The region must not act before it is finished.
    PendingSnapshot(RegionId),
    /// Applied and truncated position of a region's state machine.
    ApplyState(RegionId),
    /// Term, vote and commit index.
    HardState(RegionId),
    LogEntry(RegionId, LogIndex),
    Session(RegionId, ClientId),
    /// The region's peer has lost entries that it had acknowledged.
    LostEntries(RegionId),
    /// The last start of another store that this store has seen.
    Incarnation(StoreId),
    /// The stores and peers that a recovery has cut off.
    Fence,
    /// An executed recovery plan, by its id.
    Recovery(u64),
    /// A key of a region's data, in the format of its family.
    Data(Family, Bytes),
}

/// A key in the engine that this version did not write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed key in column family {cf:?}: {key:?}")]
pub struct KeyDecodeError {
    pub cf: Cf,
    pub key: Bytes,
}

impl Key {
    pub fn cf(&self) -> Cf {
        match self {
            Key::Data(family, _) => family.cf(),
            _ => Cf::Raft,
        }
    }

    pub fn encode(&self) -> Bytes {
        match self {
            Key::StoreIdent => Bytes::from_static(&[KIND_STORE_IDENT]),
            Key::SchedulerCheckpoint => Bytes::from_static(&[KIND_SCHEDULER_CHECKPOINT]),
            Key::RegionState(region) => local(KIND_REGION_STATE, *region),
            Key::PendingSnapshot(region) => local(KIND_PENDING_SNAPSHOT, *region),
            Key::ApplyState(region) => local(KIND_APPLY_STATE, *region),
            Key::HardState(region) => local(KIND_HARD_STATE, *region),
            Key::LogEntry(region, index) => local_numbered(KIND_LOG_ENTRY, *region, index.0),
            Key::Session(region, client) => local_numbered(KIND_SESSION, *region, client.0),
            Key::LostEntries(region) => local(KIND_LOST_ENTRIES, *region),
            Key::Incarnation(store) => {
                [&[KIND_INCARNATION][..], &store.get().to_be_bytes()].concat().into()
            }
            Key::Fence => Bytes::from_static(&[KIND_FENCE]),
            Key::Recovery(plan) => [&[KIND_RECOVERY][..], &plan.to_be_bytes()].concat().into(),
            Key::Data(family, key) => family.engine_key(key),
        }
    }

    /// Decodes a key found in `cf`.
    pub fn decode(cf: Cf, bytes: &[u8]) -> Result<Key, KeyDecodeError> {
        let malformed = || KeyDecodeError { cf, key: Bytes::copy_from_slice(bytes) };
        let (kind, rest) = bytes.split_first().ok_or_else(malformed)?;
        let data = match cf {
            Cf::Raft => None,
            Cf::Raw => Some((RawCf::from_tag(*kind).map(Family::Raw), rest)),
            Cf::Default | Cf::Lock | Cf::Write => Some((Family::transactional(cf), bytes)),
        };
        if let Some((family, key)) = data {
            let family = family.filter(|family| family.is_well_formed(key));
            let family = family.ok_or_else(malformed)?;
            return Ok(Key::Data(family, Bytes::copy_from_slice(key)));
        }
        let numbers = decode_numbers(rest).ok_or_else(malformed)?;
        match (*kind, numbers) {
            (KIND_STORE_IDENT, (None, None)) => Ok(Key::StoreIdent),
            (KIND_SCHEDULER_CHECKPOINT, (None, None)) => Ok(Key::SchedulerCheckpoint),
            (KIND_REGION_STATE, (Some(region), None)) => Ok(Key::RegionState(region.into())),
            (KIND_PENDING_SNAPSHOT, (Some(region), None)) => {
                Ok(Key::PendingSnapshot(region.into()))
            }
            (KIND_APPLY_STATE, (Some(region), None)) => Ok(Key::ApplyState(region.into())),
            (KIND_HARD_STATE, (Some(region), None)) => Ok(Key::HardState(region.into())),
            (KIND_LOG_ENTRY, (Some(region), Some(index))) => {
                Ok(Key::LogEntry(region.into(), LogIndex(index)))
            }
            (KIND_SESSION, (Some(region), Some(client))) => {
                Ok(Key::Session(region.into(), ClientId(client)))
            }
            (KIND_LOST_ENTRIES, (Some(region), None)) => Ok(Key::LostEntries(region.into())),
            (KIND_INCARNATION, (Some(store), None)) => Ok(Key::Incarnation(store.into())),
            (KIND_FENCE, (None, None)) => Ok(Key::Fence),
            (KIND_RECOVERY, (Some(plan), None)) => Ok(Key::Recovery(plan)),
            _ => Err(malformed()),
        }
    }
}

/// All ranges that hold data of `region`, by family: what a snapshot contains and an installation
/// deletes. Each has an upper bound.
pub fn data_ranges(region: &metapb::Region) -> Vec<(Cf, KeyRange)> {
    let range = |family: Family| (family.cf(), family.range(&region.start_key, &region.end_key));
    Family::ALL.into_iter().map(range).collect()
}

pub fn log_range(region: RegionId, from: LogIndex, to: LogIndex) -> KeyRange {
    numbered_range(KIND_LOG_ENTRY, region, from.0, to.0)
}

pub fn log_range_all(region: RegionId) -> KeyRange {
    KeyRange { lower: local(KIND_LOG_ENTRY, region), upper: Some(after(KIND_LOG_ENTRY, region)) }
}

pub fn session_range(region: RegionId) -> KeyRange {
    KeyRange { lower: local(KIND_SESSION, region), upper: Some(after(KIND_SESSION, region)) }
}

/// The states of all regions on the store, by region id.
pub fn region_state_range() -> KeyRange {
    kind_range(KIND_REGION_STATE)
}

/// All unfinished snapshot installations, by region id.
pub fn pending_snapshot_range() -> KeyRange {
    kind_range(KIND_PENDING_SNAPSHOT)
}

/// All executed recovery plans.
pub fn recovery_range() -> KeyRange {
    kind_range(KIND_RECOVERY)
}

fn local(kind: u8, region: RegionId) -> Bytes {
    let mut bytes = BytesMut::with_capacity(9);
    bytes.put_u8(kind);
    bytes.put_u64(region.get());
    bytes.freeze()
}

fn local_numbered(kind: u8, region: RegionId, number: u64) -> Bytes {
    let mut bytes = BytesMut::with_capacity(17);
    bytes.put_u8(kind);
    bytes.put_u64(region.get());
    bytes.put_u64(number);
    bytes.freeze()
}

fn numbered_range(kind: u8, region: RegionId, from: u64, to: u64) -> KeyRange {
    KeyRange {
        lower: local_numbered(kind, region, from),
        upper: Some(local_numbered(kind, region, to)),
    }
}

fn kind_range(kind: u8) -> KeyRange {
    KeyRange {
        lower: Bytes::copy_from_slice(&[kind]),
        upper: Some(Bytes::copy_from_slice(&[kind + 1])),
    }
}

/// The first key after all keys of `kind` for `region`.
fn after(kind: u8, region: RegionId) -> Bytes {
    match region.get().checked_add(1) {
        Some(next) => local(kind, next.into()),
        None => Bytes::copy_from_slice(&[kind + 1]),
    }
}

/// Decodes no, one or two big-endian numbers.
fn decode_numbers(rest: &[u8]) -> Option<(Option<u64>, Option<u64>)> {
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
    match rest.len() {
        0 => Some((None, None)),
        8 => Some((number(rest), None)),
        16 => Some((number(&rest[..8]), number(&rest[8..]))),
        _ => None,
    }
}
