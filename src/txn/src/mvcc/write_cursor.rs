//! Finds the records of one key after another in the column family Write, at little cost.
//!
//! A step of an iterator is cheap. A seek searches every memtable and level, and creating an
//! iterator costs still more. But an iterator moves to the next *live* entry, over any number of
//! tombstones, unless it is bounded. So a cursor begins with the cheapest [`Strategy`] that may
//! suit its keys, and falls back to the next one as soon as that does not.

use bytes::Bytes;
use engine::{Cf, Iter};

use crate::error::Error;
use crate::key::Key;
use crate::record::Write;
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

/// Tombstones that one movement of a shared iterator may pass. That costs about as much as creating
/// an iterator.
pub const TOMBSTONES_MAX: u64 = 16;

/// This many steps cost about as much as a seek.
pub(super) const STEPS_MAX: usize = 8;

/// A walk begins with a seek that no bloom filter shortens. If the keys then turn out to lie far
/// apart, this many of them share the loss.
const WALK_KEYS_MIN: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    /// One iterator steps from key to key, while the keys ascend and few records lie between them.
    Walk,
    /// One iterator seeks each key, while it meets no more than [`TOMBSTONES_MAX`] at once.
    Seek,
    /// Each key gets an iterator that is bounded to its records.
    Bounded,
}

impl Strategy {
    pub(super) fn for_keys(count: usize) -> Strategy {
        match count {
            0 | 1 => Strategy::Bounded,
            2..WALK_KEYS_MIN => Strategy::Seek,
            _ => Strategy::Walk,
        }
    }

    fn fallback(self) -> Option<Strategy> {
        match self {
            Strategy::Walk => Some(Strategy::Seek),
            Strategy::Seek => Some(Strategy::Bounded),
            Strategy::Bounded => None,
        }
    }
}

/// A record and its timestamp, if there is one.
type Found = Option<(TimeStamp, Write)>;

pub(super) struct WriteCursor<'a> {
    snapshot: &'a RegionSnapshot,
    strategy: Strategy,
    iter: Option<Box<dyn Iter + 'a>>,
    /// The key to which `iter` is bounded.
    bound: Option<Key>,
    /// During a walk, `iter` is on the first record at or after this position.
    walked_to: Option<Bytes>,
}

impl<'a> WriteCursor<'a> {
    pub(super) fn new(snapshot: &'a RegionSnapshot, strategy: Strategy) -> Self {
        Self { snapshot, strategy, iter: None, bound: None, walked_to: None }
    }

    /// The newest record of `key` at or before `ts`.
    pub(super) fn seek(&mut self, key: &Key, ts: TimeStamp) -> Result<Found, Error> {
        while let Err(error) = self.move_to(key, ts) {
            self.fall_back(error)?;
        }
        self.current(key)
    }

    /// The next older record. The last call must have been for the same key.
    pub(super) fn next(&mut self, key: &Key) -> Result<Found, Error> {
        let current = current_ts(self.iter_for(key), key);
        let Some(ts) = current.filter(|ts| !ts.is_zero()) else { return Ok(None) };
        if self.strategy != Strategy::Walk {
            match self.iter_for(key).next() {
                Ok(_) => return self.current(key),
                Err(error) => self.fall_back(error)?,
            }
        }
        self.seek(key, ts.prev())
    }

    /// Fails with [`engine::Error::Interrupted`] if the strategy does not suit this movement.
    fn move_to(&mut self, key: &Key, ts: TimeStamp) -> engine::Result<()> {
        let target = key.at(ts);
        let walked_to = self.walked_to.take();
        let iter = self.iter_for(key);
        match walked_to {
            None => _ = iter.seek(&target)?,
            Some(position) => {
                let has_arrived = position <= target && step_to(iter, &target)?;
                if !has_arrived {
                    return Err(engine::Error::Interrupted);
                }
            }
        }
        if self.strategy == Strategy::Walk {
            self.walked_to = Some(target);
        }
        Ok(())
    }

    /// Takes the next strategy after an interruption. Returns the error if that cannot help.
    fn fall_back(&mut self, error: engine::Error) -> Result<(), Error> {
        let fallback = self.strategy.fallback().filter(|_| error == engine::Error::Interrupted);
        *self = Self::new(self.snapshot, fallback.ok_or(error)?);
        Ok(())
    }

    fn iter_for(&mut self, key: &Key) -> &mut (dyn Iter + 'a) {
        let snapshot = self.snapshot;
        if self.strategy == Strategy::Bounded && self.bound.as_ref() != Some(key) {
            self.iter = None;
            self.bound = Some(key.clone());
        }
        &mut **self.iter.get_or_insert_with(|| match self.strategy {
            Strategy::Walk => snapshot.iter_interruptible(Cf::Write, TOMBSTONES_MAX),
            Strategy::Seek => snapshot.iter_versions(TOMBSTONES_MAX),
            Strategy::Bounded => snapshot.iter_versions_of(key),
        })
    }

    fn current(&mut self, key: &Key) -> Result<Found, Error> {
        let iter = self.iter_for(key);
        let Some(ts) = current_ts(iter, key) else { return Ok(None) };
        Ok(Some((ts, Write::decode(iter.value())?)))
    }
}

/// The timestamp of the iterator's record, if that belongs to `key`.
pub(super) fn current_ts(iter: &dyn Iter, key: &Key) -> Option<TimeStamp> {
    if iter.valid() { key.version_of(iter.key()) } else { None }
}

/// Moves forward past the remaining records of `key`. Returns whether another record follows.
pub(crate) fn skip_records(iter: &mut dyn Iter, key: &Key) -> engine::Result<bool> {
    let has_passed = step_while(iter, |position| key.version_of(position).is_some())?;
    if has_passed { Ok(iter.valid()) } else { iter.seek(&key.successor()) }
}

/// Steps to the first record at or after `target`. Returns false if that is too far.
fn step_to(iter: &mut dyn Iter, target: &[u8]) -> engine::Result<bool> {
    step_while(iter, |position| position < target)
}

/// Steps over the records that `is_passed` selects. Returns false after [`STEPS_MAX`] of them, if
/// there are more.
fn step_while(iter: &mut dyn Iter, is_passed: impl Fn(&[u8]) -> bool) -> engine::Result<bool> {
    let mut steps = 0;
    while iter.valid() && is_passed(iter.key()) {
        if steps == STEPS_MAX {
            return Ok(false);
        }
        iter.next()?;
        steps += 1;
    }
    Ok(true)
}
