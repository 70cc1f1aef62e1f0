//! Point queries on the records of a region: the lock, the write records and the value of a key.

use bytes::Bytes;
use engine::Cf;

use super::value_cursor::ValueCursor;
use super::walk::Direction;
use super::write_cursor::{Seeks, WriteCursor};
use crate::error::Error;
use crate::key::Key;
use crate::record::{Lock, Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

/// A walk begins with a seek that no bloom filter shortens. If the keys then turn out to lie far
/// apart, this many of them share the loss.
const WALK_KEYS_MIN: usize = 64;

/// The same for keys whose values are read, where a walk saves twice as much and passes no
/// tombstones behind the last key.
const VALUE_WALK_KEYS_MIN: usize = 16;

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

pub struct MvccReader<'a> {
    snapshot: &'a RegionSnapshot,
    writes: WriteCursor<'a>,
    values: ValueCursor<'a>,
}

impl<'a> MvccReader<'a> {
    /// A reader for one key. It serves others too, each with an iterator of its own.
    pub fn new(snapshot: &'a RegionSnapshot) -> Self {
        Self::for_keys(snapshot, 1)
    }

    /// A reader for about `count` keys. It is fastest if they ascend.
    pub fn for_keys(snapshot: &'a RegionSnapshot, count: usize) -> Self {
        let writes = match count {
            0 | 1 => WriteCursor::new(snapshot, Seeks::Bounded),
            2..WALK_KEYS_MIN => WriteCursor::new(snapshot, Seeks::Shared),
            _ => return Self::walking(snapshot),
        };
        Self { snapshot, writes, values: ValueCursor::new(snapshot) }
    }

    /// A reader for the values of `count` keys, to whose range `snapshot` is restricted.
    pub(crate) fn for_values(snapshot: &'a RegionSnapshot, count: usize) -> Self {
        match count {
            ..VALUE_WALK_KEYS_MIN => Self::for_keys(snapshot, count),
            _ => Self::walking(snapshot),
        }
    }

    fn walking(snapshot: &'a RegionSnapshot) -> Self {
        let values = ValueCursor::walking(snapshot, Direction::Forward);
        Self { snapshot, writes: WriteCursor::walking(snapshot), values }
    }

    /// A reader for the values of a scan, and for the few records that the scan seeks.
    pub(super) fn for_scan(snapshot: &'a RegionSnapshot, direction: Direction) -> Self {
        let writes = WriteCursor::new(snapshot, Seeks::Shared);
        Self { snapshot, writes, values: ValueCursor::for_scan(snapshot, direction) }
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
        self.writes.seek(key, ts)
    }

    /// The next older record. Must follow a [`MvccReader::seek_write`] or `next_write` of the same
    /// key.
    pub(crate) fn next_write(&mut self, key: &Key) -> Result<Option<(TimeStamp, Write)>, Error> {
        self.writes.next(key)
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
    pub fn value_of(&mut self, key: &Key, write: &Write) -> Result<Option<Bytes>, Error> {
        if write.kind != WriteKind::Put {
            return Ok(None);
        }
        if let Some(value) = &write.short_value {
            return Ok(Some(value.clone()));
        }
        let place = key.at(write.start_ts);
        match self.values.get(&place)? {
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

/// Lock and rollback records that are stepped over before a reader seeks the version below them.
const RECORDS_SKIPPED_MAX: usize = if cfg!(test) { 1 } else { 8 };

/// The timestamp to seek for the next version below `write`, a record that is no version. `None`:
/// step to the next record.
pub(super) fn skip_target(write: &Write, steps: &mut usize) -> Option<TimeStamp> {
    *steps += 1;
    write.last_change.filter(|_| *steps > RECORDS_SKIPPED_MAX)
}
