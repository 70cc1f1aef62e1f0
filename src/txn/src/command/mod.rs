//! Commands: everything that changes transactional data. Each is a pure function of a region
//! snapshot.
//!
//! **Life of a command.** The caller acquires the latches of [`Command::latch_keys`], takes a
//! [`RegionSnapshot`] and calls [`Command::process`]. The [`Outcome`] tells it to replicate and
//! apply changes, then reply, release the latches, remove the memory locks and wake commands that
//! wait for a released lock; or to wait for another transaction's lock and run the command again.
//!
//! **Invariants**
//! 1. A command changes only records of its latched keys (the tests check every outcome).
//! 2. Commands are idempotent, because clients repeat requests after a lost response: a repeated
//!    command changes nothing and returns the same reply, or the state that the keys have reached
//!    since.
//! 3. The work of one command is bounded by its keys. What may concern a whole region runs in
//!    batches ([`Next::Continue`]): a search without latches finds the next keys, then a command
//!    latches and processes them. So does a command that ends more locks than a log entry holds.
//! 4. Nothing here blocks, and the only side effects outside of the outcome are on [`Concurrency`].
//!
//! There is one file per command; shared parts are in [`outcome`], [`batch`] and
//! [`rollback_writer`].

mod batch;
mod check_secondary_locks;
mod check_txn_status;
mod commit;
mod delete_range;
pub(crate) mod gc;
mod heart_beat;
mod outcome;
mod pessimistic_lock;
mod prewrite;
mod resolve_lock;
mod rollback;
mod rollback_writer;
mod write_size;

use std::slice;

use engine::KeyRange;

pub use batch::{Gc, NextBatch, ResolveLock, ResolveStep};
pub use check_secondary_locks::CheckSecondaryLocks;
pub use check_txn_status::CheckTxnStatus;
pub use commit::Commit;
pub use delete_range::DeleteRange;
pub use heart_beat::TxnHeartBeat;
pub use outcome::{Done, LockWait, Next, Outcome, ReleasedLock, Repeat, WaitTimeout};
pub use pessimistic_lock::{PessimisticLock, Report};
pub use prewrite::{
    Checks, Guard, MutationOp, PessimisticAction, Prewrite, ReadKeys, ReadRange, TxnWrite,
};
pub use rollback::{BatchRollback, Cleanup, PessimisticRollback};

pub use crate::reply::{
    CommitReply, PessimisticLockReply, PrewriteReply, Reply, SecondaryLocks, TxnStatus,
};

use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// First phase of two-phase commit: locks keys.
    Prewrite(Prewrite),
    /// Second phase: commits locked keys.
    Commit(Commit),
    /// Rolls back keys at the request of their own client.
    BatchRollback(BatchRollback),
    /// Rolls back the primary of an expired transaction.
    Cleanup(Cleanup),
    /// Locks keys before the prewrite.
    PessimisticLock(PessimisticLock),
    /// Releases pessimistic locks.
    PessimisticRollback(PessimisticRollback),
    /// Extends the TTL of the primary lock.
    TxnHeartBeat(TxnHeartBeat),
    /// Checks the state of a transaction at its primary key.
    CheckTxnStatus(CheckTxnStatus),
    /// Checks the secondary keys of an async commit.
    CheckSecondaryLocks(CheckSecondaryLocks),
    /// Commits or rolls back the locks of finished transactions.
    ResolveLock(ResolveLock),
    /// Removes old versions.
    Gc(Gc),
    /// Deletes a range without a transaction.
    DeleteRange(DeleteRange),
}

