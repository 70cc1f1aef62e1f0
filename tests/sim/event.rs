//! Events of the simulation.

use super::faults::Fault;
use super::request::{ClientReply, ClientRequest};
use super::scheduler::{SchedulerReply, SchedulerRequest};
use super::txn::node::TxnEvent;
use proto::flotillapb::snapshot_chunk::Part;
use proto::ids::{PeerId, RegionId};
use proto::raft_serverpb::RaftMessage;
use raftstore::ReadPermit;
use raftstore::apply::HashTask;
use raftstore::log_read::LogReadResult;
use raftstore::msg::SplitCheck;
use raftstore::snapshot::SnapshotInstall;

#[derive(Debug)]
pub enum Event {
    /// An event for a process. With an `incarnation` it is dropped if the process has been
    /// restarted since.
    Store {
        store: usize,
        incarnation: Option<u64>,
        event: StoreEvent,
    },
    /// A reply reaches a client.
    ClientReply {
        attempt: u64,
        answer: ClientReply,
    },
    /// A client's wait for a reply, or its pause, has ended.
    AttemptTimeout {
        attempt: u64,
    },
    /// A timer of the run's driver; see [`super::cluster::Cluster::wake_after`].
    Wake {
        name: u64,
    },
    Fault(Fault),
    /// Draw the next fault.
    NextFault,
    /// Draw the next operation.
    NextOperation,
}

/// An event inside a process.
#[derive(Debug)]
pub enum StoreEvent {
    /// A message from another store.
    Raft(Box<RaftMessage>),
    Tick,
    /// Process the store's pending work (`Store::ready`).
    Ready,
    /// The current sync of the log has finished.
    Synced,
    /// A read of old log entries has finished.
    LogRead(Box<LogReadResult>),
    /// The reads for a parked region have finished.
    Prefetched(RegionId),
    /// Run the queued apply tasks.
    Apply,
    ClientRequest(ClientRequest),
    /// A read may be executed.
    ReadPermitted(ClientRequest, Box<ReadPermit>),
    /// A snapshot arrives: its message, the parts of the stream, and whether the sender still waits
    /// for the result.
    Snapshot(Box<RaftMessage>, Vec<Part>, bool),
    /// Whether a snapshot reached this peer.
    SnapshotSent(RegionId, PeerId, bool),
    /// Install a received snapshot.
    Install(Box<SnapshotInstall>),
    /// A connection to this store has failed.
    Unreachable(usize),
    /// Run a split check.
    Measure(Box<SplitCheck>),
    /// Compute the hash of a region.
    Hash(Box<HashTask>),
    /// Send a store heartbeat to the scheduler.
    Heartbeat,
    SchedulerReply(Box<SchedulerReply>),
    SchedulerRequest(Box<SchedulerRequest>),
    /// Periodic work of a scheduler node.
    SchedulerTick,
    /// Process queued requests of a scheduler node.
    RunScheduler,
    Txn(Box<TxnEvent>),
}

impl StoreEvent {
    /// Number of the event kind in the trace hash. Changing one changes the hash of every seed.
    pub fn number(&self) -> u64 {
        match self {
            StoreEvent::Raft(_) => 1,
            StoreEvent::Tick => 2,
            StoreEvent::Ready => 3,
            StoreEvent::Synced => 4,
            StoreEvent::Apply => 5,
            StoreEvent::ClientRequest(_) => 6,
            StoreEvent::ReadPermitted(..) => 7,
            StoreEvent::Snapshot(..) => 8,
            StoreEvent::SnapshotSent(..) => 9,
            StoreEvent::Install(_) => 10,
            StoreEvent::Unreachable(_) => 11,
            StoreEvent::Heartbeat => 12,
            StoreEvent::SchedulerReply(_) => 13,
            StoreEvent::SchedulerRequest(_) => 14,
            StoreEvent::SchedulerTick => 15,
            StoreEvent::RunScheduler => 16,
            StoreEvent::Measure(_) => 17,
            StoreEvent::Hash(_) => 18,
            StoreEvent::Txn(_) => 19,
            StoreEvent::LogRead(_) => 45,
            StoreEvent::Prefetched(_) => 46,
        }
    }
}
