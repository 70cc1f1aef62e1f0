//! Get and BatchGet.

use super::{Rows, check_safe_point, memory_lock};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{MvccReader, ReadView};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{Reply, Value};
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