impl Command {
    /// Name for logs and metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Prewrite(_) => "prewrite",
            Self::Commit(_) => "commit",
            Self::BatchRollback(_) => "batch_rollback",
            Self::Cleanup(_) => "cleanup",
            Self::PessimisticLock(_) => "pessimistic_lock",
            Self::PessimisticRollback(_) => "pessimistic_rollback",
            Self::TxnHeartBeat(_) => "txn_heart_beat",
            Self::CheckTxnStatus(_) => "check_txn_status",
            Self::CheckSecondaryLocks(_) => "check_secondary_locks",
            Self::ResolveLock(_) => "resolve_lock",
            Self::Gc(_) => "gc",
            Self::DeleteRange(_) => "delete_range",
        }
    }

    /// Start timestamp of the transaction; zero if the command concerns several.
    pub const fn start_ts(&self) -> TimeStamp {
        match self {
            Self::Prewrite(command) => command.start_ts,
            Self::Commit(command) => command.start_ts,
            Self::BatchRollback(command) => command.start_ts,
            Self::Cleanup(command) => command.start_ts,
            Self::PessimisticLock(command) => command.start_ts,
            Self::PessimisticRollback(command) => command.start_ts,
            Self::TxnHeartBeat(command) => command.start_ts,
            Self::CheckTxnStatus(command) => command.start_ts,
            Self::CheckSecondaryLocks(command) => command.start_ts,
            Self::ResolveLock(_) | Self::Gc(_) | Self::DeleteRange(_) => TimeStamp::ZERO,
        }
    }

    /// The keys that the command may change, sorted and without duplicates. Empty: it changes
    /// nothing, or the keys in [`Command::latch_range`].
    pub fn latch_keys(&self) -> Vec<Key> {
        let mut keys = match self {
            Self::Prewrite(command) => command.mutations.iter().map(|m| m.key.clone()).collect(),
            Self::PessimisticLock(command) => {
                command.keys.iter().map(|(key, _)| key.clone()).collect()
            }
            Self::Commit(command) => command.keys.clone(),
            Self::BatchRollback(command) => command.keys.clone(),
            Self::PessimisticRollback(command) => command.keys.clone(),
            Self::CheckSecondaryLocks(command) => command.keys.clone(),
            Self::Cleanup(command) => slice::from_ref(&command.key).to_vec(),
            Self::TxnHeartBeat(command) => slice::from_ref(&command.primary).to_vec(),
            Self::CheckTxnStatus(command) => slice::from_ref(&command.primary).to_vec(),
            Self::ResolveLock(command) => command.keys().to_vec(),
            Self::Gc(command) => command.keys.clone(),
            Self::DeleteRange(_) => Vec::new(),
        };
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// The range of encoded keys that the command may change, instead of single keys.
    pub const fn latch_range(&self) -> Option<&KeyRange> {
        match self {
            Self::DeleteRange(command) => Some(&command.range),
            _ => None,
        }
    }

    /// Whether the command computes a commit timestamp from `max_ts`. Then `max_ts` must first
    /// cover the reads that earlier leaders of the region have served.
    pub const fn needs_synced_max_ts(&self) -> bool {
        match self {
            Self::Prewrite(command) => command.async_commit.is_some() || command.try_one_pc,
            _ => false,
        }
    }

    /// Whether the command may be the one that commits its transaction.
    pub const fn may_commit(&self) -> bool {
        matches!(self, Self::Commit(_)) || self.needs_synced_max_ts()
    }

    /// Whether the command is a prewrite of guarded mutations.
    pub fn is_guarded(&self) -> bool {
        matches!(self, Self::Prewrite(prewrite) if prewrite.is_guarded())
    }

    /// The command for the run after [`Repeat::Validating`].
    pub fn validating_at(&self, commit_ts: TimeStamp) -> Command {
        let Self::Prewrite(prewrite) = self else { unreachable!("only a prewrite has reads") };
        let mut prewrite = prewrite.clone();
        prewrite.checks.validating_at = Some(commit_ts);
        Self::Prewrite(prewrite)
    }

    /// The caller holds the latches, and has taken `snapshot` after acquiring them.
    pub fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        match self {
            Self::Prewrite(command) => command.process(snapshot, concurrency),
            Self::Commit(command) => command.process(snapshot),
            Self::BatchRollback(command) => command.process(snapshot, concurrency),
            Self::Cleanup(command) => command.process(snapshot, concurrency),
            Self::PessimisticLock(command) => command.process(snapshot, concurrency),
            Self::PessimisticRollback(command) => command.process(snapshot),
            Self::TxnHeartBeat(command) => command.process(snapshot),
            Self::CheckTxnStatus(command) => command.process(snapshot, concurrency),
            Self::CheckSecondaryLocks(command) => command.process(snapshot, concurrency),
            Self::ResolveLock(command) => command.process(snapshot, concurrency),
            Self::Gc(command) => command.process(snapshot),
            Self::DeleteRange(command) => command.process(snapshot),
        }
    }
}

impl From<NextBatch> for Command {
    fn from(next: NextBatch) -> Self {
        match next {
            NextBatch::ResolveLock(command) => Self::ResolveLock(command),
            NextBatch::Gc(command) => Self::Gc(command),
            NextBatch::Commit { keys, start_ts, commit_ts } => {
                Self::Commit(Commit { keys, start_ts, commit_ts })
            }
            NextBatch::BatchRollback { keys, start_ts } => {
                Self::BatchRollback(BatchRollback { keys, start_ts })
            }
        }
    }
}
