//! The state of a peer, in parts. Each part guards its own invariants; what needs several of them
//! is done by the methods on [`Peer`], which are in the files of [`crate::peer`].

mod activity;
mod apply_progress;
mod incoming_snapshot;
mod leadership;
mod log;
mod lost_entries;
mod members;
mod outgoing;
mod region;
mod requests;
mod stats;

use proto::ids::PeerId;
use proto::metapb::{self, Impairment};
use raft::RawNode;

pub(super) use self::activity::{
    Progress, quiet_heartbeat_ticks, reading_heartbeat_ticks, waiting_heartbeat_ticks,
};
pub(super) use self::apply_progress::ApplyProgress;
pub(super) use self::incoming_snapshot::Received;
pub(super) use self::log::compact_index;
pub(super) use self::lost_entries::LostEntries;
pub(super) use self::members::Ask;
pub(super) use self::region::RegionState;
pub(super) use self::requests::MergedWrites;
pub(crate) use self::requests::entry_bytes;
pub(super) use self::stats::{Mismatch, RegionSize, SizeRequest, Verdict, is_too_large};

use self::activity::Activity;
use self::incoming_snapshot::IncomingSnapshot;
use self::leadership::Leadership;
use self::log::LogProgress;
use self::members::Members;
use self::outgoing::Outgoing;
use self::requests::ClientRequests;
use self::stats::RegionStats;
use super::storage::PeerStorage;
use crate::command::Epoch;
use crate::config::Config;
use crate::local_reader::ReadRegistry;
use crate::store_liveness::StoreLiveness;
use crate::store_reports::{DiskUsage, StoreReports};
use crate::time::Instant;

/// What a peer needs of its store for one step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) registry: &'a ReadRegistry,
    pub(crate) stores: &'a StoreLiveness,
    pub(crate) reports: &'a StoreReports,
    /// Of this store.
    pub(crate) disk: DiskUsage,
    pub(crate) now: Instant,
    /// Ticks that the store has counted.
    pub(crate) tick: u64,
    /// The newest log write that is durable, and with it all before.
    pub(crate) persisted_write: u64,
    /// Of this store.
    pub(crate) impairment: Impairment,
    /// The store's applier is far behind: its followers must not receive more entries.
    pub(crate) apply_full: bool,
    /// Bytes of applied entries that a region may keep in memory.
    pub(crate) entry_cache_bytes: u64,
}

impl Context<'_> {
    /// What keeps a store from serving, as far as this one knows.
    pub(crate) fn impairment_of(&self, store: u64) -> Impairment {
        if store == self.config.store_id.get() {
            return self.impairment;
        }
        let reported = self.reports.of(store).impairment;
        match self.stores.has_failed(store.into()) {
            true => reported.max(Impairment::Unreached),
            false => reported,
        }
    }

    /// Whether the responses of another store's peers may be late because they wait for its disk.
    pub(crate) fn waits_for_disk(&self, store: u64) -> bool {
        let since = self.tick.saturating_sub(self.config.election_timeout_ticks.into());
        self.reports.has_slow_write_after(store, since)
    }
}

/// This store's replica of one region.
pub(crate) struct Peer {
    pub(super) region: RegionState,
    pub(super) raft: RawNode<PeerStorage>,
    pub(super) leadership: Leadership,
    pub(super) requests: ClientRequests,
    pub(super) apply: ApplyProgress,
    pub(super) log: LogProgress,
    pub(super) snapshot: IncomingSnapshot,
    pub(super) members: Members,
    pub(super) stats: RegionStats,
    pub(super) activity: Activity,
    pub(super) outgoing: Outgoing,
    pub(super) lost_entries: Option<Box<LostEntries>>,
}

impl Peer {
    pub(super) fn new(
        region: RegionState,
        raft: RawNode<PeerStorage>,
        apply: ApplyProgress,
    ) -> Peer {
        Peer {
            region,
            raft,
            apply,
            leadership: Leadership::default(),
            requests: ClientRequests::default(),
            log: LogProgress::default(),
            snapshot: IncomingSnapshot::default(),
            members: Members::default(),
            stats: RegionStats::default(),
            activity: Activity::default(),
            outgoing: Outgoing::default(),
            lost_entries: None,
        }
    }

    /// The region as of what is applied.
    pub(crate) fn region(&self) -> &metapb::Region {
        self.region.meta()
    }

    /// The region's epoch as of what is applied.
    pub(crate) fn epoch(&self) -> Epoch {
        self.region.epoch()
    }

    /// This store's entry in the region.
    pub(crate) fn me(&self) -> metapb::Peer {
        self.region.me()
    }

    pub(crate) fn peer_id(&self) -> PeerId {
        self.region.peer_id()
    }

    pub(crate) fn find_peer(&self, id: PeerId) -> Option<&metapb::Peer> {
        self.region.find_peer(id)
    }

    /// Whether this peer knows its region's members: a peer that a message created does not, until
    /// its first snapshot is installed or its region is split off here.
    pub(crate) fn is_initialized(&self) -> bool {
        self.region.is_initialized()
    }

    /// Whether the region no longer lists this peer.
    pub(crate) fn is_removed(&self) -> bool {
        self.region.is_removed()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leadership.term().is_some()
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
