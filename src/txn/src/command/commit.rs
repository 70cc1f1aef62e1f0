//! Commit, the second phase: replaces the locks of a transaction by write records at the commit
//! timestamp.
//!
//! If one key cannot be committed, the whole request fails. A key that the transaction has already
//! committed is skipped. A key with neither a lock nor a commit record was rolled back or never
//! prewritten, or its commit record was garbage-collected: below the safe point the reply is that
//! the transaction is too old to tell.

use super::batch::NextBatch;
use super::outcome::{Outcome, ReleasedLock};
use super::pessimistic_lock::below_safe_point;
use super::rollback_writer::RollbackWriter;
use super::write_size::KeyBatch;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::modify::Modifies;
use crate::mvcc::{MvccReader, TxnRecord};
use crate::record::{Lock, Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{CommitReply, Reply};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub keys: Vec<Key>,
    pub start_ts: TimeStamp,
    /// The commit timestamp, which must be above `start_ts`.
    pub commit_ts: TimeStamp,
}

impl Commit {
    pub(super) fn process(&self, snapshot: &RegionSnapshot) -> Result<Outcome, Error> {
        let mut reader = MvccReader::for_keys(snapshot, self.keys.len());
        let mut batch = KeyBatch::default();
        for key in &self.keys {
            match self.lock_to_commit(&mut reader, key)? {
                Ok(None) => {}
                Ok(Some(lock)) => {
                    let RollbackWriter { reader, modifies, released } =
                        batch.writer(&mut reader, key, Some(&lock.primary));
                    released.push(commit_lock(reader, modifies, key, &lock, self.commit_ts)?);
                }
                Err(error) => return Ok(Reply::Commit(Err(error)).into()),
            }
        }
        let reply = Reply::Commit(Ok(CommitReply { commit_ts: self.commit_ts }));
        let Commit { start_ts, commit_ts, .. } = *self;
        Ok(batch.finish(reply, |keys| NextBatch::Commit { keys, start_ts, commit_ts }))
    }

    /// The lock to commit. `None`: the key is already committed.
    fn lock_to_commit(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
    ) -> Result<Result<Option<Lock>, KeyError>, Error> {
        if let Some(lock) = reader.lock(key)?.filter(|lock| lock.start_ts == self.start_ts) {
            return Ok(self.check_lock(key, &lock).map(|()| Some(lock)));
        }
        Ok(match reader.txn_record(key, self.start_ts)? {
            TxnRecord::Committed { .. } => Ok(None),
            // Below the safe point the commit record may be gone, and a rollback record proves
            // nothing: a status check writes one when it finds no trace of the transaction.
            _ if self.start_ts <= reader.safe_point() => {
                Err(below_safe_point(self.start_ts, reader.safe_point()))
            }
            TxnRecord::RolledBack { .. } | TxnRecord::None { .. } => Err(KeyError::Retryable(
                format!("transaction {} has no lock on key {key} to commit", self.start_ts),
            )),
        })
    }

    /// Whether the lock of the transaction can be committed at `commit_ts`.
    pub(super) fn check_lock(&self, key: &Key, lock: &Lock) -> Result<(), KeyError> {
        if lock.is_pessimistic() {
            return Err(KeyError::Retryable(format!(
                "transaction {} has only a pessimistic lock on key {key}: it was not prewritten",
                self.start_ts
            )));
        }
        // The transaction has seen the key as of `for_update_ts`.
        let after_seen = match lock.is_of_pessimistic_txn() {
            true => lock.for_update_ts.next(),
            false => TimeStamp::ZERO,
        };
        let min_commit_ts = lock.min_commit_ts.max(after_seen);
        if self.commit_ts < min_commit_ts {
            return Err(KeyError::CommitTsExpired {
                start_ts: self.start_ts,
                attempted_commit_ts: self.commit_ts,
                key: key.to_user(),
                min_commit_ts,
            });
        }
        Ok(())
    }
}

/// The write record that committing `lock` leaves.
pub(super) fn write_of(
    reader: &mut MvccReader<'_>,
    key: &Key,
    lock: &Lock,
    commit_ts: TimeStamp,
) -> Result<Write, Error> {
    let kind = WriteKind::of_lock(lock.kind).expect("a pessimistic lock is never committed");
    let mut write = Write::new(kind, lock.start_ts, lock.short_value.clone());
    write.identity = lock.identity;
    // This record overwrites the rollback record of the transaction that started at `commit_ts`.
    write.has_overlapped_rollback = lock.rollback_ts.contains(&commit_ts);
    if kind == WriteKind::Lock {
        write.last_change = Some(reader.last_change(key, commit_ts)?);
    }
    Ok(write)
}

/// Writes the commit record and removes the lock.
pub(super) fn commit_lock(
    reader: &mut MvccReader<'_>,
    modifies: &mut Modifies,
    key: &Key,
    lock: &Lock,
    commit_ts: TimeStamp,
) -> Result<ReleasedLock, Error> {
    modifies.put_write(key, commit_ts, &write_of(reader, key, lock, commit_ts)?);
    modifies.delete_lock(key);
    Ok(ReleasedLock { key: key.clone(), start_ts: lock.start_ts, commit_ts })
}
