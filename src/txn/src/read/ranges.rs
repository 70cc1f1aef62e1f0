//! Scan and ScanLock. The part of a range that is outside of the region is ignored.
//!
//! A scan reads nothing beyond its last row: it first finds a *batch* of values, and then the locks
//! in the part of the range that these cover.

use bytes::Bytes;
use engine::{Cf, KeyRange};

use super::{LOCK_BATCH_KEYS, ROWS_BYTES_MAX, ROWS_MAX, Rows, check_safe_point};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::{LockScanner, MvccReader, ReadView, Row, ValueScanner};
use crate::record::Lock;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{Pair, Reply};
use crate::time_stamp::TimeStamp;

/// A key with a blocking lock is returned as an error row and counts towards the limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The range of encoded keys.
    pub range: KeyRange,
    /// Maximum number of rows.
    pub limit: usize,
    /// Return empty values.
    pub key_only: bool,
    /// Highest key first.
    pub reverse: bool,
    /// Return the commit timestamp of each value.
    pub need_commit_ts: bool,
    pub view: ReadView,
}

impl Scan {
    pub(super) fn prepare(&self, concurrency: &dyn Concurrency) -> Result<(), Reply> {
        let mut wanted = |key: &Key, lock: &Lock| self.view.is_blocked_by(key, lock);
        match first_memory_lock(concurrency, &self.range, &mut wanted) {
            None => Ok(()),
            Some(error) => Err(Reply::Scan(Err(error))),
        }
    }

    pub(super) fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        if let Err(error) = check_safe_point(self.view.ts, snapshot) {
            return Ok(Reply::Scan(Err(error)));
        }
        let mut rows = Rows::default();
        if self.is_complete(&rows) {
            return Ok(Reply::Scan(Ok(rows.pairs)));
        }
        let mut scanner =
            ValueScanner::new(snapshot, &self.range, self.view.ts, self.key_only, self.reverse)?;
        let mut rest = Some(self.range.clone());
        while !self.is_complete(&rows)
            && let Some(mut range) = rest.take()
        {
            let (values, has_more) = self.next_batch(&mut scanner, &rows)?;
            if let Some(last) = values.last().filter(|_| has_more) {
                rest = Some(self.split_after(&mut range, last.key()));
            }
            let locks = LockScanner::new(snapshot, &range, &self.view, self.reverse);
            self.merge(snapshot, values, locks, &mut rows)?;
        }
        Ok(Reply::Scan(Ok(rows.pairs)))
    }

    fn is_complete(&self, rows: &Rows) -> bool {
        rows.pairs.len() >= self.limit || rows.is_full()
    }

    /// The next values, and whether more may follow them. They end where they would complete `rows`
    /// if no key is locked.
    fn next_batch(
        &self,
        scanner: &mut ValueScanner<'_>,
        rows: &Rows,
    ) -> Result<(Vec<Row>, bool), Error> {
        let wanted = self.limit.min(ROWS_MAX) - rows.pairs.len();
        let batch_rows = wanted.min(LOCK_BATCH_KEYS);
        let mut bytes = rows.bytes;
        let mut values = Vec::new();
        while values.len() < batch_rows && bytes <= ROWS_BYTES_MAX {
            let Some(row) = scanner.next_row(values.len() + 1 == wanted)? else {
                return Ok((values, false));
            };
            if let Row::Value(key, value) = &row {
                bytes += key.encoded().len() + value.bytes.len();
            }
            values.push(row);
        }
        Ok((values, true))
    }

    /// Ends `range` after `key`, in the direction of the scan, and returns the rest.
    fn split_after(&self, range: &mut KeyRange, key: &Key) -> KeyRange {
        if self.reverse {
            let lower = std::mem::replace(&mut range.lower, key.encoded().clone());
            KeyRange::new(lower, key.encoded().clone())
        } else {
            let lower = key.successor();
            KeyRange { upper: range.upper.replace(lower.clone()), lower }
        }
    }

    /// Adds values and locks to `rows` in the order of the scan. A lock replaces the value of its
    /// key.
    fn merge(
        &self,
        snapshot: &RegionSnapshot,
        values: Vec<Row>,
        mut locks: LockScanner<'_>,
        rows: &mut Rows,
    ) -> Result<(), Error> {
        let precedes = |a: &Row, b: &Row| match self.reverse {
            true => a.key() > b.key(),
            false => a.key() < b.key(),
        };
        rows.pairs.reserve(values.len());
        let mut values = values.into_iter().peekable();
        let mut lock = None;
        let mut needs_lock = true;
        while !self.is_complete(rows) {
            if std::mem::take(&mut needs_lock) {
                lock = locks.next_row()?;
            }
            let is_next = |value: &Row| lock.as_ref().is_none_or(|lock| precedes(value, lock));
            if let Some(value) = values.next_if(is_next) {
                rows.push(self.pair(value));
                continue;
            }
            let Some(lock) = lock.take() else { break };
            values.next_if(|value| value.key() == lock.key());
            if let Some(row) = self.read_if_committed(snapshot, lock)? {
                rows.push(self.pair(row));
            }
            needs_lock = true;
        }
        Ok(())
    }

    /// Replaces the lock of a committed transaction by its value; `None` if it deletes the key.
    fn read_if_committed(&self, snapshot: &RegionSnapshot, row: Row) -> Result<Option<Row>, Error> {
        let Row::Locked(key, lock) = &row else { return Ok(Some(row)) };
        // A lock does not tell its commit timestamp.
        let write = self.view.committed_write(lock).filter(|_| !self.need_commit_ts);
        let Some(write) = write else { return Ok(Some(row)) };
        Ok(match MvccReader::new(snapshot).value_of(key, &write) {
            Ok(Some(_)) if self.key_only => Some(Row::Value(key.clone(), Bytes::new().into())),
            Ok(value) => value.map(|value| Row::Value(key.clone(), value.into())),
            Err(error) => Some(Row::Corrupt(key.clone(), error.into_key_error(key)?)),
        })
    }

    fn pair(&self, row: Row) -> Pair {
        match row {
            Row::Corrupt(key, error) => (key.to_user(), Err(error)),
            Row::Value(key, value) if self.need_commit_ts => (key.to_user(), Ok(value)),
            Row::Value(key, value) => (key.to_user(), Ok(value.bytes.into())),
            Row::Locked(key, lock) => {
                let key = key.to_user();
                (key.clone(), Err(KeyError::Locked { key, lock: Box::new(lock) }))
            }
        }
    }
}

