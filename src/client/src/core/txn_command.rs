//! Transaction commands and their answers: the messages of kvproto, without the request context.
//!
//! Commands contain user keys. Region boundaries are encoded keys, so the region of a command is
//! located by the encoded key.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::boundary::least_for;
use proto::codec::encode;
use proto::{flotillapb, kvrpcpb};

use super::cache::Route;
use super::route_key::RouteKey;
use crate::error::Error;

/// The version that a guard names for a key without a value.
pub(crate) const ABSENT: u64 = 0;

/// Longest time that one attempt waits for a lock in a store.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A command to one region, or to several regions before it is split.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Reads a key.
    Get(kvrpcpb::GetRequest),
    /// Reads several keys; missing keys are left out of the answer.
    BatchGet(kvrpcpb::BatchGetRequest),
    /// Reads one page of a scan, within one region. In a reverse scan `start_key` is the upper
    /// bound.
    Scan(kvrpcpb::ScanRequest),
    /// Writes locks with the new values. With `try_one_pc` it also commits, if possible.
    Prewrite(kvrpcpb::PrewriteRequest),
    /// Turns the locks of a transaction into committed versions.
    Commit(kvrpcpb::CommitRequest),
    /// Removes the locks of a transaction and prevents later prewrites of these keys.
    BatchRollback(kvrpcpb::BatchRollbackRequest),
    /// Takes pessimistic locks, before the prewrite.
    PessimisticLock(kvrpcpb::PessimisticLockRequest),
    /// Releases pessimistic locks.
    PessimisticRollback(kvrpcpb::PessimisticRollbackRequest),
    /// Extends the time to live of the primary lock.
    TxnHeartBeat(kvrpcpb::TxnHeartBeatRequest),
    /// Gets the status of a transaction from its primary; rolls the transaction back if its lock
    /// has expired.
    CheckTxnStatus(kvrpcpb::CheckTxnStatusRequest),
    /// Checks the secondary locks of an async commit. Keys that are not locked can never be locked
    /// by it again.
    CheckSecondaryLocks(kvrpcpb::CheckSecondaryLocksRequest),
    /// Commits or removes the locks of a transaction with a known outcome.
    ResolveLock {
        /// A key in the region to resolve; only used if the request has no keys.
        at: Bytes,
        /// Without keys it resolves all locks of the transaction in the region.
        request: kvrpcpb::ResolveLockRequest,
    },
    /// Reads all versions and the lock of a key, for diagnosis.
    Mvcc(kvrpcpb::MvccGetByKeyRequest),
    /// Reads one page of the locks of old transactions, within one region.
    ScanLock(kvrpcpb::ScanLockRequest),
    /// Removes all versions and locks of a range, within one region.
    DeleteRange(kvrpcpb::DeleteRangeRequest),
    /// Reads one page of the changes between two timestamps, within one region.
    Changes(flotillapb::ChangesRequest),
}

/// The answer of a region to a command. Region errors are handled earlier.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "one for each command, with the same name")]
pub enum Answer {
    Get(kvrpcpb::GetResponse),
    BatchGet(kvrpcpb::BatchGetResponse),
    Scan(kvrpcpb::ScanResponse),
    Prewrite(kvrpcpb::PrewriteResponse),
    Commit(kvrpcpb::CommitResponse),
    BatchRollback(kvrpcpb::BatchRollbackResponse),
    PessimisticLock(kvrpcpb::PessimisticLockResponse),
    PessimisticRollback(kvrpcpb::PessimisticRollbackResponse),
    TxnHeartBeat(kvrpcpb::TxnHeartBeatResponse),
    CheckTxnStatus(kvrpcpb::CheckTxnStatusResponse),
    CheckSecondaryLocks(kvrpcpb::CheckSecondaryLocksResponse),
    ResolveLock(kvrpcpb::ResolveLockResponse),
    Mvcc(kvrpcpb::MvccGetByKeyResponse),
    ScanLock(kvrpcpb::ScanLockResponse),
    DeleteRange(kvrpcpb::DeleteRangeResponse),
    Changes(flotillapb::ChangesResponse),
}

impl Answer {
    /// The error for an answer that does not match its command.
    pub(crate) fn unexpected(&self) -> Error {
        Error::Malformed(format!("{self:?} does not answer its command"))
    }
}

impl Command {
    /// A read of one key at the timestamp `version`.
    pub fn get(key: Bytes, version: u64) -> Command {
        Command::Get(kvrpcpb::GetRequest { key, version, ..Default::default() })
    }

