//! Scans of the values and of the locks in a range, in either direction.
//!
//! **Forward**, the records of a key that are newer than the read come first. The scanner steps
//! over up to [`STEPS_MAX`] of them and then seeks; likewise from the visible version to the next
//! key. So a key with many versions costs two seeks.
//!
//! **In reverse**, the oldest record comes first. Each put or delete that is not newer than the
//! read replaces the one found before; the last one is the visible version. After [`STEPS_MAX`]
//! records the scanner seeks instead: once to the visible version, once to the previous key.
//!
//! **Long values** are read in the same direction, by a second iterator ([`super::value_cursor`]).
//!
//! Any number of tombstones may follow the last row. So a scanner leaves a row only when the next
//! one is asked for, and in reverse it finds the version of the last row by a seek.

use bytes::Bytes;
use engine::{Cf, Iter, KeyRange};

use super::ReadView;
use super::reader::{MvccReader, skip_target};
use super::walk::{Direction, STEPS_MAX};
use super::write_cursor::{current_ts, skip_records};
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::record::{Lock, Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Value;
use crate::time_stamp::TimeStamp;

/// A row that a scan returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Row {
    /// The value is empty in a key-only scan.
    Value(Key, Value),
    /// The key has a lock that blocks the read.
    Locked(Key, Lock),
    /// The stored data of the key cannot be read.
    Corrupt(Key, KeyError),
}

impl Row {
    pub(crate) fn key(&self) -> &Key {
        let (Row::Value(key, _) | Row::Locked(key, _) | Row::Corrupt(key, _)) = self;
        key
    }
}

/// Finds the visible value of every key of a range, without regard to locks.
pub(crate) struct ValueScanner<'a> {
    ts: TimeStamp,
    key_only: bool,
    reverse: bool,
    /// Reads long values, and the versions that a reverse scan seeks.
    reader: MvccReader<'a>,
    writes: Box<dyn Iter + 'a>,
    /// The key at whose records `writes` was left.
    current: Option<Key>,
}

impl<'a> ValueScanner<'a> {
    /// Scans the intersection of the region and `range`, which is in encoded keys.
    pub(crate) fn new(
        snapshot: &'a RegionSnapshot,
        range: &KeyRange,
        ts: TimeStamp,
        key_only: bool,
        reverse: bool,
    ) -> Result<Self, Error> {
        let mut writes = snapshot.iter_within(Cf::Write, range);
        if reverse {
            writes.seek_to_last()?
        } else {
            writes.seek_to_first()?
        };
        let direction = if reverse { Direction::Backward } else { Direction::Forward };
        let reader = MvccReader::for_scan(snapshot, direction);
        Ok(Self { ts, key_only, reverse, reader, writes, current: None })
    }

    /// `is_last` says that no further row will be asked for.
    pub(crate) fn next_row(&mut self, is_last: bool) -> Result<Option<Row>, Error> {
        while let Some(key) = self.next_key()? {
            let row = match self.take_value(&key, is_last) {
                Ok(value) => value.map(|value| Row::Value(key.clone(), value)),
                Err(error) => Some(Row::Corrupt(key.clone(), error.into_key_error(&key)?)),
            };
            self.current = Some(key);
            if row.is_some() {
                return Ok(row);
            }
        }
        Ok(None)
    }

    /// Moves to the records of the next key.
    fn next_key(&mut self) -> Result<Option<Key>, Error> {
        if let Some(key) = self.current.take() {
            self.skip_key(&key)?;
        }
        if !self.writes.valid() {
            return Ok(None);
        }
        let (key, _) = Key::split(self.writes.key())?;
        Ok(Some(key))
    }

    /// Returns the visible value of the key.
    fn take_value(&mut self, key: &Key, is_last: bool) -> Result<Option<Value>, Error> {
        let found = match self.reverse {
            true => self.step_backward(key, is_last)?,
            false => self.step_forward(key)?,
        };
        let Some((commit_ts, write)) = found else { return Ok(None) };
        let bytes = match self.key_only {
            true => (write.kind == WriteKind::Put).then(Bytes::new),
            false => self.reader.value_of(key, &write)?,
        };
        Ok(bytes.map(|bytes| Value { bytes, commit_ts }))
    }

