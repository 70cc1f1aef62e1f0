//! The state of a store, in parts. Each part guards its own invariants; what needs several of them
//! is done by the methods on [`Store`], which are in the files of [`crate::store`].

mod destroy_queue;
mod early_messages;
mod environment;
mod failover;
mod merges;
mod output;
mod peer_activity;
mod peers;
mod pending_peers;
mod session_rounds;
mod tick_clock;
mod unapplied_entries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::Engine;
use proto::ids::{PeerId, RegionId, StoreId};

pub(super) use self::destroy_queue::{DestroyQueue, Tombstone};
pub(super) use self::environment::Environment;
pub(super) use self::failover::{ClientRequest, CommitWait};
pub(super) use self::merges::{AwaitedSource, Merges};
pub(super) use self::peers::{DirtyPeers, Peers};
pub(super) use self::pending_peers::PendingPeer;

use self::early_messages::EarlyMessages;
use self::failover::Failover;
use self::output::PendingOutput;
use self::peer_activity::PeerActivity;
use self::pending_peers::PendingPeers;
use self::session_rounds::SessionRounds;
use crate::log_read::LogReadResult;
use crate::peer::{Context, Peer};
use crate::ready::LogWrites;
use crate::recovery::Fence;
use crate::status::StoreCounters;

/// All region peers of one process. See [`crate::store`].
#[derive(Debug)]
pub struct Store {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) env: Environment,
    pub(super) peers: Peers,
    pub(super) dirty_peers: DirtyPeers,
    pub(super) activity: PeerActivity,
    pub(super) pending_peers: PendingPeers,
    pub(super) destroy_queue: DestroyQueue,
    pub(super) merges: Merges,
    pub(super) session_rounds: SessionRounds,
    pub(super) failover: Failover,
    pub(super) fence: Fence,
    pub(super) early_messages: EarlyMessages,
    pub(super) log_writes: LogWrites,
    pub(super) log_reads_in_flight: usize,
    /// Read since the last `StoreReady`.
    pub(super) old_entries: Vec<LogReadResult>,
    /// The tick since which a result of the applier is due.
    pub(super) apply_awaited_since: Option<u64>,
    pub(super) output: PendingOutput,
    /// Snapshots given to the sender.
    pub(super) sending: BTreeSet<(RegionId, PeerId)>,
    /// Regions whose snapshot is being installed.
    pub(super) installing: BTreeSet<RegionId>,
    /// The tick at which each store was last reported as unreachable.
    pub(super) unreachable: BTreeMap<StoreId, u64>,
    pub(super) drain: Drain,
    /// Why the store has stopped, if it has.
    pub(super) poisoned: Option<String>,
    pub(super) counters: StoreCounters,
}

/// How far the store is with transferring its leaderships away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Drain {
    No,
    Running,
    Reported,
}

impl Store {
    pub(super) fn new(engine: Arc<dyn Engine>, env: Environment) -> Store {
        Store {
            engine,
            env,
            peers: Peers::default(),
            dirty_peers: DirtyPeers::default(),
            activity: PeerActivity::default(),
            pending_peers: PendingPeers::default(),
            destroy_queue: DestroyQueue::default(),
            merges: Merges::default(),
            session_rounds: SessionRounds::default(),
            failover: Failover::default(),
            fence: Fence::default(),
            early_messages: EarlyMessages::default(),
            log_writes: LogWrites::default(),
            log_reads_in_flight: 0,
            old_entries: Vec::new(),
            apply_awaited_since: None,
            output: PendingOutput::default(),
            sending: BTreeSet::new(),
            installing: BTreeSet::new(),
            unreachable: BTreeMap::new(),
            drain: Drain::No,
            poisoned: None,
            counters: StoreCounters::default(),
        }
    }

    /// Visits a region's peer, if there is one, and wakes it if it is hibernated.
    pub(super) fn with_peer<T>(
        &mut self,
        region: RegionId,
        act: impl FnOnce(&mut Peer, &Context<'_>) -> T,
    ) -> Option<T> {
        self.visit(region, |_| false, act)
    }

    /// The same; `by_leader` tells of a hibernated peer whether its leader causes the visit.
    pub(super) fn visit<T>(
        &mut self,
        region: RegionId,
        by_leader: impl FnOnce(&Peer) -> bool,
        act: impl FnOnce(&mut Peer, &Context<'_>) -> T,
    ) -> Option<T> {
        let mut slot = self.peers.slot(region)?;
        if !slot.peer.is_ticked() {
            let by_leader = by_leader(&slot.peer);
            self.wake(region, by_leader);
            slot = self.peers.slot(region)?;
        }
        let context = self.env.context();
        slot.peer.catch_up(&context);
        let value = act(&mut slot.peer, &context);
        if slot.peer.needs_earlier_visit(&context) {
            self.activity.visit_next_tick(region);
        }
        self.dirty_peers.end_visit(region, slot);
        Some(value)
    }
}
