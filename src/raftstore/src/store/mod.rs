//! A store: all region peers of one process. Inputs go in as messages, outputs come out as
//! [`StoreReady`](crate::msg::StoreReady)s.
//!
//! Its driver feeds whatever has arrived to [`Store::handle`], then takes one [`Store::ready`] and
//! carries it out.
//!
//! # Vocabulary
//! A *visit* is any work on a peer; it begins by telling the peer what has happened since the last
//! visit. A peer is *dirty* when it has something for the next `StoreReady`. An output is *held*
//! while it waits for a log write.
//!
//! # Structure
//! Each file holds one feature: its state, which is a field of [`Store`], and the methods of
//! `Store` that use it.
//!
//! | file | feature |
//! |---|---|
//! | `open`, `ident`, `inventory` | start: reading peers back, whose data a directory holds |
//! | `handle`, `ready` | all inputs, and the outputs |
//! | `peers`, `environment` | the peers, and the state of the store that they read |
//! | `requests` | reads and writes of clients, and those that wait for a leader |
//! | `admission` | messages from other stores |
//! | `split`, `merge`, `consistency` | admin commands and what follows from them |
//! | `creation`, `stale`, `destroy` | peers: created by a message, found to be removed, destroyed |
//! | `visits` | visits of peers, and their timers |
//! | `pings` | support between stores, and notices for followers |
//! | `ping_waits` | reads that wait for the answers to pings |
//! | `failover` | elections after another store has failed |
//! | `election_turns` | the limit of elections under way |
//! | `impairment` | leaders leave a store that cannot serve |
//! | `overload` | limits of memory and disk space |
//! | `session_expiry` | sessions that are no longer used |
//!
//! # Invariants
//! 1. One `StoreReady` makes at most one log write, for all regions. Writes are numbered without
//!    gaps and completed in order.
//! 2. Votes, acknowledgements of entries and all other promises of durability leave after the log
//!    write that holds them.
//! 3. After the first failed write nothing is sent, written or served any more, and all requests
//!    are answered.
//! 4. Nothing here reads a clock, draws a random number, or depends on more than its inputs and the
//!    engine.
//!
//! # Life of a write
//! `handle(Write)` checks and queues → `ready` merges the queued writes of each region into one
//! entry, proposes it, and collects every dirty peer's Raft Ready into one batch; the leader's
//! appends are among the same messages → `handle(Persisted)` → `handle(Raft)` with the followers'
//! responses → `ready` gives committed entries to the applier, which replies.
//!
//! Tests: `tests/`.

mod admission;
mod consistency;
mod creation;
mod destroy;
mod election_turns;
mod environment;
mod failover;
mod handle;
mod ident;
mod impairment;
mod inventory;
mod merge;
mod open;
mod overload;
mod peers;
mod ping_waits;
mod pings;
mod ready;
mod requests;
mod session_expiry;
mod split;
mod stale;
mod visits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::Engine;
use proto::ids::{PeerId, RegionId, StoreId};
use proto::support_ids::SupportIds;

pub use self::ident::{
    IdentError, Identity, admit_store, confirm_start, format, read_ident, record_start,
};
pub use self::inventory::{read_inventory, save_checkpoint};
pub use self::open::OpenError;
pub use crate::ready::{is_bulk, ping_message, unpack};
pub use crate::status::{DropReason, StoreCounters};

use self::creation::PendingPeers;
use self::destroy::DestroyQueue;
use self::election_turns::ElectionTurns;
use self::environment::Environment;
use self::failover::Failover;
use self::impairment::CommitWait;
use self::merge::Merges;
use self::peers::{Agenda, Peers};
use self::ping_waits::PingWaits;
use self::ready::PendingOutput;
use self::requests::WaitingRequests;
use self::session_expiry::SessionRounds;
use self::split::EarlyMessages;
use crate::local_reader::LocalReader;
use crate::log_read::LogReadResult;
use crate::ready::LogWrites;
use crate::recovery::Fence;
use crate::status::{RegionFilter, RegionStatus, StoreStatus};
use crate::store_leases::GivenSupport;

