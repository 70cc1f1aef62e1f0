//! Tasks for the applier, and its results.
//!
//! Tasks of one region arrive in order. The order between regions has no meaning.

use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;

use engine::{Cf, Op};
use proto::ids::{PeerId, RegionId};
use proto::metapb;
use raft::{ConfState, Entry, LogIndex, Term};

use super::prefetch::Prefetch;
use crate::apply_state::ApplyState;
use crate::command::WriteResult;
use crate::error::RegionError;
use crate::keys::region_key;
use crate::records::{Damage, MergeState};
use crate::reply::Reply;
use crate::session::ClientId;
use crate::summary::Summary;

#[derive(Debug)]
pub enum ApplyTask {
    /// A region was opened, bootstrapped or restored from a snapshot. The applier forgets what it
    /// knew and loads the sessions from the engine, which already holds everything that `state`
    /// claims. Answered by a result; until then nothing may replace the region's data.
    Register {
        /// The region at `state.applied_index`.
        region: metapb::Region,
        peer: PeerId,
        state: ApplyState,
    },
    /// Committed entries that are durable on this store. They continue where the last ones ended.
    Committed {
        region: RegionId,
        /// The entries in index order, without gaps, never empty.
        entries: Vec<Entry>,
        /// Entries that have clients waiting on this store, in index order.
        proposals: Vec<Proposal>,
    },
    /// The [`Prefetch`] for which the region has waited is done.
    Unpark { region: RegionId },
    /// Take a consistent view of what has been applied so far.
    Snapshot {
        region: RegionId,
        /// The peer that needs the snapshot.
        to: PeerId,
    },
    /// Record that the region's data are wrong, durably. The answer is a result that says so; there
    /// is none if the region has ended.
    MarkDamaged { region: RegionId, damage: Damage },
    /// Record a peer that a first message asks for. Answered by [`Effect::Created`].
    Create {
        /// The id, range and epoch that the message names, without peers.
        region: metapb::Region,
        peer: metapb::Peer,
    },
    /// Destroy this store's peer of a region. It gets no more tasks. Answered by
    /// [`Effect::Destroyed`].
    Destroy {
        /// The region as the store loop knows it.
        region: metapb::Region,
        peer: metapb::Peer,
        /// A committed entry that removed the peer, or a later one, if the store was told.
        removed_at: Option<(LogIndex, Term)>,
    },
}

impl ApplyTask {
    pub fn region(&self) -> RegionId {
        match self {
            ApplyTask::Committed { region, .. }
            | ApplyTask::Unpark { region }
            | ApplyTask::Snapshot { region, .. }
            | ApplyTask::MarkDamaged { region, .. } => *region,
            ApplyTask::Register { region, .. }
            | ApplyTask::Create { region, .. }
            | ApplyTask::Destroy { region, .. } => RegionId::from(region.id),
        }
    }
}

/// Clients that wait for the entry at `index`, provided that it still has this `term`.
#[derive(Debug)]
pub struct Proposal {
    pub index: LogIndex,
    /// An entry of another term at this index is another leader's; the replies are stale then.
    pub term: Term,
    /// One reply for each request of the entry, in order; empty if no client waits.
    pub replies: Vec<Reply<WriteResult>>,
}

/// Progress of a region, for the store loop.
///
/// A result with [`Effect::Created`] or [`Effect::Destroyed`] has no other effect, and its
/// positions mean nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ApplyResult {
    pub region: RegionId,
    pub applied_index: LogIndex,
    pub applied_term: Term,
    /// Running hash of everything applied so far; equal on all peers at the same index.
    pub state_hash: u64,
    pub gc_safe_point: u64,
    pub has_sessions: bool,
    /// The effects, in log order.
    pub effects: Vec<Effect>,
    /// Changes of the amount of data.
    pub growth: Growth,
    /// The recorded damage of the region's data, if any. It is boxed, because it is rare.
    pub damage: Option<Box<Damage>>,
}

/// How entries changed the amount of a region's data, as far as that is known without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// Bytes of keys and values written, new or overwritten.
    pub written_bytes: u64,
    pub written_keys: u64,
    /// Keys deleted, whether they existed or not.
    pub deleted_keys: u64,
    /// The deleted keys that are locks of transactions.
    pub deleted_locks: u64,
    /// Deleted ranges. How much they held is unknown.
    pub deleted_ranges: u64,
}

impl Growth {
    pub(super) fn add(&mut self, op: &Op) {
        match op {
            Op::Put { cf, key, value } => {
                self.written_bytes += (region_key(*cf, key).len() + value.len()) as u64;
                self.written_keys += 1;
            }
            Op::Delete { cf, .. } => {
                self.deleted_keys += 1;
                self.deleted_locks += u64::from(*cf == Cf::Lock);
            }
            Op::DeleteRange { .. } => self.deleted_ranges += 1,
        }
    }
}

impl AddAssign for Growth {
    fn add_assign(&mut self, more: Growth) {
        self.written_bytes += more.written_bytes;
        self.written_keys += more.written_keys;
        self.deleted_keys += more.deleted_keys;
        self.deleted_locks += more.deleted_locks;
        self.deleted_ranges += more.deleted_ranges;
    }
}

impl SubAssign for Growth {
    fn sub_assign(&mut self, less: Growth) {
        self.written_bytes -= less.written_bytes;
        self.written_keys -= less.written_keys;
        self.deleted_keys -= less.deleted_keys;
        self.deleted_locks -= less.deleted_locks;
        self.deleted_ranges -= less.deleted_ranges;
    }
}

