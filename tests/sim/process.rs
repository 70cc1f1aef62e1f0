//! A simulated process: the real store and apply worker, with queues in place of the threads of a
//! real process.
//!
//! A process is down (only its disk exists), running, or paused (it handles no events). The
//! clock of a paused process stands still, unless the run trusts clocks for its reads.

use super::clock::Clock;
use super::counting_engine::CountingEngine;
use super::event::StoreEvent;
use super::request::{ClientReply, ClientRequest};
use super::scheduler::SchedulerNode;
use super::time::Nanos;
use super::txn::node::{Node, TxnStoreReply};
use engine::Engine;
use engine::mem::{MemEngine, SyncToken};
use proto::support_ids::SupportIds;
use proto::version::Version;
use raftstore::apply::{Applier, ApplyTask};
use raftstore::cluster_clock::ClusterClock;
use raftstore::command::WriteResult;
use raftstore::error::RegionError;
use raftstore::msg::LogWrite;
use raftstore::raw_changes::ChangeNotes;
use raftstore::snapshot::{MemFiles, SnapshotFiles};
use raftstore::{LocalReader, ReadPermit, Store};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Events that a paused process queues; further ones are lost, as with a full socket buffer.
pub const STALLED_MAX: usize = 4096;

/// Replies of the store to pending requests. They pass through a channel because a reply is a
/// callback without access to the cluster.
#[derive(Debug)]
pub enum StoreReply {
    /// The reply to a write, with its attempt.
    Wrote(u64, Result<WriteResult, RegionError>),
    /// The reply to a read that needs a permit.
    ReadPermit(ClientRequest, Result<ReadPermit, RegionError>),
    /// The permit for a scheduler node that loads its records.
    SchedulerReadPermit(raft::Term, Result<ReadPermit, RegionError>),
    /// The outcome of a change of the scheduler's records.
    SchedulerCommit(raft::Term, Result<WriteResult, RegionError>),
    /// The confirmation for a scheduler node without a lease, with a client's attempt and its
    /// answer.
    SchedulerConfirmed(u64, ClientReply),
    /// The reply to a transactional request.
    Txn(TxnStoreReply),
}

/// The sync in progress.
#[derive(Debug)]
pub struct Syncing {
    pub token: SyncToken,
    /// Number of the last log write that the sync covers.
    pub number: u64,
    /// Whether one of the writes asked for durability; otherwise it is enough that they were
    /// written.
    pub must_sync: bool,
}

/// The part of a process that is lost when it stops.
pub struct RunningProcess {
    pub store: Store,
    pub applier: Applier,
    pub change_notes: ChangeNotes,
    pub cluster_clock: ClusterClock,
    pub reader: LocalReader,
    pub txn: Node,
    /// Log writes that are not written yet.
    pub log_waiting: Vec<LogWrite>,
    pub syncing: Option<Syncing>,
    /// Apply tasks that are not executed yet.
    pub apply_waiting: Vec<ApplyTask>,
    /// Whether a [`StoreEvent::Apply`] is scheduled.
    pub apply_scheduled: bool,
    /// Whether a [`StoreEvent::Ready`] is scheduled.
    pub ready_scheduled: bool,
}