/// All region peers of one process. See [`crate::store`].
#[derive(Debug)]
pub struct Store {
    engine: Arc<dyn Engine>,
    env: Environment,
    peers: Peers,
    agenda: Agenda,
    given_support: GivenSupport,
    pending_peers: PendingPeers,
    destroy_queue: DestroyQueue,
    merges: Merges,
    session_rounds: SessionRounds,
    failover: Failover,
    waiting_requests: WaitingRequests,
    ping_waits: PingWaits,
    election_turns: ElectionTurns,
    /// Regions whose leader here has waited for a commit, until there is one.
    commit_waits: BTreeMap<RegionId, CommitWait>,
    fence: Fence,
    early_messages: EarlyMessages,
    log_writes: LogWrites,
    /// The memory that is set aside for the reads of old entries under way.
    log_read_bytes: u64,
    /// The old entries that were read since the last `StoreReady`.
    old_entries: Vec<LogReadResult>,
    /// The tick since which a result of the applier is due.
    apply_awaited_since: Option<u64>,
    output: PendingOutput,
    /// Snapshots given to the sender.
    sending: BTreeSet<(RegionId, PeerId)>,
    /// Regions whose snapshot is being installed.
    installing: BTreeSet<RegionId>,
    /// The tick at which each store was last reported as unreachable.
    unreachable: BTreeMap<StoreId, u64>,
    drain: Drain,
    /// Why the store has stopped, if it has.
    poisoned: Option<String>,
    counters: StoreCounters,
}

/// How far the store is with transferring its leaderships away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Drain {
    No,
    Running,
    Reported,
}

impl Store {
    fn new(engine: Arc<dyn Engine>, env: Environment) -> Store {
        Store {
            engine,
            given_support: GivenSupport::new(&env.config),
            env,
            peers: Peers::default(),
            agenda: Agenda::default(),
            pending_peers: PendingPeers::default(),
            destroy_queue: DestroyQueue::default(),
            merges: Merges::default(),
            session_rounds: SessionRounds::default(),
            failover: Failover::default(),
            waiting_requests: WaitingRequests::default(),
            ping_waits: PingWaits::default(),
            election_turns: ElectionTurns::new(),
            commit_waits: BTreeMap::new(),
            fence: Fence::default(),
            early_messages: EarlyMessages::default(),
            log_writes: LogWrites::default(),
            log_read_bytes: 0,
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

    /// Returns a reader that needs no store loop while there is a lease. It is cheap to clone and
    /// usable on any thread.
    pub fn local_reader(&self) -> LocalReader {
        LocalReader::new(self.env.config.store_id, self.env.registry.clone())
    }

    /// Keeps `ids` current with the support that this store gives, until the store is dropped. It
    /// must be called before the first input.
    pub fn publish_support_in(&mut self, ids: SupportIds) {
        self.given_support.publish_in(ids);
    }

    /// The number of idle peers.
    pub fn idle_count(&self) -> usize {
        self.agenda.idle_count()
    }

    /// One region's state, if it has a peer on this store.
    pub fn region_status(&self, region: RegionId) -> Option<RegionStatus> {
        self.peers.get(region).map(|peer| peer.status(&self.env.context()))
    }

    /// The state of the store and of all its regions.
    pub fn status(&self) -> StoreStatus {
        self.status_of(RegionFilter::All)
    }

    /// The state of the store and of the selected regions. It tests every peer.
    pub fn status_of(&self, filter: RegionFilter) -> StoreStatus {
        let context = self.env.context();
        let selected = self.peers.values().filter(|peer| peer.is_in(filter, &context));
        StoreStatus {
            cluster_id: self.env.config.cluster_id,
            store_id: self.env.config.store_id,
            regions: selected.map(|peer| peer.status(&context)).collect(),
            region_count: self.peers.len(),
            idle: self.idle_count(),
            log_writes_in_flight: self.log_writes.in_flight(),
            log_stalled: self.env.log_stalled,
            apply_stalled: self.env.apply_stalled,
            disk: self.env.disk,
            unapplied_bytes: self.peers.unapplied_bytes(),
            snapshots_sending: self.sending.len(),
            snapshots_installing: self.installing.len(),
            counters: self.counters.clone(),
            poisoned: self.poisoned.clone(),
        }
    }
}
