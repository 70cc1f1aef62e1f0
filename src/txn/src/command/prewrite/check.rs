//! Checks whether a key can be prewritten. Changes nothing.
//!
//! For an optimistic transaction every record newer than `start_ts` is a conflict: a put or delete
//! would be overwritten unseen, a lock record means that another transaction relied on the key not
//! changing, and a rollback record may have replaced this transaction's own. A key with a
//! pessimistic lock needs no conflict check, because no other transaction could change it. Other
//! keys of a pessimistic transaction must have no commit above `for_update_ts` and no rollback of
//! the transaction itself; rollbacks of others are ignored.
//!
//! A request is a repetition if the transaction has made the same change of the key. It gets the
//! same reply, whatever other transactions did since. A different change is an error.

use super::{KeyCheck, MutationOp, PessimisticAction, Prewrite, TxnWrite};
use crate::command::pessimistic_lock::{already_committed, below_safe_point, has_value};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::{Assertion, ConflictReason, KeyError};
use crate::mvcc::{MvccReader, TxnRecord};
use crate::record::{Lock, Write, WriteKind};
use crate::time_stamp::TimeStamp;

pub(super) type CheckResult<T> = Result<Result<T, KeyError>, Error>;

impl Prewrite {
    pub(super) fn check(
        &self,
        reader: &mut MvccReader<'_>,
        mutation: &TxnWrite,
        concurrency: &dyn Concurrency,
    ) -> CheckResult<KeyCheck> {
        if let Some(guard) = mutation.guard {
            // The guard is a read, so later commits must be above it.
            concurrency.update_max_ts(self.start_ts);
            return self.check_guarded(reader, mutation, guard);
        }
        let should_not_exist =
            matches!(mutation.op, MutationOp::Insert(_) | MutationOp::CheckNotExists);
        let has_assertion = self.check_assertions && mutation.assertion != Assertion::None;
        if should_not_exist || has_assertion {
            // Replying whether the key has a value is a read, so later commits must be above it.
            concurrency.update_max_ts(self.start_ts.max(self.for_update_ts));
        }
        let pessimistic = match reader.lock(&mutation.key)? {
            Some(lock) if lock.start_ts != self.start_ts => {
                let error = self.locked_error(mutation, lock);
                return self.committed_or_error(reader, mutation, error);
            }
            Some(lock) if lock.is_pessimistic() => {
                if self.for_update_ts.is_zero() {
                    return Ok(Err(KeyError::Abort(format!(
                        "for_update_ts: zero in a prewrite over the pessimistic lock of key {}",
                        mutation.key
                    ))));
                }
                Some(lock)
            }
            Some(lock) => return self.check_prewritten(reader, mutation, should_not_exist, lock),
            None => None,
        };
        if pessimistic.is_some() {
            // The lock may have been requested without this check.
            if should_not_exist && has_value(reader, &mutation.key)? {
                return Ok(Err(KeyError::AlreadyExist { key: mutation.key.to_user() }));
            }
        } else {
            match self.check_unlocked(reader, mutation, should_not_exist)? {
                Ok(None) => {}
                Ok(Some(committed)) => return Ok(Ok(committed)),
                Err(error) => return Ok(Err(error)),
            }
        }
        if let Err(error) = self.check_assertion(reader, mutation)? {
            return Ok(Err(error));
        }
        Ok(Ok(match mutation.op {
            MutationOp::CheckNotExists => KeyCheck::Passed,
            _ => KeyCheck::Free { pessimistic },
        }))
    }

