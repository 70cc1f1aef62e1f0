//! Point queries on the records of a region: the lock, the write records and the value of a key.
//!
//! An iterator moves to the next *live* entry, over any number of tombstones. So a query uses an
//! iterator that is bounded to its key. Creating an iterator costs more than a seek, so a command
//! with several keys shares one among them, until it meets more than [`TOMBSTONES_MAX`] at once.

use bytes::Bytes;
use engine::{Cf, Iter};

use crate::error::Error;
use crate::key::Key;
use crate::record::{Lock, Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

/// The outcome of a transaction on one key, by the write records of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnRecord {
    Committed {
        commit_ts: TimeStamp,
        write: Write,
    },
    /// There is a rollback record, or an overlapped rollback marked on the commit record of another
    /// transaction.
    RolledBack {
        /// Whether the rollback stays until garbage collection.
        is_protected: bool,
    },
    /// No record of the transaction.
    None {
        /// Another transaction's commit record at this transaction's start timestamp.
        overlapped: Option<Overlapped>,
    },
}

/// A commit record at the position where a rollback record would have to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlapped(pub Write);

/// Tombstones that one movement of a shared iterator may pass. That costs about as much as creating
/// an iterator.
pub const TOMBSTONES_MAX: u64 = 16;

pub struct MvccReader<'a> {
    snapshot: &'a RegionSnapshot,
    /// Whether one iterator over the region serves all keys.
    is_shared: bool,
    /// The iterator over the column family Write.
    writes: Option<Box<dyn Iter + 'a>>,
    /// The key to which `writes` is bounded.
    bound: Option<Key>,
}

impl<'a> MvccReader<'a> {
    /// A reader for one key. It serves others too, each with an iterator of its own.
    pub fn new(snapshot: &'a RegionSnapshot) -> Self {
        Self::for_keys(snapshot, 1)
    }

    /// A reader for about `count` keys.
    pub fn for_keys(snapshot: &'a RegionSnapshot, count: usize) -> Self {
        Self { snapshot, is_shared: count > 1, writes: None, bound: None }
    }

    pub fn safe_point(&self) -> TimeStamp {
        self.snapshot.safe_point()
    }

    /// The newest record above `ts` that is not a rollback.
    pub fn commit_above(
        &mut self,
        key: &Key,
        ts: TimeStamp,
    ) -> Result<Option<(TimeStamp, Write)>, Error> {
        let mut found = self.seek_write(key, TimeStamp::MAX)?;
        while let Some((commit_ts, write)) = found.filter(|(commit_ts, _)| *commit_ts > ts) {
            if write.kind != WriteKind::Rollback {
                return Ok(Some((commit_ts, write)));
            }
            found = self.next_write(key)?;
        }
        Ok(None)
    }

    pub fn lock(&self, key: &Key) -> Result<Option<Lock>, Error> {
        self.snapshot.check(key)?;
        let record = self.snapshot.get(Cf::Lock, key.encoded())?;
        record.map(|record| Lock::decode(&record)).transpose()
    }

    /// The newest record of any kind at or before `ts`.
    pub fn seek_write(
        &mut self,
        key: &Key,
        ts: TimeStamp,
    ) -> Result<Option<(TimeStamp, Write)>, Error> {
        self.snapshot.check(key)?;
        let cursor = self.cursor(key);
        match cursor.seek(&key.at(ts)) {
            Ok(_) => current_record(cursor, key),
            Err(error) => {
                self.stop_sharing(error)?;
                self.seek_write(key, ts)
            }
        }
    }

    /// The next older record. Must follow a [`MvccReader::seek_write`] or `next_write` of the same
    /// key.
    pub(crate) fn next_write(&mut self, key: &Key) -> Result<Option<(TimeStamp, Write)>, Error> {
        let cursor = self.cursor(key);
        let current = if cursor.valid() { key.version_of(cursor.key()) } else { None };
        let Some(ts) = current.filter(|ts| !ts.is_zero()) else { return Ok(None) };
        match cursor.next() {
            Ok(_) => current_record(cursor, key),
            Err(error) => {
                self.stop_sharing(error)?;
                self.seek_write(key, ts.prev())
            }
        }
    }

    /// The iterator for the records of `key`.
    fn cursor(&mut self, key: &Key) -> &mut (dyn Iter + 'a) {
        let snapshot = self.snapshot;
        if !self.is_shared && self.bound.as_ref() != Some(key) {
            self.writes = None;
            self.bound = Some(key.clone());
        }
        &mut **self.writes.get_or_insert_with(|| {
            if self.is_shared {
                snapshot.iter_versions(TOMBSTONES_MAX)
            } else {
                snapshot.iter_versions_of(key)
            }
        })
    }