/// Returns the locks of transactions that started at or before `max_ts`. A lock that cannot be read
/// is left out: only its own key is unusable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanLock {
    /// The range of encoded keys.
    pub range: KeyRange,
    pub max_ts: TimeStamp,
    /// Maximum number of locks.
    pub limit: usize,
}

impl ScanLock {
    pub(super) fn prepare(&self, concurrency: &dyn Concurrency) -> Result<(), Reply> {
        let mut wanted = |_: &Key, lock: &Lock| lock.start_ts <= self.max_ts;
        match first_memory_lock(concurrency, &self.range, &mut wanted) {
            None => Ok(()),
            Some(error) => Err(Reply::ScanLock(Err(error))),
        }
    }

    pub(super) fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        let mut cursor = snapshot.iter_within(Cf::Lock, &self.range);
        let mut locks = Vec::new();
        let mut reply_bytes = 0;
        let mut valid = cursor.seek_to_first()?;
        while valid && locks.len() < self.limit {
            if let Ok(lock) = Lock::decode(cursor.value())
                && lock.start_ts <= self.max_ts
            {
                let key = Key::from_encoded(Bytes::copy_from_slice(cursor.key()))?;
                snapshot.grow_reply(&mut reply_bytes, lock.reply_bytes(&key))?;
                locks.push((key, lock));
            }
            valid = locks.len() < self.limit && cursor.next()?;
        }
        Ok(Reply::ScanLock(Ok(locks)))
    }
}

fn first_memory_lock(
    concurrency: &dyn Concurrency,
    range: &KeyRange,
    wanted: &mut dyn FnMut(&Key, &Lock) -> bool,
) -> Option<KeyError> {
    let end = range.upper.as_deref().unwrap_or_default();
    if range.is_empty() {
        return None;
    }
    let (key, lock) = concurrency.first_memory_lock(&range.lower, end, wanted)?;
    Some(KeyError::Locked { key: key.to_user(), lock: Box::new(lock) })
}
