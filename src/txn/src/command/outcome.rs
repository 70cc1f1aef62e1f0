//! What a command decides: changes to replicate and a reply, a lock to wait for, or another run.

use bytes::Bytes;

use super::batch::NextBatch;
use crate::key::Key;
use crate::modify::Modifies;
use crate::record::Lock;
use crate::reply::Reply;
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done(Done),
    /// Another transaction's lock blocks the command. Nothing was changed; the command may wait and
    /// run again.
    Wait(LockWait),
    /// Nothing was changed. The command keeps its latches and memory locks, and runs again on a new
    /// snapshot.
    Repeat(Repeat),
}

/// Why a prewrite runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// It would commit above a timestamp that the scheduler may not have given out yet, so a later
    /// snapshot could miss the commit. `max_ts` must first be raised by a new timestamp.
    AfterTimestamp,
    /// It has chosen its commit timestamp, and validates its reads next.
    Validating { commit_ts: TimeStamp },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// Changes to replicate and apply atomically. There are often none.
    pub modifies: Modifies,
    /// What follows once the changes are applied.
    pub next: Next,
    /// Locks that the changes remove; commands may wait for them.
    pub released: Vec<ReleasedLock>,
    /// Keys whose memory locks must be removed once the changes are applied or have failed.
    pub memory_locks: Vec<Key>,
    /// If this is not zero, applying the changes raises the region's safe point to this, on every
    /// replica.
    pub safe_point: TimeStamp,
}

impl Done {
    pub fn new(modifies: Modifies, next: impl Into<Next>) -> Self {
        Self {
            modifies,
            next: next.into(),
            released: Vec::new(),
            memory_locks: Vec::new(),
            safe_point: TimeStamp::ZERO,
        }
    }

    pub fn releasing(mut self, released: Vec<ReleasedLock>) -> Self {
        self.released = released;
        self
    }
}

impl From<Done> for Outcome {
    fn from(done: Done) -> Self {
        Self::Done(done)
    }
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        Self::Done(Done::new(Modifies::new(), reply))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    Reply(Reply),
    /// Run the next batch, with its own latches and snapshot.
    Continue(NextBatch),
}

impl From<Reply> for Next {
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasedLock {
    pub key: Key,
    /// Start of the transaction that held it.
    pub start_ts: TimeStamp,
    /// Zero if the lock was rolled back or released without a commit.
    pub commit_ts: TimeStamp,
}

/// A lock that blocks a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWait {
    pub key: Key,
    pub lock: Lock,
    /// Start of the waiting transaction.
    pub start_ts: TimeStamp,
    /// Names the request in the wait chain of a deadlock.
    pub tag: Bytes,
    pub timeout: WaitTimeout,
    /// The reply if the command cannot wait, or its wait times out.
    pub locked_reply: Reply,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WaitTimeout {
    /// The server's default.
    #[default]
    Default,
    /// A time of at least one millisecond.
    Millis(u64),
}
