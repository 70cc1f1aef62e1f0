//! Reads of single keys: Get, BatchGet and MvccGetByKey.

use bytes::Bytes;
use engine::KeyRange;

use super::{LOCK_BATCH_KEYS, Rows, check_safe_point, memory_lock};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{MvccReader, ReadView};
use crate::record::{LockKind, Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{History, Reply, Value};
use crate::time_stamp::TimeStamp;

/// A search of a range for locks costs about as much as the look-ups of this many locks.
const LOCK_SEARCH_KEYS_MIN: usize = 8;

/// A search for locks passes this many deleted entries for each key. A released lock leaves two.
const LOCK_TOMBSTONES_PER_KEY: u64 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    pub key: Key,
    pub view: ReadView,
    /// Return the commit timestamp of the value.
    pub need_commit_ts: bool,
}

impl Get {
    pub(super) fn prepare(&self, concurrency: &dyn Concurrency) -> Result<(), Reply> {
        match memory_lock(concurrency, &self.key, &self.view) {
            None => Ok(()),
            Some(error) => Err(Reply::Get(Err(error))),
        }
    }

    pub(super) fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        if let Err(error) = check_safe_point(self.view.ts, snapshot) {
            return Ok(Reply::Get(Err(error)));
        }
        let mut reader = MvccReader::new(snapshot);
        let Get { key, view, need_commit_ts } = self;
        let lookup = Lookup { view, need_commit_ts: *need_commit_ts, may_be_locked: true };
        Ok(Reply::Get(lookup.get(&mut reader, key)?))
    }
}

/// Returns the keys that have a value or a blocking lock, in request order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchGet {
    pub keys: Vec<Key>,
    pub view: ReadView,
    /// Return the commit timestamp of each value.
    pub need_commit_ts: bool,
}

impl BatchGet {
    pub(super) fn prepare(&self, concurrency: &dyn Concurrency) -> Result<(), Reply> {
        match self.keys.iter().find_map(|key| memory_lock(concurrency, key, &self.view)) {
            None => Ok(()),
            Some(error) => Err(Reply::BatchGet(Err(error))),
        }
    }

    pub(super) fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        if let Err(error) = check_safe_point(self.view.ts, snapshot) {
            return Ok(Reply::BatchGet(Err(error)));
        }
        let snapshot = &snapshot.within(&range_of(&self.keys));
        let mut reader = MvccReader::for_values(snapshot, self.keys.len());
        let mut rows = Rows::default();
        let need_commit_ts = self.need_commit_ts;
        'batches: for keys in self.keys.chunks(LOCK_BATCH_KEYS) {
            let may_be_locked = may_be_locked(snapshot, keys)?;
            let lookup = Lookup { view: &self.view, need_commit_ts, may_be_locked };
            for key in keys {
                if let Some(value) = lookup.get(&mut reader, key)?.transpose() {
                    rows.push((key.to_user(), value));
                }
                if rows.is_full() {
                    break 'batches;
                }
            }
        }
        Ok(Reply::BatchGet(Ok(rows.pairs)))
    }
}

/// Returns false if one short search shows that the range of these keys has no lock.
fn may_be_locked(snapshot: &RegionSnapshot, keys: &[Key]) -> Result<bool, Error> {
    let tombstones_max = LOCK_TOMBSTONES_PER_KEY * keys.len() as u64;
    Ok(keys.len() < LOCK_SEARCH_KEYS_MIN
        || snapshot.may_have_locks(&range_of(keys), tombstones_max)?)
}

/// The shortest range with all data of these keys.
fn range_of(keys: &[Key]) -> KeyRange {
    let lower = keys.iter().min().map(|first| first.encoded().clone());
    let upper = keys.iter().max().map(Key::successor);
    KeyRange::new(lower.unwrap_or_default(), upper.unwrap_or_default())
}

/// How single keys are read.
struct Lookup<'a> {
    view: &'a ReadView,
    need_commit_ts: bool,
    /// False if the keys are known to have no locks.
    may_be_locked: bool,
}

impl Lookup<'_> {
    /// The value of a key, or why it cannot be read.
    fn get(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
    ) -> Result<Result<Option<Value>, KeyError>, Error> {
        self.get_readable(reader, key).or_else(|error| error.into_key_error(key).map(Err))
    }

    fn get_readable(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
    ) -> Result<Result<Option<Value>, KeyError>, Error> {
        let Lookup { view, need_commit_ts, may_be_locked } = *self;
        let lock = if may_be_locked { reader.lock(key)? } else { None };
        if let Some(lock) = lock.filter(|lock| view.is_blocked_by(key, lock)) {
            // A lock does not tell its commit timestamp.
            if let Some(write) = view.committed_write(&lock).filter(|_| !need_commit_ts) {
                return Ok(Ok(reader.value_of(key, &write)?.map(Value::from)));
            }
            return Ok(Err(KeyError::Locked { key: key.to_user(), lock: Box::new(lock) }));
        }
        let Some((commit_ts, write)) = reader.version_at(key, view.ts)? else {
            return Ok(Ok(None));
        };
        let commit_ts = if need_commit_ts { commit_ts } else { TimeStamp::ZERO };
        Ok(Ok(reader.value_of(key, &write)?.map(|bytes| Value { bytes, commit_ts })))
    }
}

/// Returns all records of one key, for debugging. It does not wait for locks and does not raise
/// `max_ts`. If a key has more records than one reply carries, the client continues below the last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MvccGet {
    pub key: Key,
    /// Return only records below this timestamp, and not the lock. Zero: everything.
    pub below: TimeStamp,
}

impl MvccGet {
    pub(super) fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        let mut reader = MvccReader::new(snapshot);
        let mut history = History::default();
        let newest = if self.below.is_zero() {
            self.take_lock(&mut reader, &mut history)?;
            TimeStamp::MAX
        } else {
            self.below.prev()
        };
        let mut found = reader.seek_write(&self.key, newest)?;
        while let Some((ts, write)) = found {
            let long = match write.short_value {
                None => self.long_value(&mut reader, &write)?,
                Some(_) => None,
            };
            if !history.has_room(write.short_value.as_ref(), long.as_ref()) {
                break;
            }
            history.values.extend(long.map(|value| (write.start_ts, value)));
            history.records.push((ts, write));
            found = reader.next_write(&self.key)?;
        }
        Ok(Reply::Mvcc(Box::new(history)))
    }

    /// A missing value is left out: this read is for finding out what is wrong with a key.
    fn long_value(
        &self,
        reader: &mut MvccReader<'_>,
        write: &Write,
    ) -> Result<Option<Bytes>, Error> {
        let value = reader.value_of(&self.key, write);
        value.or_else(|error| error.into_key_error(&self.key).map(|_| None))
    }

    fn take_lock(&self, reader: &mut MvccReader<'_>, history: &mut History) -> Result<(), Error> {
        let Some(lock) = reader.lock(&self.key)? else { return Ok(()) };
        if lock.kind == LockKind::Put && lock.short_value.is_none() {
            let to_be = Write::new(WriteKind::Put, lock.start_ts, None);
            let long = self.long_value(reader, &to_be)?;
            history.has_room(None, long.as_ref());
            history.values.extend(long.map(|value| (lock.start_ts, value)));
        }
        history.lock = Some(lock);
        Ok(())
    }
}
