//! Validates the reads of a one-phase commit, so that it is serializable with one log entry.
//!
//! The keys that were read are not latched, or all readers of a key would queue. So the validation
//! is a read at the commit timestamp, and the command runs twice:
//!
//! 1. It inserts its memory locks and chooses the commit timestamp. It raises `max_ts` to just
//!    below that, so later commits of this store are not below it. Then it looks for the memory
//!    locks of others in what was read.
//! 2. On a **new** snapshot it looks for their locks, and for versions that were not read.
//!
//! The first snapshot would not do. If T1 reads `a` and writes `b`, and T2 does the reverse, T2
//! could begin and end between that snapshot and T1's memory locks.
//!
//! A version is a conflict. At a lock, or if there is too much to check, the keys are only locked,
//! and the client validates as in any two-phase commit.
//!
//! The keys that the commit changes are left out, because their guards say what they require. So a
//! deletion of a range does not fail for a new version of a key that it deletes anyway.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use engine::{Cf, KeyRange};

use super::guard::too_old;
use super::{MutationOp, NewLock, Prewrite, ReadKeys};
use crate::command::outcome::{Outcome, Repeat};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{LockScanner, MvccReader, ReadView, skip_records};
use crate::record::Lock;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;
use crate::time_stamp::TimeStamp;

/// The keys in ranges that one commit may check while it holds its latches.
const KEYS_MAX: usize = if cfg!(test) { 8 } else { proto::limits::VALIDATED_KEYS_MAX };

/// Why reads do not allow a commit in one phase.
enum Obstacle {
    Failed(KeyError),
    NeedsTwoPhases,
}

type Checked = Result<Result<(), Obstacle>, Error>;

