//! Errors about the state of a key, which are returned to the client. The variants are those of
//! `kvrpcpb::KeyError`; [`crate::wire`] converts them. Keys are user keys.

use bytes::Bytes;

use crate::deadlock::WaitForEdge;
use crate::error::Error;
use crate::key::Key;
use crate::record::Lock;
use crate::time_stamp::TimeStamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictReason {
    /// Another transaction committed after the start of this optimistic transaction.
    Optimistic,
    /// Another transaction committed after the `for_update_ts` of the pessimistic lock request.
    PessimisticRetry,
    /// The transaction was already rolled back on this key.
    SelfRolledBack,
    /// Another transaction committed to a key whose uniqueness check was deferred to the prewrite.
    LazyUniquenessCheck,
}

/// What the client asserts about the key before the mutation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assertion {
    #[default]
    None,
    /// The key has a value.
    Exist,
    /// The key has no value.
    NotExist,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyError {
    /// Another transaction has locked the key.
    Locked { key: Bytes, lock: Box<Lock> },
    /// A wait has timed out, and the lock has changed hands `since_ms` ago. TiKV's client for Go
    /// does not check whether the holder of so new a lock is alive.
    LockedAnew { key: Bytes, lock: Box<Lock>, since_ms: u64 },
    /// The transaction has no lock to commit on the key. The client may retry the whole
    /// transaction.
    Retryable(String),
    /// The transaction cannot continue.
    Abort(String),
    /// Garbage collection may have removed versions that the request needs. Clients get it as
    /// `abort`.
    BelowSafePoint(String),
    /// Nothing can be added to the value of the key. Clients get it as `abort`.
    NotACounter(String),
    /// The stored data of the key are corrupt. Clients get it as `abort`; the store raises an
    /// alarm.
    Corrupt(String),
    /// Write conflict with a newer version.
    Conflict {
        /// Start of the transaction that failed.
        start_ts: TimeStamp,
        /// Start of the transaction that it conflicts with.
        conflict_start_ts: TimeStamp,
        conflict_commit_ts: TimeStamp,
        key: Bytes,
        /// Primary key of the transaction that failed.
        primary: Bytes,
        reason: ConflictReason,
    },
    /// The key must not exist, but has a value.
    AlreadyExist { key: Bytes },
    /// Waiting for this lock would close a cycle of waiting transactions.
    Deadlock {
        /// Start of the transaction that holds the lock.
        lock_ts: TimeStamp,
        lock_key: Bytes,
        /// The waits of the cycle, in its order. The last one is that of the request.
        wait_chain: Vec<WaitForEdge>,
    },
    /// `commit_ts` is below the `min_commit_ts` of the lock, so readers may already rely on not
    /// seeing it.
    CommitTsExpired {
        start_ts: TimeStamp,
        attempted_commit_ts: TimeStamp,
        key: Bytes,
        min_commit_ts: TimeStamp,
    },
    /// The primary key has neither a lock nor a record of the transaction.
    TxnNotFound { start_ts: TimeStamp, primary: Bytes },

    /// The assertion of a mutation does not hold. Without one, it is the version of its guard.
    AssertionFailed {
        start_ts: TimeStamp,
        key: Bytes,
        assertion: Assertion,
        /// Start of the newest version, or zero.
        existing_start_ts: TimeStamp,
        /// Commit of the newest version, or zero.
        existing_commit_ts: TimeStamp,
    },
    /// The key is not the primary key that its lock names.
    PrimaryMismatch { key: Bytes, lock: Box<Lock> },
}

impl Error {
    /// What clients are told about `key` if its stored data are corrupt. Returns other errors.
    pub(crate) fn into_key_error(self, key: &Key) -> Result<KeyError, Self> {
        match self {
            Self::Corrupt { .. } => Ok(KeyError::Corrupt(format!("key {key}: {self}"))),
            other => Err(other),
        }
    }
}
