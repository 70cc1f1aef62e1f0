//! What is known about a region's data without reading them. With it, readers of changes and
//! upkeep visit only the regions that have something for them.
//!
//! # Vocabulary
//! A region's [`Summary`] has its newest commit, its last change of raw data, and an estimate of
//! its [`Garbage`]. The store's [`ChangeIndex`] has the summaries of all its regions, and finds the
//! led ones that have changed. A [`ScanMark`] is a log entry that begins or ends a scan by upkeep.
//!
//! # Invariants
//! 1. A summary may overstate, but never understates. It is stored in the record of the apply
//!    state, and so in one batch with the data. A record without one counts as all changed.
//! 2. A split copies it, a merge joins two, and a snapshot carries it.
//! 3. Only a scan lowers it. Every replica collects what is written between the scan's two marks,
//!    and adds that to the result. One that has missed the first mark keeps what it has.
//! 4. Replicas may differ in their summaries, which are no part of the state hash.
//!
//! A mark is the context of an entry that writes nothing, so earlier releases apply it too.
//!
//! Tests: `apply/tests/summary.rs`, and beside each part. The simulator compares every summary and
//! every answer of the index with a scan.

mod answer;
mod garbage;
mod index;
mod lock_check;
mod mark;

use engine::{Cf, Op};
use prost::Message;
use proto::internalpb;
use raft::LogIndex;

pub use self::garbage::{Garbage, GarbageKind, Leftovers, rows_of};
pub(crate) use self::index::AppliedRegion;
pub use self::index::{ChangeIndex, Writes};
pub(crate) use self::mark::Summarizer;
pub use self::mark::{ScanMark, ScanResult};
use crate::apply_state::ApplyState;
use crate::keys::TIMESTAMP_BYTES;
use crate::raw_value;

/// The newest commit of a region that has not been scanned since it lost its summary.
pub const UNKNOWN_COMMIT: u64 = u64::MAX;

/// Upper bounds of what the data of a region hold. The default is that of an empty region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// No write record has a later timestamp.
    pub newest_commit: u64,
    /// No later entry has changed raw data. It is 0 if the region has never had any.
    pub last_raw_change: LogIndex,
    /// Old versions, by the safe point at which they can be removed.
    pub versions: Garbage,
    /// Raw values, by their expiry in Unix milliseconds.
    pub expiries: Garbage,
}

impl Summary {
    /// The summary of a region about which nothing is known at this index.
    fn unknown(applied_index: LogIndex) -> Summary {
        Summary {
            newest_commit: UNKNOWN_COMMIT,
            last_raw_change: applied_index,
            versions: Garbage::UNKNOWN,
            expiries: Garbage::UNKNOWN,
        }
    }

    pub fn garbage(&self, kind: GarbageKind) -> Garbage {
        match kind {
            GarbageKind::Versions => self.versions,
            GarbageKind::Expiries => self.expiries,
        }
    }

    fn garbage_mut(&mut self, kind: GarbageKind) -> &mut Garbage {
        match kind {
            GarbageKind::Versions => &mut self.versions,
            GarbageKind::Expiries => &mut self.expiries,
        }
    }

    /// Accounts for an operation of the entry at `index`.
    fn add(&mut self, index: LogIndex, op: &Op) {
        match op {
            Op::Put { cf: Cf::Write, key, value } => {
                let timestamp = timestamp_of(key);
                self.newest_commit = self.newest_commit.max(timestamp);
                self.versions.add(timestamp, rows_of(key.len() + value.len()));
            }
            // A long value becomes garbage together with its write record.
            Op::Put { cf: Cf::Default, value, .. } => {
                self.versions.add_rows(rows_of(value.len()) - 1)
            }
            Op::Put { cf: Cf::Raw, key, value } => {
                self.last_raw_change = index;
                if let Some(expiry) =
                    raw_value::decode_slice(value).ok().and_then(|raw| raw.expires_at)
                {
                    self.expiries.add(expiry.0, rows_of(key.len() + value.len()));
                }
            }
            Op::Delete { cf: Cf::Raw, .. } | Op::DeleteRange { cf: Cf::Raw, .. } => {
                self.last_raw_change = index;
            }
            Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. } => {}
        }
    }

    /// The summary of the same data in a region whose log has reached `index`. No earlier position
    /// of that log stands for the raw data.
    fn moved_to(self, index: LogIndex) -> Summary {
        let has_had_raw_data = self.last_raw_change > LogIndex(0);
        Summary { last_raw_change: if has_had_raw_data { index } else { LogIndex(0) }, ..self }
    }

    fn join(self, other: Summary) -> Summary {
        Summary {
            newest_commit: self.newest_commit.max(other.newest_commit),
            last_raw_change: self.last_raw_change.max(other.last_raw_change),
            versions: self.versions.join(other.versions),
            expiries: self.expiries.join(other.expiries),
        }
    }

    /// The record of an apply state with this summary.
    pub(crate) fn encode_with(&self, state: &ApplyState) -> Vec<u8> {
        let summary = internalpb::Summary {
            newest_commit: self.newest_commit,
            last_raw_change: self.last_raw_change.0,
            versions: Some(self.versions.into()),
            expiries: Some(self.expiries.into()),
        };
        let mut record = state.encode();
        let extension = internalpb::ApplyStateExtension { summary: Some(summary) };
        extension.encode(&mut record).expect("a vector grows as needed");
        record
    }

    /// Reads the record of an apply state. Returns `None` if it is not valid.
    pub fn decode_with_state(record: &[u8]) -> Option<(ApplyState, Summary)> {
        let state = ApplyState::decode(record)?;
        let extension = internalpb::ApplyStateExtension::decode(record).unwrap_or_default();
        let stored = extension.summary.map(|stored| Summary {
            newest_commit: stored.newest_commit,
            last_raw_change: LogIndex(stored.last_raw_change),
            versions: stored.versions.map_or(Garbage::UNKNOWN, Garbage::from),
            expiries: stored.expiries.map_or(Garbage::UNKNOWN, Garbage::from),
        });
        Some((state, stored.unwrap_or(Summary::unknown(state.applied_index))))
    }

    /// Reads the apply state and the summary of a region, if it has a valid record of them.
    pub(crate) fn read(
        engine: &dyn engine::Snapshot,
        region: proto::ids::RegionId,
    ) -> engine::Result<Option<(ApplyState, Summary)>> {
        let record = engine.get(Cf::Raft, &crate::keys::Key::ApplyState(region).encode())?;
        Ok(record.as_deref().and_then(Summary::decode_with_state))
    }
}

/// The timestamp at the end of a write record's key. It is stored inverted, so that newer records
/// sort first.
fn timestamp_of(key: &[u8]) -> u64 {
    key.last_chunk::<TIMESTAMP_BYTES>().map_or(0, |inverted| !u64::from_be_bytes(*inverted))
}
