//! Reading multi-version data: finds the version of a key that is visible at a timestamp.
//!
//! **Terms.** A *record* is an entry of the column family Write. A *version* is a record that
//! changes the value: a put or a delete. Lock and rollback records are not versions and are
//! skipped. A [`ReadView`] is the timestamp of a read and the locks that it may bypass.

mod reader;
mod scanner;
mod value_cursor;
mod walk;
mod write_cursor;

use std::collections::BTreeSet;

use crate::key::Key;
use crate::record::{Lock, Write, WriteKind};
use crate::time_stamp::TimeStamp;

pub use self::reader::{MvccReader, Overlapped, TxnRecord};
pub(crate) use self::scanner::{LockScanner, Row, ValueScanner};
pub use self::walk::TOMBSTONES_MAX;
pub(crate) use self::write_cursor::skip_records;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadView {
    /// Versions committed at or before this timestamp are visible. [`TimeStamp::MAX`]: the newest
    /// committed version.
    pub ts: TimeStamp,
    /// Transactions whose locks do not block the read: they are rolled back or will commit above
    /// it.
    pub bypass_locks: BTreeSet<TimeStamp>,
    /// Transactions that the reader knows to be committed at or before `ts`: it reads the changes
    /// in their locks.
    pub committed_locks: BTreeSet<TimeStamp>,
    /// The isolation level "read committed": no lock blocks the read.
    pub ignores_locks: bool,
}

impl ReadView {
    /// Returns a view at `ts` that bypasses no lock.
    pub const fn at(ts: TimeStamp) -> Self {
        Self {
            ts,
            bypass_locks: BTreeSet::new(),
            committed_locks: BTreeSet::new(),
            ignores_locks: false,
        }
    }

    /// Whether the read must wait for `lock`: its transaction may still commit at or before `ts`.
    pub fn is_blocked_by(&self, key: &Key, lock: &Lock) -> bool {
        if self.ignores_locks
            || !lock.blocks_read_at(self.ts)
            || self.bypass_locks.contains(&lock.start_ts)
        {
            return false;
        }
        // A read of the newest version may bypass an uncommitted primary: a two-phase commit will
        // take a later timestamp. An async commit may already be committed through its other keys.
        let may_bypass = self.ts.is_max() && !lock.use_async_commit && key.is_of(&lock.primary);
        !may_bypass
    }

    /// The commit record that a blocking lock will become, if the reader knows of that commit.
    pub fn committed_write(&self, lock: &Lock) -> Option<Write> {
        let kind = WriteKind::of_lock(lock.kind)?;
        let is_committed = self.committed_locks.contains(&lock.start_ts);
        is_committed.then(|| Write::new(kind, lock.start_ts, lock.short_value.clone()))
    }
}