    /// Checks a key that the transaction has already prewritten.
    fn check_prewritten(
        &self,
        reader: &mut MvccReader<'_>,
        mutation: &TxnWrite,
        should_not_exist: bool,
        lock: Lock,
    ) -> CheckResult<KeyCheck> {
        let key = &mutation.key;
        if should_not_exist && has_value(reader, key)? {
            return Ok(Err(KeyError::AlreadyExist { key: key.to_user() }));
        }
        if mutation.op == MutationOp::CheckNotExists {
            return Ok(Ok(KeyCheck::Passed));
        }
        let kind = WriteKind::of_lock(lock.kind).expect("a pessimistic lock is not prewritten");
        let write = Write::new(kind, lock.start_ts, lock.short_value);
        if !is_same_change(reader, mutation, &write)? {
            return Ok(Err(KeyError::Abort(format!(
                "transaction {} has already prewritten another change of key {key}",
                self.start_ts
            ))));
        }
        let min_commit_ts = lock.use_async_commit.then_some(lock.min_commit_ts);
        let min_commit_ts = min_commit_ts.unwrap_or_default();
        Ok(Ok(KeyCheck::Locked { min_commit_ts, follows: TimeStamp::ZERO }))
    }

    fn locked_error(&self, mutation: &TxnWrite, lock: Lock) -> KeyError {
        if mutation.pessimistic_action == PessimisticAction::DoPessimisticCheck {
            self.lost_lock_error(&mutation.key)
        } else {
            KeyError::Locked { key: mutation.key.to_user(), lock: Box::new(lock) }
        }
    }

    fn lost_lock_error(&self, key: &Key) -> KeyError {
        KeyError::Abort(format!(
            "transaction {} has lost its pessimistic lock on key {key}",
            self.start_ts
        ))
    }

    /// Checks a key on which the transaction has no lock. Returns `Some` if the transaction has
    /// already committed it.
    fn check_unlocked(
        &self,
        reader: &mut MvccReader<'_>,
        mutation: &TxnWrite,
        should_not_exist: bool,
    ) -> CheckResult<Option<KeyCheck>> {
        let key = &mutation.key;
        let conflict = match reader.seek_write(key, TimeStamp::MAX)? {
            None => Ok(()),
            Some((commit_ts, write)) if self.for_update_ts.is_zero() => {
                self.check_optimistic(key, commit_ts, &write)
            }
            Some(newest) => self.check_pessimistic(reader, mutation, newest)?,
        };
        if let Err(error) = conflict {
            return Ok(self.committed_or_error(reader, mutation, error)?.map(Some));
        }
        // The records that would forbid the transaction may have been garbage-collected.
        if self.start_ts <= reader.safe_point() {
            return Ok(Err(below_safe_point(self.start_ts, reader.safe_point())));
        }
        if should_not_exist && has_value(reader, key)? {
            return Ok(Err(KeyError::AlreadyExist { key: key.to_user() }));
        }
        Ok(Ok(None))
    }

    /// Returns `error` unless the transaction has already committed this change of the key: then
    /// the request is repeated. Every `for_update_ts` of a transaction is below its commit, so
    /// a later one belongs to a client that continues after the commit.
    ///
    /// Below the safe point nobody can tell: the commit record may be gone, and a rollback record
    /// proves nothing, because a status check writes one when it finds no trace of the
    /// transaction.
    fn committed_or_error(
        &self,
        reader: &mut MvccReader<'_>,
        mutation: &TxnWrite,
        error: KeyError,
    ) -> CheckResult<KeyCheck> {
        let key = &mutation.key;
        Ok(match reader.txn_record(key, self.start_ts)? {
            TxnRecord::Committed { commit_ts, write } => {
                if self.for_update_ts < commit_ts && is_same_change(reader, mutation, &write)? {
                    Ok(KeyCheck::Committed { commit_ts })
                } else {
                    Err(already_committed(self.start_ts, commit_ts, key))
                }
            }
            _ if self.start_ts <= reader.safe_point() => {
                Err(below_safe_point(self.start_ts, reader.safe_point()))
            }
            _ => Err(error),
        })
    }

    fn check_optimistic(
        &self,
        key: &Key,
        commit_ts: TimeStamp,
        write: &Write,
    ) -> Result<(), KeyError> {
        if commit_ts > self.start_ts {
            return Err(self.conflict(key, commit_ts, write, ConflictReason::Optimistic));
        }
        let is_rollback = write.kind == WriteKind::Rollback || write.has_overlapped_rollback;
        if commit_ts == self.start_ts && is_rollback {
            return Err(self.conflict(key, commit_ts, write, ConflictReason::SelfRolledBack));
        }
        Ok(())
    }

