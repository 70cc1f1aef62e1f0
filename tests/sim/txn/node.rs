//! The transactional state of a store, which is lost with its process, and the events that change
//! it.
//!
//! Work of concurrent threads of a real store is sequential here. Races between single instructions
//! have tests of their own (`txn::concurrency`).

use super::wire::{Respond, TxnRequest};
use proto::ids::RegionId;
use raftstore::ReadPermit;
use raftstore::command::WriteResult;
use raftstore::error::RegionError;
use raftstore::msg::RequestHeader;
use raftstore::summary::ScanMark;
use std::sync::Arc;
use txn::command::Command;
use txn::concurrency::{ConcurrencyManager, Leadership};
use txn::deadlock::{Deadlock, Detector, WaitForEdge};
use txn::executor::{CommandId, CommandResult, Effect, Executor, Limits};
use txn::read::Read;
use txn::{RegionSnapshot, TimeStamp};

/// Where the result of a command goes.
#[derive(Clone, Copy, Debug)]
pub struct Callback {
    pub attempt: u64,
    pub respond: Respond,
    /// Whether the command's last snapshot lacked an acknowledged write.
    pub is_stale: bool,
}

pub type Effects = Vec<Effect<Callback, RegionError, RequestHeader>>;

pub struct Node {
    pub executor: Executor<Callback, RegionError, RequestHeader>,
    pub concurrency: Arc<ConcurrencyManager>,
    /// The deadlock detector; used if this store leads the first region.
    pub detector: Detector,
    /// Whether a [`TxnEvent::Tick`] is scheduled.
    pub tick_scheduled: bool,
    /// Milliseconds by which the scheduler's clock is ahead of that of the store, once known.
    pub scheduler_offset_ms: Option<u64>,
}

impl Default for Node {
    fn default() -> Node {
        let concurrency = Arc::new(ConcurrencyManager::new());
        let executor = Executor::new(concurrency.clone(), Limits::default());
        Node {
            executor,
            concurrency,
            detector: Detector::default(),
            tick_scheduled: false,
            scheduler_offset_ms: None,
        }
    }
}

/// A read in progress.
#[derive(Clone, Debug)]
pub struct TxnRead {
    pub attempt: u64,
    pub region: RegionId,
    /// The index that the read must include, as in [`TxnRequest::position`].
    pub position: u64,
    pub read: Read,
    pub respond: Respond,
}

#[derive(Debug)]
pub enum TxnEvent {
    Request(TxnRequest),
    /// A request whose timestamps are checked with a new one of the scheduler, if there is one.
    Check(TxnRequest, Option<TimeStamp>),
    /// A read has its permit.
    ReadNow(TxnRead, ReadPermit),
    /// The worker processes a command that was woken.
    Run(CommandId, Arc<RequestHeader>, Arc<Command>),
    /// The worker processes a command that has its read permit.
    Permitted(CommandId, Arc<Command>, ReadPermit),
    /// A thread goes on with a command whose snapshot it has taken earlier.
    Resumed(CommandId, Arc<Command>, Leadership, RegionSnapshot),
    /// A command got no permit.
    Failed(CommandId, RegionError),
    /// The worker checks deadlines and leaderships.
    Tick,
    /// The scheduler's reply; `None` if there was none.
    Timestamp(Leadership, Option<TimeStamp>),
    /// The store with this index reports a wait to the detector; false: the wait has ended.
    Wait(usize, WaitForEdge, bool),
    /// The detector has found a deadlock.
    Deadlock(Deadlock),
    /// A scan of a region proposes its result.
    EndScan(RequestHeader, ScanMark),
}

/// Replies of the store loop.
#[derive(Debug)]
pub enum TxnStoreReply {
    /// The permit for a read.
    MayRead(TxnRead, Result<ReadPermit, RegionError>),
    /// The permit for a command.
    MayRun(CommandId, Arc<Command>, Result<ReadPermit, RegionError>),
    /// The result of a command that has written nothing, once its leadership is confirmed or lost.
    Confirmed(Callback, CommandResult<RegionError>),
    /// The first mark of a scan is applied.
    ScanBegun(RequestHeader, ScanMark),
    /// The result of a write.
    Wrote(CommandId, Result<WriteResult, RegionError>),
}