/// A store or scheduler node: disk, clock and, while it is running, the process.
pub struct Process {
    pub engine: Arc<MemEngine>,
    /// Received snapshots.
    files: MemFiles,
    pub clock: Clock,
    /// The version of its binary. Without one it has the current version, and reports none.
    pub version: Option<Version>,
    /// Number of starts.
    pub incarnation: u64,
    pub running: Option<RunningProcess>,
    /// The support that its store gives. Like that of a node, the table outlives the store.
    pub support_ids: SupportIds,
    /// Whether the store has joined the cluster; spare stores have not.
    pub joined: bool,
    /// Whether the store's disk was lost. Such a store never returns.
    pub wiped: bool,
    pub paused: bool,
    /// Whether the store was told to transfer its leaderships away before it stops.
    pub draining: bool,
    /// State of a scheduler node; unused in stores.
    pub scheduler_node: SchedulerNode,
    /// Sum of the injected jumps of the wall clock.
    pub jump_ms: i64,
    /// Idle peers at the last check.
    pub idle_peers: usize,
    /// Scheduler node believed to lead.
    pub scheduler_leader: Option<usize>,
    /// Whether the scheduler has registered the store.
    pub registered: bool,
    pub asked_to_register: Option<Nanos>,
    /// When the process last started, stopped or resumed.
    pub state_since: Nanos,
    /// Whether the process has last ended with its machine, which then answers no packet.
    pub has_lost_power: bool,
    /// Events that arrived while the process was paused, each with its intended incarnation.
    pub stalled: Vec<(Option<u64>, StoreEvent)>,
    /// Whether syncs are very slow.
    pub slow_disk: bool,
    /// The time that is added to every sync.
    pub sync_delay: Nanos,
    /// Whether the threads that serve clients hang, so that their requests get no reply.
    pub is_blocked: bool,
    /// Whether no sync completes.
    pub disk_hangs: bool,
    /// Whether nothing is applied.
    pub apply_hangs: bool,
    /// Whether applying is very slow.
    pub slow_apply: bool,
    /// Values that the store loop has read from the engine and not yet spent time on.
    pub engine_reads: Arc<AtomicU64>,
    /// Events wait until this time, because the store loop is reading.
    pub busy_until: Nanos,
    /// Number of jumps of the wall clock.
    pub jumps: u64,
    /// The wall clock is far ahead until this time.
    pub clock_error_until: Nanos,
    replies: (Sender<StoreReply>, Receiver<StoreReply>),
}

impl Process {
    /// A process with an empty disk, not started.
    pub fn new(clock: Clock) -> Process {
        Process {
            engine: Arc::new(MemEngine::new()),
            files: MemFiles::new(),
            clock,
            version: None,
            incarnation: 0,
            running: None,
            support_ids: SupportIds::default(),
            joined: false,
            wiped: false,
            paused: false,
            draining: false,
            scheduler_node: SchedulerNode::default(),
            jump_ms: 0,
            idle_peers: 0,
            scheduler_leader: None,
            registered: false,
            asked_to_register: None,
            state_since: Nanos::ZERO,
            has_lost_power: false,
            stalled: Vec::new(),
            slow_disk: false,
            sync_delay: Nanos::ZERO,
            is_blocked: false,
            disk_hangs: false,
            apply_hangs: false,
            slow_apply: false,
            engine_reads: Arc::default(),
            busy_until: Nanos::ZERO,
            jumps: 0,
            clock_error_until: Nanos::ZERO,
            replies: channel(),
        }
    }

    pub fn engine(&self) -> Arc<dyn Engine> {
        self.engine.clone()
    }

    /// The engine for the store loop.
    pub fn store_engine(&self) -> Arc<dyn Engine> {
        Arc::new(CountingEngine::new(self.engine.clone(), self.engine_reads.clone()))
    }

    pub fn files(&self) -> Arc<dyn SnapshotFiles> {
        Arc::new(self.files.clone())
    }

    /// Lets the next operation on a snapshot file fail.
    pub fn fail_next_file(&self) {
        self.files.fail_next(std::io::ErrorKind::Other);
    }

    pub fn reply_sender(&self) -> Sender<StoreReply> {
        self.replies.0.clone()
    }

    /// All replies since the last call.
    pub fn take_replies(&self) -> Vec<StoreReply> {
        self.replies.1.try_iter().collect()
    }

    /// Ends the process. Its last replies are dropped, and only the first `keep` unsynced batches
    /// survive. Returns the events that it had not handled.
    pub fn end(&mut self, keep: usize) -> Vec<StoreEvent> {
        self.engine = Arc::new(self.engine.crash(keep));
        self.files = self.files.crash(keep % 2 == 1);
        self.running = None;
        self.paused = false;
        self.draining = false;
        self.registered = false;
        self.asked_to_register = None;
        self.scheduler_node = SchedulerNode::default();
        drop(self.take_replies());
        std::mem::take(&mut self.stalled).into_iter().map(|(_, event)| event).collect()
    }

    /// Loses the disk.
    pub fn wipe(&mut self) {
        self.engine = Arc::new(MemEngine::new());
        self.files = MemFiles::new();
        self.wiped = true;
    }

    /// Whether the process belongs to the cluster, running or not.
    pub fn is_member(&self) -> bool {
        self.joined && !self.wiped
    }

    /// Whether the process is running or paused.
    pub fn is_up(&self) -> bool {
        self.running.is_some()
    }
}