    fn check_pessimistic(
        &self,
        reader: &mut MvccReader<'_>,
        mutation: &TxnWrite,
        (commit_ts, write): (TimeStamp, Write),
    ) -> CheckResult<()> {
        let key = &mutation.key;
        match mutation.pessimistic_action {
            // The lock is gone, but the key has not changed since the transaction started, so
            // nothing is lost.
            PessimisticAction::DoPessimisticCheck => {
                let is_lost = commit_ts >= self.start_ts;
                return Ok(if is_lost { Err(self.lost_lock_error(key)) } else { Ok(()) });
            }
            PessimisticAction::DoConstraintCheck if commit_ts > self.start_ts => {
                let reason = ConflictReason::LazyUniquenessCheck;
                return Ok(Err(self.conflict(key, commit_ts, &write, reason)));
            }
            PessimisticAction::DoConstraintCheck | PessimisticAction::SkipPessimisticCheck => {}
        }
        if commit_ts < self.start_ts {
            return Ok(Ok(()));
        }
        match reader.txn_record(key, self.start_ts)? {
            TxnRecord::RolledBack { .. } => {
                let rollback = Write::rollback(self.start_ts, true);
                let reason = ConflictReason::SelfRolledBack;
                return Ok(Err(self.conflict(key, self.start_ts, &rollback, reason)));
            }
            TxnRecord::Committed { commit_ts, .. } => {
                return Ok(Err(already_committed(self.start_ts, commit_ts, key)));
            }
            TxnRecord::None { .. } => {}
        }
        // Rollbacks of other transactions are also recorded on locked keys; they change nothing.
        Ok(match reader.commit_above(key, self.for_update_ts)? {
            Some((commit_ts, write)) => {
                Err(self.conflict(key, commit_ts, &write, ConflictReason::PessimisticRetry))
            }
            None => Ok(()),
        })
    }

    pub(super) fn conflict(
        &self,
        key: &Key,
        commit_ts: TimeStamp,
        write: &Write,
        reason: ConflictReason,
    ) -> KeyError {
        KeyError::Conflict {
            start_ts: self.start_ts,
            conflict_start_ts: write.start_ts,
            conflict_commit_ts: commit_ts,
            key: key.to_user(),
            primary: self.primary.clone(),
            reason,
        }
    }

    fn check_assertion(&self, reader: &mut MvccReader<'_>, mutation: &TxnWrite) -> CheckResult<()> {
        if !self.check_assertions || mutation.assertion == Assertion::None {
            return Ok(Ok(()));
        }
        let version = reader.version_at(&mutation.key, TimeStamp::MAX)?;
        let exists = version.as_ref().is_some_and(|(_, write)| write.kind == WriteKind::Put);
        if exists == (mutation.assertion == Assertion::Exist) {
            return Ok(Ok(()));
        }
        let (existing_commit_ts, existing_start_ts) =
            version.map_or_else(Default::default, |(ts, write)| (ts, write.start_ts));
        Ok(Err(KeyError::AssertionFailed {
            start_ts: self.start_ts,
            key: mutation.key.to_user(),
            assertion: mutation.assertion,
            existing_start_ts,
            existing_commit_ts,
        }))
    }
}

/// Whether `write` is what committing the mutation writes.
fn is_same_change(
    reader: &mut MvccReader<'_>,
    mutation: &TxnWrite,
    write: &Write,
) -> Result<bool, Error> {
    Ok(match &mutation.op {
        MutationOp::Put(value) | MutationOp::Insert(value) => {
            write.kind == WriteKind::Put
                && reader.value_of(&mutation.key, write)?.as_ref() == Some(value)
        }
        MutationOp::Add(_) => unreachable!("an add has a guard"),
        MutationOp::Delete => write.kind == WriteKind::Delete,
        MutationOp::Lock | MutationOp::CheckNotExists => write.kind == WriteKind::Lock,
    })
}