    /// Handles the interruption of the shared iterator, and returns every other error.
    fn stop_sharing(&mut self, error: engine::Error) -> Result<(), Error> {
        let was_shared = std::mem::take(&mut self.is_shared);
        if was_shared && error == engine::Error::Interrupted { Ok(()) } else { Err(error.into()) }
    }

    /// The newest put or delete at or before `ts`.
    pub fn version_at(
        &mut self,
        key: &Key,
        ts: TimeStamp,
    ) -> Result<Option<(TimeStamp, Write)>, Error> {
        let mut found = self.seek_write(key, ts)?;
        let mut steps = 0;
        while let Some((_, write)) = &found {
            if write.kind.is_version() {
                break;
            }
            found = match skip_target(write, &mut steps) {
                Some(last_change) => self.seek_write(key, last_change)?,
                None => self.next_write(key)?,
            };
        }
        Ok(found)
    }

    /// The commit timestamp of the newest put or delete at or before `ts`, or zero.
    pub fn last_change(&mut self, key: &Key, ts: TimeStamp) -> Result<TimeStamp, Error> {
        Ok(self.version_at(key, ts)?.map_or(TimeStamp::ZERO, |(commit_ts, _)| commit_ts))
    }

    /// The value at `ts`, without regard to locks.
    pub fn value_at(&mut self, key: &Key, ts: TimeStamp) -> Result<Option<Bytes>, Error> {
        match self.version_at(key, ts)? {
            Some((_, write)) => self.value_of(key, &write),
            None => Ok(None),
        }
    }

    /// The value that a write record refers to. `None` for a delete.
    pub fn value_of(&self, key: &Key, write: &Write) -> Result<Option<Bytes>, Error> {
        if write.kind != WriteKind::Put {
            return Ok(None);
        }
        if let Some(value) = &write.short_value {
            return Ok(Some(value.clone()));
        }
        let place = key.at(write.start_ts);
        match self.snapshot.get(Cf::Default, &place)? {
            Some(value) => Ok(Some(value)),
            None => Err(Error::corrupt(
                "a long value",
                &place,
                "a record points at it and it is not there",
            )),
        }
    }

    /// The outcome of the transaction `start_ts` on a key.
    ///
    /// Searches from the newest record down to `start_ts`: commit timestamps are not in the order
    /// of start timestamps, because a pessimistic transaction may start first and commit last.
    pub fn txn_record(&mut self, key: &Key, start_ts: TimeStamp) -> Result<TxnRecord, Error> {
        let mut found = self.seek_write(key, TimeStamp::MAX)?;
        while let Some((commit_ts, write)) = found {
            if write.start_ts == start_ts {
                return Ok(match write.kind {
                    WriteKind::Rollback => {
                        TxnRecord::RolledBack { is_protected: write.is_protected }
                    }
                    _ => TxnRecord::Committed { commit_ts, write },
                });
            }
            if commit_ts == start_ts {
                return Ok(if write.has_overlapped_rollback {
                    TxnRecord::RolledBack { is_protected: true }
                } else {
                    TxnRecord::None { overlapped: Some(Overlapped(write)) }
                });
            }
            if commit_ts < start_ts {
                break;
            }
            found = self.next_write(key)?;
        }
        Ok(TxnRecord::None { overlapped: None })
    }
}

/// The current record of an iterator over the column family Write, if it belongs to `key`.
fn current_record(cursor: &dyn Iter, key: &Key) -> Result<Option<(TimeStamp, Write)>, Error> {
    if !cursor.valid() {
        return Ok(None);
    }
    match key.version_of(cursor.key()) {
        Some(ts) => Ok(Some((ts, Write::decode(cursor.value())?))),
        None => Ok(None),
    }
}

/// Lock and rollback records that are stepped over before a reader seeks the version below them.
const RECORDS_SKIPPED_MAX: usize = if cfg!(test) { 1 } else { 8 };

/// The timestamp to seek for the next version below `write`, a record that is no version. `None`:
/// step to the next record.
pub(super) fn skip_target(write: &Write, steps: &mut usize) -> Option<TimeStamp> {
    *steps += 1;
    write.last_change.filter(|_| *steps > RECORDS_SKIPPED_MAX)
}
