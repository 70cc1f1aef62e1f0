//! PessimisticLock: locks keys before the prewrite, so that the transaction reads their newest
//! version and no other transaction changes them.
//!
//! All keys are locked, or none. If another transaction holds a key, the command waits
//! ([`super::Outcome::Wait`]) or replies `locked`, as the client has asked. A version newer than
//! `for_update_ts` is a write conflict: the client retries with a newer `for_update_ts`. Locking a
//! key again raises the `for_update_ts` of its lock, and makes the checks that the first request
//! did not ask for. A transaction that has committed on a key cannot lock it again.

use bytes::Bytes;

use super::outcome::{Done, LockWait, Outcome, WaitTimeout};
use super::write_size::check_lock_bytes;
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::{ConflictReason, KeyError};
use crate::modify::Modifies;
use crate::mvcc::{MvccReader, TxnRecord};
use crate::record::{Lock, LockKind, Write, WriteKind, lock_ttl};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{PessimisticLockReply, Reply};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticLock {
    /// Each key, and whether it must not have a value.
    pub keys: Vec<(Key, bool)>,
    pub primary: Bytes,
    pub start_ts: TimeStamp,
    /// Lock TTL in milliseconds after the start timestamp, see [`lock_ttl`].
    pub ttl_ms: u64,
    /// Newer versions are a write conflict. It is not below `start_ts`.
    pub for_update_ts: TimeStamp,
    /// Lower bound of the commit timestamp. Zero: none.
    pub min_commit_ts: TimeStamp,
    /// How long to wait for another transaction's lock; `None` means not at all.
    pub wait: Option<WaitTimeout>,
    pub report: Report,
    /// Do not lock keys without a value. Requires `report`.
    pub lock_only_if_exists: bool,
    /// Names the request in the wait chain of a deadlock.
    pub tag: Bytes,
}

/// What the reply says about the keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Report {
    #[default]
    Nothing,
    Existence,
    Values,
}

/// The shortest time for which a granted lock lives, unless the request asks for less. Clients
/// extend the lock at half of this time.
const LIFE_MIN_MS: u64 = 20_000;

enum LockFailure {
    Locked(Lock),
    Error(KeyError),
}

impl From<KeyError> for LockFailure {
    fn from(error: KeyError) -> Self {
        Self::Error(error)
    }
}