impl Prewrite {
    pub(super) fn commit_with_reads(
        &self,
        snapshot: &RegionSnapshot,
        locks: Vec<NewLock<'_>>,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        let Some(commit_ts) = self.checks.validating_at else {
            return Ok(self.choose_commit_ts(snapshot, locks, concurrency));
        };
        let memory_locks = locks.iter().map(|new| new.key.clone()).collect();
        let mut outcome = match self.validate(snapshot, commit_ts)? {
            Ok(()) => self.write_commit(&mut MvccReader::new(snapshot), &locks, commit_ts)?,
            Err(Obstacle::Failed(error)) => Reply::Prewrite(Err(vec![error])).into(),
            Err(Obstacle::NeedsTwoPhases) => self.lock_keys(locks, None, concurrency),
        };
        // The memory locks stay until the command ends, because this run may be repeated.
        if let Outcome::Done(done) = &mut outcome {
            done.memory_locks = memory_locks;
        }
        Ok(outcome)
    }

    /// Readers push a lock that has a lower bound, and each push makes its client validate again.
    /// So the bound of a prewrite with reads holds only for a commit in one phase.
    pub(super) fn min_commit_ts_of_locks(&self) -> TimeStamp {
        if self.checks.reads.is_empty() { self.min_commit_ts } else { TimeStamp::ZERO }
    }

    /// The first run.
    fn choose_commit_ts(
        &self,
        snapshot: &RegionSnapshot,
        mut locks: Vec<NewLock<'_>>,
        concurrency: &dyn Concurrency,
    ) -> Outcome {
        let reads = &self.checks.reads;
        if reads.iter().all(|read| read.keys.are_within(snapshot.range()))
            && let Some(commit_ts) =
                self.min_commit_ts_for(&mut locks, TimeStamp::ZERO, concurrency)
        {
            // The scheduler may not have given out the commit timestamp yet. A later commit above
            // it could be missing from a snapshot that begins after that commit.
            concurrency.update_max_ts(commit_ts.prev());
            if !reads.iter().any(|read| self.has_memory_lock(&read.keys, commit_ts, concurrency)) {
                return Outcome::Repeat(Repeat::Validating { commit_ts });
            }
            for new in &mut locks {
                new.lock.use_async_commit = false;
                new.lock.min_commit_ts = self.min_commit_ts_of_locks();
                concurrency.remove_memory_lock(new.key);
            }
        }
        self.lock_keys(locks, None, concurrency)
    }

    fn has_memory_lock(
        &self,
        keys: &ReadKeys,
        commit_ts: TimeStamp,
        concurrency: &dyn Concurrency,
    ) -> bool {
        let blocks = |lock: &Lock| lock.start_ts != self.start_ts && lock.blocks_read_at(commit_ts);
        match keys {
            ReadKeys::One(key) => concurrency.memory_lock(key).as_ref().is_some_and(blocks),
            ReadKeys::Range(KeyRange { lower, upper }) => {
                let end = upper.as_deref().unwrap_or_default();
                concurrency.first_memory_lock(lower, end, &mut |_, lock| blocks(lock)).is_some()
            }
        }
    }

    fn changed_keys(&self) -> BTreeSet<&Key> {
        let changes = self.last_of_each_key().filter(|mutation| mutation.op != MutationOp::Lock);
        changes.map(|mutation| &mutation.key).collect()
    }

    /// The second run.
    fn validate(&self, snapshot: &RegionSnapshot, commit_ts: TimeStamp) -> Checked {
        let mut reader = MvccReader::for_keys(snapshot, self.checks.reads.len());
        let mut keys_left = KEYS_MAX;
        let view = ReadView::at(commit_ts);
        let changed = LazyCell::new(|| self.changed_keys());
        for read in &self.checks.reads {
            if read.after < snapshot.safe_point() {
                return Ok(Err(Obstacle::Failed(too_old(read.after, &reader))));
            }
            let (keys, is_locked) = match &read.keys {
                ReadKeys::One(key) => {
                    let is_locked = reader.lock(key)?.is_some_and(|l| view.is_blocked_by(key, &l));
                    (Some(vec![key.clone()]), is_locked)
                }
                ReadKeys::Range(range) => {
                    let lock = LockScanner::new(snapshot, range, &view, false).next_row()?;
                    let mut keys = keys_written(snapshot, range, read.after, &mut keys_left)?;
                    keys.iter_mut().for_each(|keys| keys.retain(|key| !changed.contains(key)));
                    (keys, lock.is_some())
                }
            };
            for key in keys.iter().flatten() {
                let newest = reader.version_at(key, TimeStamp::MAX)?;
                if let Err(error) = self.check_unchanged(&reader, key, newest.as_ref(), read.after)
                {
                    return Ok(Err(Obstacle::Failed(error)));
                }
            }
            if is_locked || keys.is_none() {
                return Ok(Err(Obstacle::NeedsTwoPhases));
            }
        }
        Ok(Ok(()))
    }
}

impl ReadKeys {
    fn are_within(&self, region: &KeyRange) -> bool {
        match self {
            ReadKeys::One(key) => region.contains(key.encoded()),
            ReadKeys::Range(KeyRange { lower, upper }) => {
                let ends_within = |end| upper.as_ref().is_some_and(|upper| upper <= end);
                *lower >= region.lower && region.upper.as_ref().is_none_or(ends_within)
            }
        }
    }
}

/// The keys of a range that have a record above `after`. `None` if it has more than `keys_left`.
fn keys_written(
    snapshot: &RegionSnapshot,
    range: &KeyRange,
    after: TimeStamp,
    keys_left: &mut usize,
) -> Result<Option<Vec<Key>>, Error> {
    let mut written = Vec::new();
    let mut records = snapshot.iter_within(Cf::Write, range);
    records.seek_to_first()?;
    while records.valid() {
        let Some(left) = keys_left.checked_sub(1) else { return Ok(None) };
        *keys_left = left;
        let (key, newest) = Key::split(records.key())?;
        skip_records(&mut *records, &key)?;
        if newest > after {
            written.push(key);
        }
    }
    Ok(Some(written))
}