    /// Finds the visible version, from the newest record of the key on.
    fn step_forward(&mut self, key: &Key) -> Result<Option<(TimeStamp, Write)>, Error> {
        let ts = self.ts;
        for _ in 0..STEPS_MAX {
            match self.current_ts(key) {
                Some(newer) if newer > ts => self.writes.next()?,
                _ => break,
            };
        }
        if self.current_ts(key).is_some_and(|newer| newer > ts) {
            self.writes.seek(&key.at(ts))?;
        }
        let mut found = None;
        let mut steps = 0;
        while let Some(current) = self.current_ts(key) {
            let write = Write::decode(self.writes.value())?;
            if write.kind.is_version() {
                found = Some((current, write));
                break;
            }
            match skip_target(&write, &mut steps) {
                Some(last_change) => self.writes.seek(&key.at(last_change))?,
                None => self.writes.next()?,
            };
        }
        Ok(found)
    }

    /// Finds the visible version, from the oldest record of the key on.
    fn step_backward(
        &mut self,
        key: &Key,
        is_last: bool,
    ) -> Result<Option<(TimeStamp, Write)>, Error> {
        let ts = self.ts;
        let mut found = None;
        for _ in 0..if is_last { 0 } else { STEPS_MAX } {
            match self.current_ts(key) {
                Some(current) if current <= ts => {
                    let write = Write::decode(self.writes.value())?;
                    if write.kind.is_version() {
                        found = Some((current, write));
                    }
                    self.writes.prev()?;
                }
                _ => break,
            }
        }
        if self.current_ts(key).is_some_and(|current| current <= ts) {
            found = self.reader.version_at(key, ts)?;
        }
        Ok(found)
    }

    /// The timestamp of the current write record, if it belongs to `key`.
    fn current_ts(&self, key: &Key) -> Option<TimeStamp> {
        current_ts(&*self.writes, key)
    }

    /// Moves the write iterator past all records of the key.
    fn skip_key(&mut self, key: &Key) -> Result<(), Error> {
        if !self.reverse {
            skip_records(&mut *self.writes, key)?;
            return Ok(());
        }
        for _ in 0..STEPS_MAX {
            if self.current_ts(key).is_none() {
                return Ok(());
            }
            self.writes.prev()?;
        }
        if self.current_ts(key).is_some() {
            // All write records have a timestamp suffix, so this lands before the newest one.
            self.writes.seek_for_prev(key.encoded())?;
        }
        Ok(())
    }
}

/// Finds the locks that block a read. Every released lock is a tombstone, and the column family
/// Lock holds little else. So the range should end at the last row that the caller needs.
pub(crate) struct LockScanner<'a> {
    view: &'a ReadView,
    locks: Box<dyn Iter + 'a>,
    reverse: bool,
    has_started: bool,
}

impl<'a> LockScanner<'a> {
    /// Scans the intersection of the region and `range`, which is in encoded keys.
    pub(crate) fn new(
        snapshot: &'a RegionSnapshot,
        range: &KeyRange,
        view: &'a ReadView,
        reverse: bool,
    ) -> Self {
        Self { view, locks: snapshot.iter_within(Cf::Lock, range), reverse, has_started: false }
    }

    /// The next lock that blocks the read or cannot be decoded.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>, Error> {
        while self.advance()? {
            let key = Key::from_encoded(Bytes::copy_from_slice(self.locks.key()))?;
            match Lock::decode(self.locks.value()) {
                Ok(lock) if !self.view.is_blocked_by(&key, &lock) => {}
                Ok(lock) => return Ok(Some(Row::Locked(key, lock))),
                Err(error) => {
                    let error = error.into_key_error(&key)?;
                    return Ok(Some(Row::Corrupt(key, error)));
                }
            }
        }
        Ok(None)
    }

    fn advance(&mut self) -> engine::Result<bool> {
        match (std::mem::replace(&mut self.has_started, true), self.reverse) {
            (false, false) => self.locks.seek_to_first(),
            (false, true) => self.locks.seek_to_last(),
            (true, _) if !self.locks.valid() => Ok(false),
            (true, false) => self.locks.next(),
            (true, true) => self.locks.prev(),
        }
    }
}