    /// A read of several keys at the timestamp `version`.
    pub fn batch_get(keys: Vec<Bytes>, version: u64) -> Command {
        Command::BatchGet(kvrpcpb::BatchGetRequest { keys, version, ..Default::default() })
    }

    /// Commits keys that the transaction has prewritten.
    pub fn commit(keys: Vec<Bytes>, start_version: u64, commit_version: u64) -> Command {
        let request = kvrpcpb::CommitRequest {
            start_version,
            keys,
            commit_version,
            ..kvrpcpb::CommitRequest::default()
        };
        Command::Commit(request)
    }

    /// Rolls keys back.
    pub fn rollback(keys: Vec<Bytes>, start_version: u64) -> Command {
        let request = kvrpcpb::BatchRollbackRequest {
            start_version,
            keys,
            ..kvrpcpb::BatchRollbackRequest::default()
        };
        Command::BatchRollback(request)
    }

    /// Releases pessimistic locks that were taken at or before `for_update_ts`.
    pub fn pessimistic_rollback(
        keys: Vec<Bytes>,
        start_version: u64,
        for_update_ts: u64,
    ) -> Command {
        Command::PessimisticRollback(kvrpcpb::PessimisticRollbackRequest {
            context: None,
            start_version,
            for_update_ts,
            keys,
        })
    }

    /// Lets a read ignore the locks of these transactions: they will commit above its timestamp or
    /// not at all.
    pub(crate) fn ignore_locks_of(&mut self, pushed: &BTreeSet<u64>) {
        if !pushed.is_empty()
            && let Some(context) = self.context_of_read()
        {
            context.resolved_locks = pushed.iter().copied().collect();
        }
    }

    /// Lets a read see only what is committed, without waiting for any lock.
    pub(crate) fn ignore_all_locks(&mut self) {
        if let Some(context) = self.context_of_read() {
            context.set_isolation_level(kvrpcpb::IsolationLevel::Rc);
        }
    }

    /// Makes a store refuse a read of single keys whose values exceed this size.
    pub(crate) fn limit_values(&mut self, bytes_max: u32) {
        if let Some(context) = self.context_of_read() {
            context.value_bytes_max = bytes_max;
        }
    }

    fn context_of_read(&mut self) -> Option<&mut kvrpcpb::Context> {
        let context = match self {
            Command::Get(r) => &mut r.context,
            Command::BatchGet(r) => &mut r.context,
            Command::Scan(r) => &mut r.context,
            Command::Changes(r) => &mut r.context,
            _ => return None,
        };
        Some(context.get_or_insert_default())
    }

    /// Limits the time that a store may wait for a lock to half of `left`, so that the answer,
    /// which names the lock, arrives before the call times out.
    pub(crate) fn limit_lock_wait(&mut self, left: Duration) {
        let Command::PessimisticLock(request) = self else { return };
        let wait = (left / 2).min(WAIT_MAX).max(Duration::from_millis(1));
        request.wait_timeout = i64::try_from(wait.as_millis()).unwrap_or(i64::MAX);
    }

    /// Lets a prewrite wait for its turn at a locked key, but no longer than `left`.
    pub(crate) fn allow_wait(&mut self, left: Duration) {
        let Command::Prewrite(request) = self else { return };
        request.wait_timeout = left.min(WAIT_MAX).as_millis() as u64;
    }

    /// Whether the command commits locks or rolls them back. Other transactions wait for that.
    pub(crate) fn ends_locks(&self) -> bool {
        matches!(self, Command::Commit(_) | Command::BatchRollback(_))
    }

    /// Whether the command locks the primary key of its transaction.
    pub(crate) fn locks_primary(&self) -> bool {
        let (mutations, primary) = match self {
            Command::Prewrite(r) => (&r.mutations, &r.primary_lock),
            Command::PessimisticLock(r) => (&r.mutations, &r.primary_lock),
            _ => return false,
        };
        mutations.iter().any(|mutation| mutation.key == *primary)
    }

    /// Returns a copy of the command whose locks live longer; `None` if it writes no locks.
    pub(crate) fn extend_lock_ttl(&self, by: Duration) -> Option<Command> {
        let by_ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        match self.clone() {
            Command::Prewrite(mut r) => {
                r.lock_ttl = r.lock_ttl.saturating_add(by_ms);
                Some(Command::Prewrite(r))
            }
            Command::PessimisticLock(mut r) => {
                r.lock_ttl = r.lock_ttl.saturating_add(by_ms);
                Some(Command::PessimisticLock(r))
            }
            _ => None,
        }
    }

