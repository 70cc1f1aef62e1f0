//! Finds the records of one key after another in the column family Write, at little cost.
//!
//! Many keys are found by a [`Walk`] where they lie close. Each of the others takes a seek, and
//! creating an iterator costs still more. But an iterator moves to the next *live* entry, over any
//! number of tombstones, unless it is bounded. So several keys share an iterator until that meets
//! too many of them ([`Seeks`]).

use engine::{Cf, Iter};

use super::walk::{Direction, STEPS_MAX, TOMBSTONES_MAX, Walk};
use crate::error::Error;
use crate::key::Key;
use crate::record::Write;
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

/// Which iterator seeks a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seeks {
    /// One iterator seeks each key, while it meets no more than [`TOMBSTONES_MAX`] at once.
    Shared,
    /// Each key gets an iterator that is bounded to its records.
    Bounded,
}

/// A record and its timestamp, if there is one.
type Found = Option<(TimeStamp, Write)>;

pub(super) struct WriteCursor<'a> {
    snapshot: &'a RegionSnapshot,
    walk: Option<Walk<'a>>,
    seeks: Seeks,
    iter: Option<Box<dyn Iter + 'a>>,
    /// The key to which `iter` is bounded.
    bound: Option<Key>,
}

impl<'a> WriteCursor<'a> {
    pub(super) fn new(snapshot: &'a RegionSnapshot, seeks: Seeks) -> Self {
        Self { snapshot, walk: None, seeks, iter: None, bound: None }
    }

    /// A cursor for many keys that probably ascend.
    pub(super) fn walking(snapshot: &'a RegionSnapshot) -> Self {
        let walk = Walk::new(snapshot, Cf::Write, Direction::Forward);
        Self { walk: Some(walk), ..Self::new(snapshot, Seeks::Shared) }
    }

    /// The newest record of `key` at or before `ts`.
    pub(super) fn seek(&mut self, key: &Key, ts: TimeStamp) -> Result<Found, Error> {
        let target = key.at(ts);
        if let Some(walk) = &mut self.walk
            && let Some(iter) = walk.reach(&target)?
        {
            return record_of(iter, key);
        }
        while let Err(error) = self.iter_for(key).seek(&target) {
            self.fall_back(error)?;
        }
        record_of(self.iter_for(key), key)
    }

    /// The next older record. The last call must have been for the same key.
    pub(super) fn next(&mut self, key: &Key) -> Result<Found, Error> {
        let walked = self.walk.as_ref().and_then(Walk::current).map(|iter| current_ts(iter, key));
        let current = walked.unwrap_or_else(|| current_ts(self.iter_for(key), key));
        let Some(ts) = current.filter(|ts| !ts.is_zero()) else { return Ok(None) };
        if walked.is_none() {
            match self.iter_for(key).next() {
                Ok(_) => return record_of(self.iter_for(key), key),
                Err(error) => self.fall_back(error)?,
            }
        }
        self.seek(key, ts.prev())
    }

    /// Gives up the shared iterator after an interruption. Returns the error if that cannot help.
    fn fall_back(&mut self, error: engine::Error) -> Result<(), Error> {
        if self.seeks == Seeks::Bounded || error != engine::Error::Interrupted {
            return Err(error.into());
        }
        self.seeks = Seeks::Bounded;
        Ok(())
    }

    fn iter_for(&mut self, key: &Key) -> &mut (dyn Iter + 'a) {
        let snapshot = self.snapshot;
        if self.seeks == Seeks::Bounded && self.bound.as_ref() != Some(key) {
            self.iter = None;
            self.bound = Some(key.clone());
        }
        &mut **self.iter.get_or_insert_with(|| match self.seeks {
            Seeks::Shared => snapshot.iter_versions(TOMBSTONES_MAX),
            Seeks::Bounded => snapshot.iter_versions_of(key),
        })
    }
}

/// The iterator's record, if that belongs to `key`.
fn record_of(iter: &dyn Iter, key: &Key) -> Result<Found, Error> {
    let Some(ts) = current_ts(iter, key) else { return Ok(None) };
    Ok(Some((ts, Write::decode(iter.value())?)))
}

/// The timestamp of the iterator's record, if that belongs to `key`.
pub(super) fn current_ts(iter: &dyn Iter, key: &Key) -> Option<TimeStamp> {
    if iter.valid() { key.version_of(iter.key()) } else { None }
}

/// Moves forward past the remaining records of `key`. Returns whether another record follows.
pub(crate) fn skip_records(iter: &mut dyn Iter, key: &Key) -> engine::Result<bool> {
    let mut steps = 0;
    while current_ts(iter, key).is_some() {
        if steps == STEPS_MAX {
            return iter.seek(&key.successor());
        }
        iter.next()?;
        steps += 1;
    }
    Ok(iter.valid())
}
