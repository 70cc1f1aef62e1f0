//! Snapshots and iterators of the in-memory engine, and the count of their steps.

use std::ops::Sub;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::Image;
use super::map::{CowMap, Position};
use crate::{Cf, Error, Iter, KeyRange, Result, Snapshot, reads};

/// The work of reads. The difference of two values is the work between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCost {
    /// Gets, movements of iterators, and the tombstones that those passed.
    pub steps: u64,
    /// How many of the steps passed a tombstone.
    pub tombstones: u64,
}

impl Sub for ReadCost {
    type Output = ReadCost;

    fn sub(self, earlier: ReadCost) -> ReadCost {
        ReadCost {
            steps: self.steps - earlier.steps,
            tombstones: self.tombstones - earlier.tombstones,
        }
    }
}

/// Sums the [`ReadCost`] of an engine and its snapshots.
#[derive(Debug, Default)]
pub(super) struct ReadMeter {
    steps: AtomicU64,
    tombstones: AtomicU64,
    /// Every so many steps of attempts need the disk; 0 means none.
    pub(super) miss_period: AtomicU64,
    attempted_steps: AtomicU64,
}

impl ReadMeter {
    pub(super) fn count_step(&self, tombstones: u64) -> Result<()> {
        self.steps.fetch_add(1 + tombstones, Ordering::Relaxed);
        self.tombstones.fetch_add(tombstones, Ordering::Relaxed);
        let period = self.miss_period.load(Ordering::Relaxed);
        if period > 0 {
            let step =
                self.attempted_steps.fetch_add(reads::is_attempt().into(), Ordering::Relaxed);
            if step.is_multiple_of(period) {
                reads::ask_to_wait(reads::Wait::Block);
            }
        }
        reads::check_attempt()
    }

    pub(super) fn total(&self) -> ReadCost {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ReadCost { steps: read(&self.steps), tombstones: read(&self.tombstones) }
    }
}

/// A snapshot: a copy-on-write clone of the engine's data.
#[derive(Debug)]
pub(super) struct MemSnapshot {
    image: Image,
    meter: Arc<ReadMeter>,
}

impl MemSnapshot {
    pub(super) fn new(image: Image, meter: Arc<ReadMeter>) -> Self {
        Self { image, meter }
    }
}

impl Snapshot for MemSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.meter.count_step(0)?;
        Ok(self.image.map(cf).get(key).cloned())
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        self.iter_interruptible(cf, range, 0)
    }

    fn iter_interruptible(&self, cf: Cf, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        let map = self.image.map(cf);
        let first = map.lower_bound(&range.lower);
        let end = range.upper.as_ref().map_or(map.end(), |upper| map.lower_bound(upper));
        Box::new(MemIter {
            map,
            tombstones: &self.image.tombstones[cf.index()],
            meter: &self.meter,
            deleted_max: if deleted_max == 0 { u64::MAX } else { deleted_max },
            range,
            first,
            end: end.max(first),
            current: None,
        })
    }
}

/// An iterator over a range of an unchanging map.
#[derive(Debug)]
struct MemIter<'a> {
    map: &'a CowMap,
    tombstones: &'a CowMap,
    meter: &'a ReadMeter,
    /// Maximum number of tombstones that one movement passes.
    deleted_max: u64,
    range: KeyRange,
    /// First position of the range.
    first: Position,
    /// Position after the range.
    end: Position,
    /// Current position; `None` if the iterator is not on a key.
    current: Option<Position>,
}

impl<'a> MemIter<'a> {
    /// Moves forward from the key `from` to `position`.
    fn forward(&mut self, from: &[u8], position: Position) -> Result<bool> {
        let to = self.move_to(Some(position));
        self.pass_tombstones(from, to)
    }

    /// Moves backward to `position` from the key `from`, or from the end.
    fn backward(&mut self, from: Option<&[u8]>, position: Option<Position>) -> Result<bool> {
        let to = self.move_to(position);
        self.pass_tombstones(to.unwrap_or_default(), from)
    }

    /// Returns the key at `position` if it is in the range.
    fn move_to(&mut self, position: Option<Position>) -> Option<&'a [u8]> {
        self.current = position.filter(|p| (self.first..self.end).contains(p));
        self.current.map(|position| &self.map.at(position).0[..])
    }

    /// Counts a movement over the part of `[start, end)` that is in the range.
    fn pass_tombstones(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<bool> {
        let start = start.max(&self.range.lower[..]);
        let end = end.into_iter().chain(self.range.upper.as_deref()).min();
        let counted_max = usize::try_from(self.deleted_max).unwrap_or(usize::MAX).saturating_add(1);
        let passed = self.tombstones.range(start, end).take(counted_max).count() as u64;
        self.meter.count_step(passed).inspect_err(|_| self.current = None)?;
        if passed > self.deleted_max {
            self.current = None;
            return Err(Error::Interrupted);
        }
        Ok(self.valid())
    }

    fn position(&self) -> Position {
        self.current.expect("the iterator must be valid")
    }
}

impl Iter for MemIter<'_> {
    fn seek_to_first(&mut self) -> Result<bool> {
        self.forward(&[], self.first)
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.backward(None, self.map.before(self.end))
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.forward(key, self.map.lower_bound(key).max(self.first))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        let successor = [key, &[0]].concat();
        let after = self.map.lower_bound(&successor).min(self.end);
        self.backward(Some(&successor), self.map.before(after))
    }

    fn next(&mut self) -> Result<bool> {
        let map = self.map;
        let position = self.position();
        self.forward(map.at(position).0, map.after(position))
    }

    fn prev(&mut self) -> Result<bool> {
        let map = self.map;
        let position = self.position();
        self.backward(Some(map.at(position).0), map.before(position))
    }

    fn valid(&self) -> bool {
        self.current.is_some()
    }

    fn key(&self) -> &[u8] {
        self.map.at(self.position()).0
    }

    fn value(&self) -> &[u8] {
        self.map.at(self.position()).1
    }
}
