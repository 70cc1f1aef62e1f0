//! ResolveLock: commits or rolls back the locks of transactions whose outcome is known.
//!
//! With keys, it resolves exactly those. Without, it resolves every lock of these transactions in
//! the region, in batches ([`ResolveStep`]): a search without latches finds the next locks, a
//! command latches and resolves those that still exist, and so on to the end of the region. A lock
//! that appears behind the search position is missed. That is safe: the transaction had already
//! ended, so either its prewrite fails at the rollback record, or the next reader of the lock
//! resolves it.
//!
//! A key without a lock is never an error, even if its records contradict the request. Garbage
//! collection may remove records of a transaction while a caller is still checking its status. The
//! caller then takes a committed transaction for rolled back. That does no harm, because garbage
//! collection resolves the locks of a transaction before it removes any of its records.

use bytes::Bytes;
use engine::{Cf, KeyRange};

use super::batch::{NextBatch, ResolveLock, ResolveStep};
use super::commit::{Commit, commit_lock};
use super::outcome::{Done, Next, Outcome};
use super::rollback::rollback_key;
use super::rollback_writer::RollbackWriter;
use super::write_size::KeyBatch;
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::modify::Modifies;
use crate::mvcc::MvccReader;
use crate::record::Lock;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;
use crate::time_stamp::TimeStamp;

/// Maximum number of locks that one batch resolves.
const LOCKS_RESOLVED_MAX: usize = 256;
/// Maximum number of locks that one batch examines.
const LOCKS_SCANNED_MAX: usize = 4096;

impl ResolveLock {
    /// The keys that this step may change.
    pub(super) fn keys(&self) -> &[Key] {
        match &self.step {
            ResolveStep::Keys(keys) | ResolveStep::Resolve { keys, .. } => keys,
            ResolveStep::Scan(_) => &[],
        }
    }

    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        match &self.step {
            ResolveStep::Scan(from) => self.scan(snapshot, from),
            ResolveStep::Keys(keys) => self.resolve(snapshot, concurrency, keys, true, None),
            ResolveStep::Resolve { keys, resume_from } => {
                self.resolve(snapshot, concurrency, keys, false, resume_from.clone())
            }
        }
    }

    fn next_batch(&self, step: ResolveStep) -> Next {
        let txn_status = self.txn_status.clone();
        Next::Continue(NextBatch::ResolveLock(Self { txn_status, step }))
    }

    fn scan(&self, snapshot: &RegionSnapshot, from: &Bytes) -> Result<Outcome, Error> {
        let mut cursor = snapshot.iter_within(Cf::Lock, &KeyRange::starting_at(from.clone()));
        let mut keys = Vec::new();
        let mut scanned = 0;
        let mut valid = cursor.seek_to_first()?;
        while valid && keys.len() < LOCKS_RESOLVED_MAX && scanned < LOCKS_SCANNED_MAX {
            // An unreadable lock is an error for those who read its key, not for the whole region.
            let lock = Lock::decode(cursor.value());
            if lock.is_ok_and(|lock| self.txn_status.contains_key(&lock.start_ts)) {
                keys.push(Key::from_encoded(Bytes::copy_from_slice(cursor.key()))?);
            }
            scanned += 1;
            valid = cursor.next()?;
        }
        let resume_from = valid.then(|| Bytes::copy_from_slice(cursor.key()));
        let next = match (keys.is_empty(), resume_from) {
            (true, None) => Next::Reply(Reply::ResolveLock(Ok(()))),
            (true, Some(from)) => self.next_batch(ResolveStep::Scan(from)),
            (false, resume_from) => self.next_batch(ResolveStep::Resolve { keys, resume_from }),
        };
        Ok(Done::new(Modifies::new(), next).into())
    }

    fn resolve(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
        keys: &[Key],
        is_requested: bool,
        resume_from: Option<Bytes>,
    ) -> Result<Outcome, Error> {
        let mut reader = MvccReader::for_keys(snapshot, keys.len());
        let mut batch = KeyBatch::default();
        for key in keys {
            let lock = reader.lock(key)?;
            let mut writer =
                batch.writer(&mut reader, key, lock.as_ref().map(|lock| &lock.primary));
            let commit_ts = lock.as_ref().and_then(|lock| self.txn_status.get(&lock.start_ts));
            let resolved = match (lock, commit_ts) {
                (Some(lock), Some(&commit_ts)) => {
                    resolve_lock(&mut writer, concurrency, key, &lock, commit_ts)?
                }
                // Another command has resolved the lock meanwhile.
                _ if !is_requested => Ok(()),
                _ => Ok(self.forbid_late_prewrite(&mut writer, concurrency, key)?),
            };
            if let Err(error) = resolved {
                return Ok(Reply::ResolveLock(Err(error)).into());
            }
        }
        let last = match resume_from.clone() {
            Some(from) => self.next_batch(ResolveStep::Scan(from)),
            None => Next::Reply(Reply::ResolveLock(Ok(()))),
        };
        Ok(batch.finish(last, |keys| {
            let step = match is_requested {
                true => ResolveStep::Keys(keys),
                false => ResolveStep::Resolve { keys, resume_from },
            };
            NextBatch::ResolveLock(Self { txn_status: self.txn_status.clone(), step })
        }))
    }

    /// Leaves a rollback record on a requested key that has no lock, if the transaction is rolled
    /// back. A key that is committed stays so.
    fn forbid_late_prewrite(
        &self,
        writer: &mut RollbackWriter<'_, '_>,
        concurrency: &dyn Concurrency,
        key: &Key,
    ) -> Result<(), Error> {
        let (&start_ts, &commit_ts) =
            self.txn_status.first_key_value().expect("keys are of one transaction");
        if commit_ts.is_zero() {
            concurrency.update_max_ts(start_ts);
            let _fails_if_committed = rollback_key(writer, key, start_ts, false)?;
        }
        Ok(())
    }
}

