//! Scan of the locks that block a read, in either direction.
//!
//! Every released lock is a tombstone, and the column family Lock holds little else. So the range
//! should end at the last row that the caller needs.

use bytes::Bytes;
use engine::{Cf, Iter, KeyRange};

use super::ReadView;
use super::row::Row;
use crate::error::Error;
use crate::key::Key;
use crate::record::Lock;
use crate::region_snapshot::RegionSnapshot;

pub struct LockScanner<'a> {
    view: &'a ReadView,
    locks: Box<dyn Iter + 'a>,
    reverse: bool,
    has_started: bool,
}

impl<'a> LockScanner<'a> {
    /// Scans the intersection of the region and `range`, which is in encoded keys.
    pub fn new(
        snapshot: &'a RegionSnapshot,
        range: &KeyRange,
        view: &'a ReadView,
        reverse: bool,
    ) -> Self {
        Self { view, locks: snapshot.iter_within(Cf::Lock, range), reverse, has_started: false }
    }

    /// The next lock that blocks the read or cannot be decoded.
    pub fn next_row(&mut self) -> Result<Option<Row>, Error> {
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
