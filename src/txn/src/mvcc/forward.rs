//! Forward scan: the visible value of every key of a range, lowest key first.
//!
//! The records of a key that are newer than the read come first. The scanner steps over up to
//! [`STEPS_MAX`] of them and then seeks; likewise from the visible version to the next key. So a
//! key with many versions costs two seeks. It leaves a row only when the next one is asked for,
//! because any number of tombstones may follow. Locks are read by [`super::LockScanner`].

use bytes::Bytes;
use engine::{Cf, Iter, KeyRange};

use super::reader::MvccReader;
use super::row::{Row, STEPS_MAX, skip_target};
use crate::error::Error;
use crate::key::Key;
use crate::record::{Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

pub struct ForwardScanner<'a> {
    ts: TimeStamp,
    values: MvccReader<'a>,
    writes: Box<dyn Iter + 'a>,
    /// The key at whose records `writes` was left.
    current: Option<Key>,
    key_only: bool,
}

impl<'a> ForwardScanner<'a> {
    /// Scans the intersection of the region and `range`, which is in encoded keys.
    pub fn new(
        snapshot: &'a RegionSnapshot,
        range: &KeyRange,
        ts: TimeStamp,
        key_only: bool,
    ) -> Result<Self, Error> {
        let mut writes = snapshot.iter_within(Cf::Write, range);
        writes.seek_to_first()?;
        Ok(Self { ts, values: MvccReader::new(snapshot), writes, current: None, key_only })
    }

    pub fn next_row(&mut self) -> Result<Option<Row>, Error> {
        while let Some(key) = self.next_key()? {
            match self.take_value(&key) {
                Ok(None) => {}
                Ok(Some(value)) => return Ok(Some(Row::Value(key, value))),
                Err(error) => {
                    let error = error.into_key_error(&key)?;
                    return Ok(Some(Row::Corrupt(key, error)));
                }
            }
        }
        Ok(None)
    }

    /// Moves to the records of the next key.
    fn next_key(&mut self) -> Result<Option<Key>, Error> {
        if let Some(key) = self.current.take() {
            self.skip_key(&key)?;
        }
        if self.writes.valid() {
            self.current = Some(Key::split(self.writes.key())?.0);
        }
        Ok(self.current.clone())
    }

    /// The visible value of the key.
    fn take_value(&mut self, key: &Key) -> Result<Option<Bytes>, Error> {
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
        let (mut found, mut steps) = (None, 0);
        while self.current_ts(key).is_some() {
            let write = Write::decode(self.writes.value())?;
            if write.kind.is_version() {
                found = Some(write);
                break;
            }
            match skip_target(&write, &mut steps) {
                Some(last_change) => self.writes.seek(&key.at(last_change))?,
                None => self.writes.next()?,
            };
        }
        match found {
            Some(write) if self.key_only => Ok((write.kind == WriteKind::Put).then(Bytes::new)),
            Some(write) => self.values.value_of(key, &write),
            None => Ok(None),
        }
    }

    /// The timestamp of the current write record, if it belongs to `key`.
    fn current_ts(&self, key: &Key) -> Option<TimeStamp> {
        if self.writes.valid() { key.version_of(self.writes.key()) } else { None }
    }

    /// Moves the write iterator behind all records of the key.
    fn skip_key(&mut self, key: &Key) -> Result<(), Error> {
        for _ in 0..STEPS_MAX {
            if self.current_ts(key).is_none() {
                return Ok(());
            }
            self.writes.next()?;
        }
        if self.current_ts(key).is_some() {
            self.writes.seek(&key.successor())?;
        }
        Ok(())
    }
}
