//! Writes the rollback of one key, for every command that rolls transactions back.
//!
//! What it writes depends on what it finds on the key:
//! - the transaction's lock: removes the lock and its value, and writes a rollback record at
//!   `start_ts`, so that a late prewrite fails;
//! - neither a lock nor a record of the transaction: writes the same rollback record;
//! - another transaction's commit record at `start_ts`: marks that record with an overlapped
//!   rollback;
//! - another transaction's async-commit lock that may commit at `start_ts`: notes the rollback in
//!   that lock, whose commit then marks its record.
//!
//! A *protected* rollback record stays until garbage collection. Others are collapsed: writing a
//! later rollback record removes the one before it, because an optimistic prewrite that the older
//! record would stop is stopped by the later one. Rollbacks are protected if they decide a
//! transaction (on the primary key, or by a status check) or belong to a pessimistic transaction,
//! whose prewrites ignore later rollbacks.

use super::outcome::{Done, Next, Outcome, ReleasedLock};
use crate::error::Error;
use crate::key::Key;
use crate::modify::Modifies;
use crate::mvcc::{MvccReader, Overlapped, TxnRecord};
use crate::record::{Lock, LockKind, Write, WriteKind};
use crate::time_stamp::TimeStamp;

/// The changes of a command that ends locks, and the locks that they release.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) modifies: Modifies,
    released: Vec<ReleasedLock>,
}

impl Changes {
    pub(super) fn writer<'u, 'v>(
        &'u mut self,
        reader: &'u mut MvccReader<'v>,
    ) -> RollbackWriter<'u, 'v> {
        RollbackWriter { reader, modifies: &mut self.modifies, released: &mut self.released }
    }

    pub(super) fn finish(self, next: impl Into<Next>) -> Outcome {
        Done::new(self.modifies, next).releasing(self.released).into()
    }
}

pub(super) struct RollbackWriter<'u, 'v> {
    pub(super) reader: &'u mut MvccReader<'v>,
    pub(super) modifies: &'u mut Modifies,
    pub(super) released: &'u mut Vec<ReleasedLock>,
}

impl RollbackWriter<'_, '_> {
    /// Rolls back the transaction that holds `lock`.
    pub(super) fn rollback_lock(&mut self, key: &Key, lock: &Lock) -> Result<(), Error> {
        if let TxnRecord::None { overlapped } = self.reader.txn_record(key, lock.start_ts)? {
            if lock.kind == LockKind::Put && lock.short_value.is_none() {
                self.modifies.delete_value(key, lock.start_ts);
            }
            let protected = lock.is_of_pessimistic_txn() || key.is_of(&lock.primary);
            self.put_rollback(key, (lock.start_ts, protected), overlapped, true)?;
        }
        // Otherwise this is a pessimistic lock that was taken after its transaction had ended.
        self.remove_lock(key, lock);
        Ok(())
    }

    /// Removes a lock without writing a record.
    pub(super) fn remove_lock(&mut self, key: &Key, lock: &Lock) {
        self.modifies.delete_lock(key);
        let key = key.clone();
        let start_ts = lock.start_ts;
        self.released.push(ReleasedLock { key, start_ts, commit_ts: TimeStamp::ZERO });
    }

    /// Rolls back the transaction `start_ts` on a key where it has neither a lock nor a record.
    /// `other` is the lock of another transaction, if there is one.
    pub(super) fn rollback_missing_lock(
        &mut self,
        key: &Key,
        start_ts: TimeStamp,
        protected: bool,
        overlapped: Option<Overlapped>,
        other: Option<Lock>,
    ) -> Result<(), Error> {
        // No prewrite can follow for a key that is too long, and snapshots would refuse its record.
        if key.to_user().len() > proto::limits::KEY_BYTES_MAX {
            return Ok(());
        }
        let is_unlocked = other.is_none();
        if let (Some(lock), None) = (other, &overlapped) {
            self.mark_rollback_on_lock(key, lock, start_ts);
        }
        self.put_rollback(key, (start_ts, protected), overlapped, is_unlocked)
    }

    /// If the transaction of `lock` commits at `start_ts`, it overwrites the rollback record; the
    /// lock remembers that.
    fn mark_rollback_on_lock(&mut self, key: &Key, mut lock: Lock, start_ts: TimeStamp) {
        let may_commit_there = lock.use_async_commit && lock.min_commit_ts <= start_ts;
        if may_commit_there && !lock.rollback_ts.contains(&start_ts) {
            lock.rollback_ts.push(start_ts);
            self.modifies.put_lock(key, &lock);
        }
    }

    /// Writes a rollback record, or marks the commit record that is in its place. `is_unlocked`
    /// says that no other transaction has a lock, so all later commits are above `start_ts`.
    pub(super) fn put_rollback(
        &mut self,
        key: &Key,
        (start_ts, protected): (TimeStamp, bool),
        overlapped: Option<Overlapped>,
        is_unlocked: bool,
    ) -> Result<(), Error> {
        if let Some(Overlapped(mut write)) = overlapped {
            write.has_overlapped_rollback = true;
            self.modifies.put_write(key, start_ts, &write);
            return Ok(());
        }
        let mut write = Write::rollback(start_ts, protected);
        if is_unlocked {
            write.last_change = Some(self.reader.last_change(key, start_ts)?);
        }
        self.modifies.put_write(key, start_ts, &write);
        self.collapse_previous_rollback(key, start_ts)
    }

    /// Removes the previous record if it is an unprotected rollback.
    fn collapse_previous_rollback(&mut self, key: &Key, start_ts: TimeStamp) -> Result<(), Error> {
        match self.reader.seek_write(key, start_ts.prev())? {
            Some((ts, write)) if write.kind == WriteKind::Rollback && !write.is_protected => {
                self.modifies.delete_write(key, ts);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