/// Whether a lock was written after its transaction had committed. That happens if the range of
/// the key is destroyed with the commit record, and the prewrite is then repeated. Such a lock can
/// never be committed, and would block its key for ever.
fn is_repeated_after_destruction(
    reader: &mut MvccReader<'_>,
    key: &Key,
    lock: &Lock,
    commit_ts: TimeStamp,
) -> Result<bool, Error> {
    // A store checks the timestamps of reads, from which `min_commit_ts` comes, to the millisecond.
    let is_later = lock.min_commit_ts.physical_ms() > commit_ts.physical_ms();
    Ok(lock.use_async_commit && is_later && reader.version_at(key, commit_ts)?.is_none())
}

/// Commits the lock, or rolls it back if `commit_ts` is zero.
fn resolve_lock(
    writer: &mut RollbackWriter<'_, '_>,
    concurrency: &dyn Concurrency,
    key: &Key,
    lock: &Lock,
    commit_ts: TimeStamp,
) -> Result<Result<(), KeyError>, Error> {
    if commit_ts.is_zero() {
        concurrency.update_max_ts(lock.start_ts);
        writer.rollback_lock(key, lock)?;
        return Ok(Ok(()));
    }
    if lock.is_pessimistic() {
        // The lock is left over from a retried statement; the transaction committed without it.
        writer.remove_lock(key, lock);
        return Ok(Ok(()));
    }
    if is_repeated_after_destruction(writer.reader, key, lock, commit_ts)? {
        writer.rollback_lock(key, lock)?;
        return Ok(Ok(()));
    }
    let commit = Commit { keys: Vec::new(), start_ts: lock.start_ts, commit_ts };
    if let Err(error) = commit.check_lock(key, lock) {
        return Ok(Err(error));
    }
    let released = commit_lock(writer.reader, writer.modifies, key, lock, commit_ts)?;
    writer.released.push(released);
    Ok(Ok(()))
}