impl ApplyResult {
    /// Whether it reports regions that were created or merged.
    pub(super) fn concerns_others(&self) -> bool {
        let others =
            |effect: &Effect| matches!(effect, Effect::Split { .. } | Effect::Merged { .. });
        self.effects.iter().any(others)
    }

    /// Reports the creation or the destruction of a peer.
    pub(super) fn of_lifecycle(region: RegionId, effect: Effect) -> ApplyResult {
        ApplyResult { region, effects: vec![effect], ..ApplyResult::default() }
    }
}

/// What an entry means for the peer, beyond the data.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The log up to and including `index` is no longer needed. The apply state says so; the
    /// entries may be deleted once it is durable.
    CompactLog { index: LogIndex, term: Term },
    /// A hash of the region's data at `index`, to be compared with this peer's.
    VerifyHash {
        /// Index of the `ComputeHash` entry.
        index: LogIndex,
        hash: u64,
        /// Whether it is the hash of a majority; otherwise it is that of a leader of an earlier
        /// version, and proves nothing.
        by_majority: bool,
    },
    /// A membership entry was applied. If it took effect, Raft must be told the new configuration.
    ConfChange {
        entry: Entry,
        /// The region after the change; `None` if the change was refused.
        region: Option<metapb::Region>,
    },
    /// The region is the source of a merge and serves no requests until that is decided.
    Frozen {
        /// The region, with its new epoch.
        region: metapb::Region,
        merging: MergeState,
    },
    /// The region has a new version and is otherwise unchanged: a merge was rolled back or
    /// abandoned.
    NewVersion { region: metapb::Region },
    /// The next entry merges `source` into this region. No entry is applied until the source has
    /// applied its `PrepareMerge` here.
    AwaitsSource {
        source: RegionId,
        /// Index of the source's `PrepareMerge`, which is committed.
        index: LogIndex,
        term: Term,
    },
    /// `source` was merged into the region. Of the source this store keeps only the hard state, the
    /// log and a tombstone.
    Merged {
        /// The region, with the source's range.
        region: metapb::Region,
        /// The source before the merge.
        source: metapb::Region,
    },
    /// The region was split.
    Split {
        /// All resulting regions in key order; the first one keeps the id.
        regions: Vec<metapb::Region>,
        /// The new regions that have a peer on this store, with their apply states. They are
        /// already registered.
        created: Vec<(RegionId, ApplyState)>,
    },
    /// The session table is full, and these sessions still have the log indexes of the region from
    /// which this one was split. The leader marks them as used, so that they are evicted before
    /// newer ones.
    InheritedSessions { clients: Vec<ClientId> },
    /// The answer to [`ApplyTask::Create`].
    Created {
        peer: metapb::Peer,
        /// Whether the peer was recorded; an existing record may rule it out.
        created: bool,
    },
    /// The region's data are deleted and a tombstone is written.
    Destroyed {
        peer: metapb::Peer,
        /// Position of the entry that removed it, if that was applied here.
        removed_at: Option<(LogIndex, Term)>,
    },
}

/// A reply and its content. Sent only after the batch with the write is in the engine.
pub type ReplyWithResult = (Reply<WriteResult>, Result<WriteResult, RegionError>);

/// The result of one call of the applier.
#[derive(Debug, Default)]
pub struct ApplyOutput {
    /// One result for each region that made progress, in region order.
    pub results: Vec<ApplyResult>,
    /// Replies to send.
    pub replies: Vec<ReplyWithResult>,
    pub snapshots: Vec<SnapshotReady>,
    /// Data for the scanner to hash.
    pub hashes: Vec<HashTask>,
    /// The reads for which regions wait.
    pub prefetches: Vec<Prefetch>,
    /// The entries for which the applier has waited for the disk in spite of prefetches.
    pub disk_waits: u64,
}

/// The data of a region at one index, to be hashed for a consistency check.
#[derive(Clone)]
pub struct HashTask {
    /// The region at `index`.
    pub region: metapb::Region,
    /// Index of the `ComputeHash` entry.
    pub index: LogIndex,
    /// Frozen data: exactly the state at `index`.
    pub engine: Arc<dyn engine::Snapshot>,
}

impl std::fmt::Debug for HashTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { region, index, engine: _ } = self;
        f.debug_struct("HashTask")
            .field("region", region)
            .field("index", index)
            .finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub struct SnapshotReady {
    pub region: RegionId,
    /// The peer that needs the snapshot.
    pub to: PeerId,
    pub meta: SnapshotMeta,
    pub summary: Box<Summary>,
    /// Frozen data: exactly the state at `meta.index`.
    pub engine: Arc<dyn engine::Snapshot>,
}

impl std::fmt::Debug for SnapshotReady {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { region, to, meta, summary: _, engine: _ } = self;
        f.debug_struct("SnapshotReady")
            .field("region", region)
            .field("to", to)
            .field("meta", meta)
            .finish_non_exhaustive()
    }
}

/// What a snapshot contains.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotMeta {
    /// The last entry it contains.
    pub index: LogIndex,
    pub term: Term,
    /// The configuration at `index`.
    pub conf_state: ConfState,
    /// The region at `index`: range, epoch, peers.
    pub region: metapb::Region,
    /// Running hash of everything applied up to `index`.
    pub state_hash: u64,
    /// The safe point at `index`.
    pub gc_safe_point: u64,
    /// The merge for which the entry at `index` has frozen the region, if it has.
    pub merging: Option<MergeState>,
    /// For some of the last terms, the lowest index that the sender knows to have that term.
    pub term_starts: Vec<(Term, LogIndex)>,
}