impl PessimisticLock {
    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        let sizes = self.keys.iter().map(|(key, _)| key.user_len());
        if let Err(error) = check_lock_bytes(&self.primary, sizes) {
            return Ok(Reply::PessimisticLock(Err(vec![error])).into());
        }
        let mut reader = MvccReader::for_keys(snapshot, self.keys.len());
        let mut modifies = Modifies::new();
        let mut values = Vec::with_capacity(self.keys.len());
        let mut reply_bytes = 0;
        let is_read = self.report != Report::Nothing || self.keys.iter().any(|(_, new)| *new);
        if is_read {
            // Replying whether a key has a value is a read at `for_update_ts`, so later commits
            // must be above it.
            concurrency.update_max_ts(self.for_update_ts);
        }
        let now = self.for_update_ts.max(concurrency.max_ts());
        let new_lock = self.new_lock(now);
        for (key, should_not_exist) in &self.keys {
            match self.lock_key(&mut reader, key, *should_not_exist, &new_lock)? {
                Ok((lock, value)) => {
                    if let Some(lock) = lock {
                        modifies.put_lock(key, &lock);
                    }
                    if let Some(value) = &value {
                        snapshot.grow_reply(&mut reply_bytes, value.len())?;
                    }
                    values.push(value);
                }
                Err(LockFailure::Locked(lock)) => return Ok(self.blocked_by(key, lock)),
                Err(LockFailure::Error(error)) => {
                    return Ok(Reply::PessimisticLock(Err(vec![error])).into());
                }
            }
        }
        let reply = match self.report {
            Report::Nothing => PessimisticLockReply::Nothing,
            Report::Existence => {
                PessimisticLockReply::Existence(values.iter().map(Option::is_some).collect())
            }
            Report::Values => PessimisticLockReply::Values(values),
        };
        Ok(Done::new(modifies, Reply::PessimisticLock(Ok(reply))).into())
    }

    fn blocked_by(&self, key: &Key, lock: Lock) -> Outcome {
        let locked = KeyError::Locked { key: key.to_user(), lock: Box::new(lock.clone()) };
        let locked_reply = Reply::PessimisticLock(Err(vec![locked]));
        match self.wait {
            None => locked_reply.into(),
            Some(timeout) => Outcome::Wait(LockWait {
                key: key.clone(),
                lock,
                start_ts: self.start_ts,
                tag: self.tag.clone(),
                timeout,
                locked_reply,
            }),
        }
    }

    /// The lock to write, if any, and the value to return.
    #[expect(
        clippy::type_complexity,
        reason = "an engine error, a failed check, or the two results"
    )]
    fn lock_key(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
        should_not_exist: bool,
        new_lock: &Lock,
    ) -> Result<Result<(Option<Lock>, Option<Bytes>), LockFailure>, Error> {
        match reader.lock(key)? {
            Some(held) if held.start_ts != self.start_ts => {
                return Ok(Err(LockFailure::Locked(held)));
            }
            Some(held) if !held.is_pessimistic() => {
                return Ok(Err(KeyError::Abort(format!(
                    "transaction {} has already prewritten key {key}",
                    self.start_ts
                ))
                .into()));
            }
            Some(held) => {
                if let Some(error) = self.check_held(reader, key, should_not_exist)? {
                    return Ok(Err(error.into()));
                }
                let value = self.value(reader, key)?;
                return Ok(Ok((renewed_lock(new_lock, &held), value)));
            }
            None => {}
        }
        if self.start_ts <= reader.safe_point() {
            return Ok(Err(below_safe_point(self.start_ts, reader.safe_point()).into()));
        }
        if let Some((commit_ts, write)) = reader.seek_write(key, TimeStamp::MAX)?
            && let Some(error) =
                self.check_conflict(reader, key, should_not_exist, (commit_ts, &write))?
        {
            return Ok(Err(error.into()));
        }
        let value = self.value(reader, key)?;
        let skipped = self.lock_only_if_exists && value.is_none();
        Ok(Ok(((!skipped).then(|| new_lock.clone()), value)))
    }

    fn new_lock(&self, now: TimeStamp) -> Lock {
        let ttl_ms = lock_ttl(self.start_ts, self.ttl_ms, now, LIFE_MIN_MS);
        Lock {
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.min_commit_ts,
            ..Lock::new(LockKind::Pessimistic, self.primary.clone(), self.start_ts, ttl_ms)
        }
    }

    /// Checks a key that the transaction has locked already. The earlier request may have asked for
    /// less.
    fn check_held(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
        should_not_exist: bool,
    ) -> Result<Option<KeyError>, Error> {
        let is_read = should_not_exist || self.report != Report::Nothing;
        if !is_read {
            return Ok(None);
        }
        if let Some((commit_ts, write)) = reader.commit_above(key, self.for_update_ts)? {
            return Ok(Some(self.conflict(key, commit_ts, &write)));
        }
        let exists = should_not_exist && has_value(reader, key)?;
        Ok(exists.then(|| KeyError::AlreadyExist { key: key.to_user() }))
    }

    fn conflict(&self, key: &Key, commit_ts: TimeStamp, write: &Write) -> KeyError {
        KeyError::Conflict {
            start_ts: self.start_ts,
            conflict_start_ts: write.start_ts,
            conflict_commit_ts: commit_ts,
            key: key.to_user(),
            primary: self.primary.clone(),
            reason: ConflictReason::PessimisticRetry,
        }
    }

    fn value(&self, reader: &mut MvccReader<'_>, key: &Key) -> Result<Option<Bytes>, Error> {
        match self.report {
            Report::Nothing => Ok(None),
            Report::Existence => {
                let version = reader.version_at(key, self.for_update_ts)?;
                let exists = version.is_some_and(|(_, write)| write.kind == WriteKind::Put);
                Ok(exists.then(Bytes::new))
            }
            Report::Values => reader.value_at(key, self.for_update_ts),
        }
    }

    /// Checks the newest record of the key for conflicts.
    fn check_conflict(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
        should_not_exist: bool,
        (commit_ts, write): (TimeStamp, &Write),
    ) -> Result<Option<KeyError>, Error> {
        if commit_ts > self.for_update_ts {
            return Ok(Some(self.conflict(key, commit_ts, write)));
        }
        if commit_ts >= self.start_ts {
            match reader.txn_record(key, self.start_ts)? {
                TxnRecord::RolledBack { .. } => {
                    return Ok(Some(KeyError::Abort(format!(
                        "transaction {} has been rolled back on key {key}",
                        self.start_ts
                    ))));
                }
                // Its next version would share the start timestamp, and so the place of a long
                // value.
                TxnRecord::Committed { commit_ts, .. } => {
                    return Ok(Some(already_committed(self.start_ts, commit_ts, key)));
                }
                TxnRecord::None { .. } => {}
            }
        }
        if should_not_exist && has_value(reader, key)? {
            return Ok(Some(KeyError::AlreadyExist { key: key.to_user() }));
        }
        Ok(None)
    }
}

/// Returns a new lock for a key that the transaction holds already, but only if `for_update_ts`
/// grows.
fn renewed_lock(new_lock: &Lock, held: &Lock) -> Option<Lock> {
    (new_lock.for_update_ts > held.for_update_ts).then(|| Lock {
        ttl_ms: new_lock.ttl_ms.max(held.ttl_ms),
        min_commit_ts: new_lock.min_commit_ts.max(held.min_commit_ts),
        ..new_lock.clone()
    })
}

pub(super) fn has_value(reader: &mut MvccReader<'_>, key: &Key) -> Result<bool, Error> {
    let version = reader.version_at(key, TimeStamp::MAX)?;
    Ok(version.is_some_and(|(_, write)| write.kind == WriteKind::Put))
}

/// The transaction has ended, and the request asks for something that it did not do.
pub(super) fn already_committed(start_ts: TimeStamp, commit_ts: TimeStamp, key: &Key) -> KeyError {
    KeyError::Abort(format!(
        "transaction {start_ts} is already committed at {commit_ts} and cannot change key {key} again"
    ))
}

/// The records that would forbid the transaction may have been garbage-collected.
pub(super) fn below_safe_point(start_ts: TimeStamp, safe_point: TimeStamp) -> KeyError {
    KeyError::BelowSafePoint(format!(
        "transaction {start_ts} began at or below the safe point {safe_point} of garbage \
         collection; `flotilla gc set-life` keeps versions longer"
    ))
}
