//! CheckTxnStatus: the state of a transaction at its primary key. Rolls the transaction back if its
//! lock has expired.
//!
//! Expiry is judged by the caller's timestamp, never by a clock of this store. An async commit is
//! not rolled back here, because all its keys decide together, unless the caller has found out that
//! it fell back to two-phase commit (`force_sync_commit`).
//!
//! The reply depends on what the primary key has:
//! - a lock that is alive: `Locked`; its `min_commit_ts`, if it has one, is pushed above the
//!   caller;
//! - a pessimistic lock that names another primary, while the caller resolves a prewritten lock: it
//!   was left behind when the transaction chose this primary, so it is removed and does not count;
//! - an expired lock: `TtlExpireRollback`; but if both this lock and the one being resolved are
//!   pessimistic, only the lock is removed;
//! - a commit or rollback record: that outcome;
//! - neither: `TxnNotFound`, or a protected rollback record with `rollback_if_not_exist`.

use super::outcome::Outcome;
use super::rollback_writer::{Changes, RollbackWriter};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{MvccReader, TxnRecord};
use crate::record::Lock;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{Reply, TxnStatus};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTxnStatus {
    pub primary: Key,
    /// The transaction to check.
    pub start_ts: TimeStamp,
    /// Start timestamp of the calling transaction. Zero: none; [`TimeStamp::MAX`]: a read of the
    /// newest version.
    pub caller_start_ts: TimeStamp,
    /// The caller's current timestamp. [`TimeStamp::MAX`]: every lock counts as expired.
    pub current_ts: TimeStamp,
    /// Roll back a transaction that has neither a lock nor a record.
    pub rollback_if_not_exist: bool,
    /// Treat an async commit as a two-phase commit.
    pub force_sync_commit: bool,
    /// The caller found a pessimistic lock.
    pub resolving_pessimistic_lock: bool,
    /// Refuse a key whose lock names another primary.
    pub verify_is_primary: bool,
}

impl CheckTxnStatus {
    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        for ts in [self.start_ts, self.current_ts, self.caller_start_ts] {
            if !ts.is_max() {
                concurrency.update_max_ts(ts);
            }
        }
        let mut reader = MvccReader::new(snapshot);
        let mut changes = Changes::default();
        let lock = reader.lock(&self.primary)?;
        let mut writer = changes.writer(&mut reader);
        let status = match lock {
            Some(lock) if lock.start_ts == self.start_ts => self.locked(&mut writer, lock)?,
            other => self.unlocked(&mut writer, other)?,
        };
        Ok(changes.finish(Reply::CheckTxnStatus(status)))
    }

    fn locked(
        &self,
        writer: &mut RollbackWriter<'_, '_>,
        mut lock: Lock,
    ) -> Result<Result<TxnStatus, KeyError>, Error> {
        if self.verify_is_primary && !self.primary.is_of(&lock.primary) {
            if lock.is_pessimistic() && !self.resolving_pessimistic_lock {
                let status = self.unlocked(writer, None)?;
                if status.is_ok() {
                    writer.remove_lock(&self.primary, &lock);
                }
                return Ok(status);
            }
            let key = self.primary.to_user();
            return Ok(Err(KeyError::PrimaryMismatch { key, lock: Box::new(lock) }));
        }
        if lock.use_async_commit && !self.force_sync_commit {
            return Ok(Ok(self.still_locked(lock, false)));
        }
        if lock.is_expired(self.current_ts) {
            if self.resolving_pessimistic_lock && lock.is_pessimistic() {
                writer.remove_lock(&self.primary, &lock);
                return Ok(Ok(TxnStatus::TtlExpirePessimisticRollback));
            }
            writer.rollback_lock(&self.primary, &lock)?;
            return Ok(Ok(TxnStatus::TtlExpireRollback));
        }
        let min_commit_ts_pushed = self.push(&mut lock);
        if min_commit_ts_pushed.is_some() {
            writer.modifies.put_lock(&self.primary, &lock);
        }
        // A read of the newest version precedes any commit that has not happened yet. A transaction
        // without `min_commit_ts` may commit at any other timestamp.
        let min_commit_ts_pushed = self.caller_start_ts.is_max()
            || (!self.caller_start_ts.is_zero() && lock.min_commit_ts > self.caller_start_ts);
        Ok(Ok(self.still_locked(lock, min_commit_ts_pushed)))
    }

    fn still_locked(&self, lock: Lock, min_commit_ts_pushed: bool) -> TxnStatus {
        TxnStatus::Locked {
            key: self.primary.to_user(),
            lock: Box::new(lock),
            min_commit_ts_pushed,
        }
    }

    /// Pushes `min_commit_ts` above the caller's start timestamp, if the lock has one.
    fn push(&self, lock: &mut Lock) -> Option<()> {
        let allowed = !lock.min_commit_ts.is_zero() && !self.caller_start_ts.is_max();
        if !allowed || self.caller_start_ts < lock.min_commit_ts {
            return None;
        }
        lock.min_commit_ts = self.caller_start_ts.next();
        if !self.current_ts.is_max() {
            lock.min_commit_ts = lock.min_commit_ts.max(self.current_ts);
        }
        Some(())
    }

    fn unlocked(
        &self,
        writer: &mut RollbackWriter<'_, '_>,
        other: Option<Lock>,
    ) -> Result<Result<TxnStatus, KeyError>, Error> {
        let overlapped = match writer.reader.txn_record(&self.primary, self.start_ts)? {
            TxnRecord::Committed { commit_ts, .. } => {
                return Ok(Ok(TxnStatus::Committed(commit_ts)));
            }
            TxnRecord::RolledBack { .. } => return Ok(Ok(TxnStatus::RolledBack)),
            TxnRecord::None { overlapped } => overlapped,
        };
        if !self.rollback_if_not_exist {
            let primary = self.primary.to_user();
            return Ok(Err(KeyError::TxnNotFound { start_ts: self.start_ts, primary }));
        }
        if self.resolving_pessimistic_lock {
            return Ok(Ok(TxnStatus::LockNotExistDoNothing));
        }
        writer.rollback_missing_lock(&self.primary, self.start_ts, true, overlapped, other)?;
        Ok(Ok(TxnStatus::LockNotExistRollback))
    }
}
