//! BatchRollback: the client rolls back its own transaction on some keys. Cleanup: another client
//! rolls back an expired transaction on its primary key. PessimisticRollback: a transaction
//! gives back pessimistic locks.
//!
//! A rollback is idempotent and may arrive before the prewrite, which it then forbids. It cannot
//! undo a commit; the reply says so.

use super::batch::NextBatch;
use super::outcome::Outcome;
use super::rollback_writer::{Changes, RollbackWriter};
use super::write_size::KeyBatch;
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{MvccReader, TxnRecord};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRollback {
    pub keys: Vec<Key>,
    pub start_ts: TimeStamp,
}

impl BatchRollback {
    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        // Commit timestamps computed later by this store must not coincide with these rollback
        // records.
        concurrency.update_max_ts(self.start_ts);
        let mut reader = MvccReader::for_keys(snapshot, self.keys.len());
        let mut batch = KeyBatch::default();
        for key in &self.keys {
            let mut writer = batch.writer(&mut reader, key, None);
            if let Err(error) = rollback_key(&mut writer, key, self.start_ts, false)? {
                return Ok(Reply::BatchRollback(Err(error)).into());
            }
        }
        let next_batch = |keys| NextBatch::BatchRollback { keys, start_ts: self.start_ts };
        Ok(batch.finish(Reply::BatchRollback(Ok(())), next_batch))
    }
}

/// Rolls back a transaction on its primary key unless its lock is still alive. An async commit
/// stays: it may have been acknowledged with all its locks in place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cleanup {
    pub key: Key,
    pub start_ts: TimeStamp,
    /// The caller's current timestamp. Zero: roll back even if the lock is alive.
    pub current_ts: TimeStamp,
}

impl Cleanup {
    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        concurrency.update_max_ts(self.start_ts);
        let mut reader = MvccReader::new(snapshot);
        let mut changes = Changes::default();
        if let Some(lock) = reader.lock(&self.key)?.filter(|lock| lock.start_ts == self.start_ts)
            && (lock.use_async_commit
                || !(self.current_ts.is_zero() || lock.is_expired(self.current_ts)))
        {
            let locked = KeyError::Locked { key: self.key.to_user(), lock: Box::new(lock) };
            return Ok(Reply::Cleanup(Err(locked)).into());
        }
        if let TxnRecord::Committed { commit_ts, .. } =
            reader.txn_record(&self.key, self.start_ts)?
        {
            return Ok(Reply::Cleanup(Ok(commit_ts)).into());
        }
        let mut writer = changes.writer(&mut reader);
        let reply = rollback_key(&mut writer, &self.key, self.start_ts, true)?;
        let reply = Reply::Cleanup(reply.map(|()| TimeStamp::ZERO));
        Ok(changes.finish(reply))
    }
}

/// Rolls back the transaction `start_ts` on one key. Fails if it has committed.
pub(super) fn rollback_key(
    writer: &mut RollbackWriter<'_, '_>,
    key: &Key,
    start_ts: TimeStamp,
    protected: bool,
) -> Result<Result<(), KeyError>, Error> {
    let other = match writer.reader.lock(key)? {
        Some(lock) if lock.start_ts == start_ts => {
            writer.rollback_lock(key, &lock)?;
            return Ok(Ok(()));
        }
        other => other,
    };
    match writer.reader.txn_record(key, start_ts)? {
        TxnRecord::Committed { commit_ts, .. } => Ok(Err(KeyError::Abort(format!(
            "transaction {start_ts} is already committed at {commit_ts} on key {key}"
        )))),
        TxnRecord::RolledBack { .. } => Ok(Ok(())),
        TxnRecord::None { overlapped } => {
            writer.rollback_missing_lock(key, start_ts, protected, overlapped, other)?;
            Ok(Ok(()))
        }
    }
}

/// Releases pessimistic locks. It writes no rollback record, because the transaction may continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticRollback {
    pub keys: Vec<Key>,
    pub start_ts: TimeStamp,
    /// Release only locks up to this `for_update_ts`: a later one belongs to a later statement.
    pub for_update_ts: TimeStamp,
}

impl PessimisticRollback {
    pub(super) fn process(&self, snapshot: &RegionSnapshot) -> Result<Outcome, Error> {
        let mut reader = MvccReader::new(snapshot);
        let mut changes = Changes::default();
        for key in &self.keys {
            let Some(lock) = reader.lock(key)? else { continue };
            let ours = lock.start_ts == self.start_ts && lock.is_pessimistic();
            if ours && lock.for_update_ts <= self.for_update_ts {
                changes.writer(&mut reader).remove_lock(key, &lock);
            }
        }
        Ok(changes.finish(Reply::PessimisticRollback))
    }
}
