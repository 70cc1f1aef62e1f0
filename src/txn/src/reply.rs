//! Replies to commands and reads. [`crate::wire`] turns them into protobuf responses.

use bytes::Bytes;

use crate::key::Key;
use crate::key_error::KeyError;
use crate::record::{Lock, Write};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The value, if the key exists.
    Get(Result<Option<Value>, KeyError>),
    BatchGet(Result<Vec<Pair>, KeyError>),
    Scan(Result<Vec<Pair>, KeyError>),
    ScanLock(Result<Vec<(Key, Lock)>, KeyError>),
    Mvcc(Box<History>),
    Changes(Result<ChangePage, KeyError>),
    Prewrite(Result<PrewriteReply, Vec<KeyError>>),
    Commit(Result<CommitReply, KeyError>),
    BatchRollback(Result<(), KeyError>),
    /// The commit timestamp if the transaction had committed, zero if it is rolled back.
    Cleanup(Result<TimeStamp, KeyError>),
    PessimisticLock(Result<PessimisticLockReply, Vec<KeyError>>),
    PessimisticRollback,
    /// The lock TTL in milliseconds.
    TxnHeartBeat(Result<u64, KeyError>),
    CheckTxnStatus(Result<TxnStatus, KeyError>),
    CheckSecondaryLocks(SecondaryLocks),
    ResolveLock(Result<(), KeyError>),
    Gc,
    DeleteRange,
}

impl Reply {
    /// The first error about corrupt data in the reply to a read.
    pub fn corruption(&self) -> Option<&KeyError> {
        let is_corrupt = |error: &&KeyError| matches!(error, KeyError::Corrupt(_));
        match self {
            Self::Get(reply) => reply.as_ref().err().filter(is_corrupt),
            Self::BatchGet(Ok(pairs)) | Self::Scan(Ok(pairs)) => {
                pairs.iter().filter_map(|(_, value)| value.as_ref().err()).find(is_corrupt)
            }
            _ => None,
        }
    }
}

/// A user key with its value, or with the reason why it cannot be read.
pub type Pair = (Bytes, Result<Value, KeyError>);

/// A value that a read returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Bytes,
    /// The commit timestamp; zero unless the read has asked for it.
    pub commit_ts: TimeStamp,
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, commit_ts: TimeStamp::ZERO }
    }
}

/// A committed put or delete. Changes sort in the order in which a watch delivers them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    pub commit_ts: TimeStamp,
    pub start_ts: TimeStamp,
    /// The user key.
    pub key: Bytes,
    /// `None` for a delete.
    pub value: Option<Bytes>,
}

impl Change {
    /// The memory that the change takes.
    pub fn bytes(&self) -> usize {
        size_of::<Change>() + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The changes of the first keys of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangePage {
    pub changes: Vec<Change>,
    /// The page has all changes of its keys up to this timestamp.
    pub resolved: TimeStamp,
    /// The lock that has determined `resolved`, if one has, and then the next oldest.
    pub locks: Vec<(Key, Lock)>,
    /// The first user key behind the page; `None` at the end of the range.
    pub next_key: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitReply {
    pub commit_ts: TimeStamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrewriteReply {
    /// Async commit: lower bound of the commit timestamp. Zero: the client must commit in two
    /// phases.
    pub min_commit_ts: TimeStamp,
    /// One-phase commit: the commit timestamp. Zero: not committed.
    pub one_pc_commit_ts: TimeStamp,
    /// The newest record that a guarded mutation follows. The commit must be above it.
    pub follows: TimeStamp,
    /// Another copy of the commit took effect at this timestamp, and nothing was locked. Or zero.
    pub committed_before: TimeStamp,
}

/// What a successful pessimistic lock request returns, per key in request order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PessimisticLockReply {
    Nothing,
    /// Whether each key has a value.
    Existence(Vec<bool>),
    /// The value of each key.
    Values(Vec<Option<Bytes>>),
}

/// State of a transaction at its primary key, and what the check did about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    Committed(TimeStamp),
    /// The transaction had been rolled back before.
    RolledBack,
    /// The lock TTL had expired; the transaction is rolled back now.
    TtlExpireRollback,
    /// The TTL of the pessimistic primary lock had expired; only that lock is removed. The
    /// transaction may still commit.
    TtlExpirePessimisticRollback,
    /// There was neither a lock nor a record; the transaction is rolled back now.
    LockNotExistRollback,
    /// There is neither a lock nor a record, and nothing was written because the caller resolves a
    /// pessimistic lock.
    LockNotExistDoNothing,
    Locked {
        /// The user key of the primary.
        key: Bytes,
        lock: Box<Lock>,
        /// Whether the transaction will commit above the caller's start timestamp.
        min_commit_ts_pushed: bool,
    },
}

/// State of the secondary keys of an async commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecondaryLocks {
    /// All are locked, so the transaction counts as committed.
    Locked(Vec<(Key, Lock)>),
    /// At least one is committed, so all are.
    Committed(TimeStamp),
    /// At least one is rolled back, so the transaction cannot commit.
    RolledBack,
}

/// A history ends before the record that would exceed this size, but has at least one record.
pub const HISTORY_BYTES_MAX: usize = 1 << 20;

/// Size that each record adds besides its value.
const RECORD_BYTES: usize = 32;

/// The records of one key, for debugging, in a reply of bounded size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub lock: Option<Lock>,
    /// Write records with their timestamps, newest first.
    pub records: Vec<(TimeStamp, Write)>,
    /// Values too long for lock and write records, by start timestamp.
    pub values: Vec<(TimeStamp, Bytes)>,
    bytes: usize,
}

impl History {
    /// Adds the size of a record and returns true, or returns false if it exceeds the limit. The
    /// first record always fits.
    pub(crate) fn has_room(&mut self, short: Option<&Bytes>, long: Option<&Bytes>) -> bool {
        let bytes = RECORD_BYTES + short.map_or(0, Bytes::len) + long.map_or(0, Bytes::len);
        if !self.records.is_empty() && self.bytes + bytes > HISTORY_BYTES_MAX {
            return false;
        }
        self.bytes += bytes;
        true
    }
}