    /// The range [lower, upper) of a command over a range.
    fn range(&self) -> Option<(&Bytes, &Bytes)> {
        match self {
            Command::Scan(r) if r.reverse => Some((&r.end_key, &r.start_key)),
            Command::Scan(r) => Some((&r.start_key, &r.end_key)),
            Command::ScanLock(r) => Some((&r.start_key, &r.end_key)),
            Command::DeleteRange(r) => Some((&r.start_key, &r.end_key)),
            Command::Changes(r) => Some((&r.start_key, &r.end_key)),
            _ => None,
        }
    }

    /// The keys of the command; empty for a command over a range.
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Command::Get(r) => vec![&r.key],
            Command::BatchGet(r) => r.keys.iter().collect(),
            Command::Scan(_)
            | Command::ScanLock(_)
            | Command::DeleteRange(_)
            | Command::Changes(_) => Vec::new(),
            Command::Prewrite(r) => r.mutations.iter().map(|m| &m.key).collect(),
            Command::Commit(r) => r.keys.iter().collect(),
            Command::BatchRollback(r) => r.keys.iter().collect(),
            Command::PessimisticLock(r) => r.mutations.iter().map(|m| &m.key).collect(),
            Command::PessimisticRollback(r) => r.keys.iter().collect(),
            Command::TxnHeartBeat(r) => vec![&r.primary_lock],
            Command::CheckTxnStatus(r) => vec![&r.primary_key],
            Command::CheckSecondaryLocks(r) => r.keys.iter().collect(),
            Command::ResolveLock { at, request } if request.keys.is_empty() => vec![at],
            Command::ResolveLock { request, .. } => request.keys.iter().collect(),
            Command::Mvcc(r) => vec![&r.key],
        }
    }

    /// The encoded key by which the region is located.
    pub fn route_key(&self) -> RouteKey {
        match self {
            Command::Scan(r) if r.reverse => RouteKey::Before(least_for(&r.start_key)),
            other => {
                let first = other.range().map(|(lower, _)| lower);
                let first = first.or_else(|| other.keys().first().copied());
                RouteKey::At(encode(first.expect("a command has a key")))
            }
        }
    }

    /// Whether all keys of the command lie in the region.
    pub fn fits(&self, route: &Route) -> bool {
        let Some((lower, upper)) = self.range() else {
            return self.keys().into_iter().all(|key| route.contains(&encode(key)));
        };
        range_fits(route, lower, upper)
    }

    /// Whether the command can decide a transaction of this client. Then a lost response leaves the
    /// outcome unknown.
    pub fn may_decide(&self) -> bool {
        match self {
            Command::Commit(_) => true,
            Command::Prewrite(r) => r.use_async_commit || r.try_one_pc,
            _ => false,
        }
    }

    /// Approximate size on the wire.
    pub fn size_bytes(&self) -> usize {
        const FIELD_BYTES: usize = 8;
        match self {
            Command::Prewrite(r) => {
                let secondaries: usize = r.secondaries.iter().map(|k| k.len() + FIELD_BYTES).sum();
                let mutations: usize = r.mutations.iter().map(mutation_bytes).sum();
                let reads = r.reads.iter().map(|read| read.start_key.len() + read.end_key.len());
                secondaries + mutations + reads.sum::<usize>()
            }
            other => {
                let range = other.range().map_or(0, |(lower, upper)| lower.len() + upper.len());
                let keys = other.keys().into_iter().map(|key| key.len() + FIELD_BYTES);
                range + keys.sum::<usize>()
            }
        }
    }
}

/// Whether a range [lower, upper) of user keys lies in a region.
pub(crate) fn range_fits(route: &Route, lower: &Bytes, upper: &Bytes) -> bool {
    let region = &route.region;
    // An empty start key and the encoding of the empty key are the same boundary.
    let starts = region.start_key.is_empty() || encode(lower) >= region.start_key;
    let ends =
        region.end_key.is_empty() || (!upper.is_empty() && least_for(upper) <= region.end_key);
    starts && ends
}

/// Approximate size of a mutation on the wire.
pub(crate) fn mutation_bytes(mutation: &kvrpcpb::Mutation) -> usize {
    const FIELD_BYTES: usize = 12;
    mutation.key.len() + mutation.value.len() + FIELD_BYTES
}
