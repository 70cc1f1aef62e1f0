//! Reads of single keys: Get, BatchGet and MvccGetByKey.

use bytes::Bytes;

use super::{Rows, check_safe_point, memory_lock};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{MvccReader, ReadView};
use crate::record::{LockKind, Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{History, Reply, Value};
use crate::time_stamp::TimeStamp;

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
        Ok(Reply::Get(get(&mut reader, &self.key, &self.view, self.need_commit_ts)?))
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
        let mut reader = MvccReader::for_keys(snapshot, self.keys.len());
        let mut rows = Rows::default();
        for key in &self.keys {
            if rows.is_full() {
                break;
            }
            match get(&mut reader, key, &self.view, self.need_commit_ts)? {
                Ok(None) => {}
                Ok(Some(value)) => rows.push((key.to_user(), Ok(value))),
                Err(error) => rows.push((key.to_user(), Err(error))),
            }
        }
        Ok(Reply::BatchGet(Ok(rows.pairs)))
    }
}

/// The value of a key, or why it cannot be read.
fn get(
    reader: &mut MvccReader<'_>,
    key: &Key,
    view: &ReadView,
    need_commit_ts: bool,
) -> Result<Result<Option<Value>, KeyError>, Error> {
    get_readable(reader, key, view, need_commit_ts)
        .or_else(|error| error.into_key_error(key).map(Err))
}

fn get_readable(
    reader: &mut MvccReader<'_>,
    key: &Key,
    view: &ReadView,
    need_commit_ts: bool,
) -> Result<Result<Option<Value>, KeyError>, Error> {
    let lock = reader.lock(key)?.filter(|lock| view.is_blocked_by(key, lock));
    if let Some(lock) = lock {
        // A lock does not tell its commit timestamp.
        if let Some(write) = view.committed_write(&lock).filter(|_| !need_commit_ts) {
            return Ok(Ok(reader.value_of(key, &write)?.map(Value::from)));
        }
        return Ok(Err(KeyError::Locked { key: key.to_user(), lock: Box::new(lock) }));
    }
    let Some((commit_ts, write)) = reader.version_at(key, view.ts)? else { return Ok(Ok(None)) };
    let commit_ts = if need_commit_ts { commit_ts } else { TimeStamp::ZERO };
    Ok(Ok(reader.value_of(key, &write)?.map(|bytes| Value { bytes, commit_ts })))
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
            self.take_lock(&reader, &mut history)?;
            TimeStamp::MAX
        } else {
            self.below.prev()
        };
        let mut found = reader.seek_write(&self.key, newest)?;
        while let Some((ts, write)) = found {
            let long = match write.short_value {
                None => self.long_value(&reader, &write)?,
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
    fn long_value(&self, reader: &MvccReader<'_>, write: &Write) -> Result<Option<Bytes>, Error> {
        let value = reader.value_of(&self.key, write);
        value.or_else(|error| error.into_key_error(&self.key).map(|_| None))
    }

    fn take_lock(&self, reader: &MvccReader<'_>, history: &mut History) -> Result<(), Error> {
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
