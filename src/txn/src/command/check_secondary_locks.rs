//! CheckSecondaryLocks: decides an async commit by its secondary keys.
//!
//! An async commit is committed once all its keys are locked. If all secondaries are locked, the
//! transaction counts as committed; if one is committed, its commit timestamp is returned. A key
//! that is neither is rolled back with a protected record, so that a late prewrite cannot complete
//! the set after the transaction was reported as incomplete. A pessimistic lock counts as missing.

use super::outcome::Outcome;
use super::rollback_writer::{Changes, RollbackWriter};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::mvcc::{MvccReader, TxnRecord};
use crate::record::Lock;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{Reply, SecondaryLocks};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSecondaryLocks {
    pub keys: Vec<Key>,
    pub start_ts: TimeStamp,
}

enum Secondary {
    Locked(Lock),
    Committed(TimeStamp),
    RolledBack,
}

impl CheckSecondaryLocks {
    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        // Commit timestamps computed later by this store must not coincide with the rollback
        // records written here.
        concurrency.update_max_ts(self.start_ts);
        let mut reader = MvccReader::for_keys(snapshot, self.keys.len());
        let mut changes = Changes::default();
        let mut writer = changes.writer(&mut reader);
        let mut locks = Vec::new();
        let mut reply_bytes = 0;
        let mut decided = None;
        for key in &self.keys {
            match self.check(&mut writer, key)? {
                Secondary::Locked(lock) => {
                    snapshot.grow_reply(&mut reply_bytes, lock.reply_bytes(key))?;
                    locks.push((key.clone(), lock));
                }
                Secondary::Committed(commit_ts) => {
                    decided = Some(SecondaryLocks::Committed(commit_ts));
                    break;
                }
                Secondary::RolledBack => {
                    decided = Some(SecondaryLocks::RolledBack);
                    break;
                }
            }
        }
        let reply = decided.unwrap_or(SecondaryLocks::Locked(locks));
        Ok(changes.finish(Reply::CheckSecondaryLocks(reply)))
    }

    fn check(&self, writer: &mut RollbackWriter<'_, '_>, key: &Key) -> Result<Secondary, Error> {
        let other = match writer.reader.lock(key)? {
            Some(lock) if lock.start_ts == self.start_ts && !lock.is_pessimistic() => {
                return Ok(Secondary::Locked(lock));
            }
            Some(lock) if lock.start_ts == self.start_ts => {
                writer.remove_lock(key, &lock);
                None
            }
            other => other,
        };
        match writer.reader.txn_record(key, self.start_ts)? {
            TxnRecord::Committed { commit_ts, .. } => return Ok(Secondary::Committed(commit_ts)),
            TxnRecord::RolledBack { is_protected: true } => {}
            // A rollback record that may be collapsed is not sufficient from now on.
            TxnRecord::RolledBack { is_protected: false } => {
                writer.put_rollback(key, (self.start_ts, true), None, false)?;
            }
            TxnRecord::None { overlapped } => {
                writer.rollback_missing_lock(key, self.start_ts, true, overlapped, other)?;
            }
        }
        Ok(Secondary::RolledBack)
    }
}
