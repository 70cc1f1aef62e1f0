//! A peer: this store's replica of one region.
//!
//! # Vocabulary
//! *Leading* means being the Raft leader of a term; *serving* means leading and having applied
//! everything of earlier terms. An entry is *handed over* when it is given to the applier, and
//! *applied* when the applier has reported it back.
//!
//! # Structure
//! Each file holds one feature: its state, which is a field of [`Peer`], and the methods of `Peer`
//! that use it.
//!
//! | file | feature |
//! |---|---|
//! | `open`, `region` | creation and restart; the region as this store has applied it |
//! | `context` | what the store passes in |
//! | `tick`, `upkeep` | ticks while the peer waits; periodic work while it is active |
//! | `messages`, `liveness` | Raft's messages; which other peers are alive |
//! | `write`, `read`, `propose` | client requests, and their way into the log |
//! | `ready`, `apply`, `deferred_apply` | log writes; the exchange with the applier |
//! | `storage`, `entry_cache`, `old_entries`, `log_gc` | the Raft log and its compaction |
//! | `leadership`, `transfer` | gaining, keeping, losing and passing on the leadership |
//! | `lease`, `binding` | the lease, at the leader and at a follower |
//! | `failover`, `election_turn` | the election after a store has failed; waiting for a turn |
//! | `conf_change`, `split`, `merge` | changes of the region |
//! | `incoming_snapshot`, `outgoing_snapshot` | snapshots |
//! | `removal` | how a peer learns that it was removed |
//! | `lost_entries` | a disk that was put back from an older copy |
//! | `full_disks` | peers on stores without space |
//! | `size`, `load`, `work_sample` | estimates, and the splits that they cause |
//! | `consistency` | comparing the data of the peers; damaged peers |
//! | `report` | reports to the scheduler and to operators |
//!
//! # Invariants
//! 1. truncated ≤ applied ≤ handed over ≤ commit, as the store loop sees them; entries are handed
//!    over once, in order.
//! 2. The read delegate is published only while serving, and withdrawn before anything else is done
//!    about a lost leadership.
//! 3. Every request is answered: with the applier's result, or at once when leadership is lost, the
//!    peer ends, or the store is poisoned.
//! 4. While a snapshot is installed, no entries are handed over.

mod apply;
mod binding;
mod conf_change;
mod consistency;
mod context;
mod deferred_apply;
mod election_turn;
mod entry_cache;
mod failover;
mod full_disks;
mod incoming_snapshot;
mod leadership;
mod lease;
mod liveness;
mod load;
mod log_gc;
mod lost_entries;
mod merge;
mod messages;
mod old_entries;
mod open;
mod outgoing_snapshot;
mod propose;
mod read;
mod ready;
mod region;
mod removal;
mod report;
mod size;
mod split;
mod storage;
mod tick;
mod transfer;
mod upkeep;
mod work_sample;
mod write;

use proto::metapb;
use raft::{LogIndex, RawNode};

pub(crate) use self::consistency::SharedDamage;
pub(crate) use self::context::Context;
pub(crate) use self::election_turn::ElectionKind;
pub(crate) use self::messages::is_first_message;
pub use self::open::PeerOpenError;
pub(crate) use self::propose::refused;
pub(crate) use self::write::entry_bytes;

use self::apply::ApplyProgress;
use self::binding::Binding;
use self::consistency::ConsistencyChecks;
use self::deferred_apply::DeferredApply;
use self::incoming_snapshot::IncomingSnapshot;
use self::leadership::Leadership;
use self::liveness::PeerHeartbeats;
use self::load::RegionLoad;
use self::log_gc::LogGc;
use self::lost_entries::LostEntries;
use self::merge::Frozen;
use self::messages::Outgoing;
use self::propose::ClientRequests;
use self::ready::Persistence;
use self::region::RegionState;
use self::removal::{RemovalNotices, StaleCheck};
use self::size::RegionSize;
use self::storage::PeerStorage;
use self::tick::Ticks;
use self::upkeep::Upkeep;

/// This store's replica of one region.
pub(crate) struct Peer {
    region: RegionState,
    raft: RawNode<PeerStorage>,
    leadership: Leadership,
    requests: ClientRequests,
    apply: ApplyProgress,
    persistence: Persistence,
    log_gc: LogGc,
    snapshot: IncomingSnapshot,
    heartbeats: PeerHeartbeats,
    removal_notices: RemovalNotices,
    stale_check: StaleCheck,
    size: RegionSize,
    load: RegionLoad,
    consistency: Option<Box<ConsistencyChecks>>,
    /// The index of the last snapshot that was installed since the store was opened.
    restored_index: LogIndex,
    binding: Option<Binding>,
    ticks: Ticks,
    upkeep: Upkeep,
    deferred_apply: DeferredApply,
    outgoing: Outgoing,
    lost_entries: Option<Box<LostEntries>>,
    frozen: Option<Box<Frozen>>,
    /// The region's epoch when its state last came by a snapshot; 0 if it never did.
    snapshot_epoch: metapb::RegionEpoch,
}

impl Peer {
    fn new(region: RegionState, raft: RawNode<PeerStorage>, apply: ApplyProgress) -> Peer {
        Peer {
            region,
            raft,
            apply,
            leadership: Leadership::default(),
            requests: ClientRequests::default(),
            persistence: Persistence::default(),
            log_gc: LogGc::default(),
            snapshot: IncomingSnapshot::default(),
            heartbeats: PeerHeartbeats::default(),
            removal_notices: RemovalNotices::default(),
            stale_check: StaleCheck::default(),
            size: RegionSize::default(),
            load: RegionLoad::default(),
            consistency: None,
            restored_index: LogIndex(0),
            binding: None,
            ticks: Ticks::default(),
            upkeep: Upkeep::default(),
            deferred_apply: DeferredApply::default(),
            outgoing: Outgoing::default(),
            lost_entries: None,
            frozen: None,
            snapshot_epoch: metapb::RegionEpoch::default(),
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leadership.term().is_some()
    }

    pub(crate) fn has_log_up_to(&self, index: LogIndex) -> bool {
        self.raft.last_index() >= index
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer")
            .field("region", &self.region.id())
            .field("peer", &self.peer_id())
            .field("leading", &self.leadership.term())
            .field("applied_index", &self.apply.applied_index())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A store holds thousands of peers, most of them idle.
    #[test]
    fn a_peer_takes_little_memory() {
        let size_bytes = size_of::<Peer>();
        assert!(size_bytes <= 2220, "{size_bytes} bytes: box what is rare");
    }
}
