//! Snapshots that keep their database open, and iterators over them.
//!
//! A RocksDB snapshot borrows the database. The snapshots of this crate are passed to other
//! threads, so each contains a reference-counted handle of the database *and* the RocksDB snapshot
//! that borrows from it. The crate `self_cell` makes this possible without `unsafe` code here.
//!
//! An iterator reports the movements that pass many deleted entries to the [`super::cleaner`].

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DBRawIteratorWithThreadMode, ReadOptions};
use self_cell::self_cell;

use super::errors::classify;
use super::files::successor;
use super::open_databases::{Database, Db, cf_handle};
use super::reports::{SLOW_MOVEMENT_COMPARISONS, comparisons};
use super::sampling::Sampler;
use crate::{Cf, Iter, KeyRange, Result, Sample, Snapshot, reads};

type RawIterator<'a> = DBRawIteratorWithThreadMode<'a, Db>;

/// A RocksDB snapshot and the read options for it.
struct SnapshotAndOptions<'db> {
    snapshot: rocksdb::SnapshotWithThreadMode<'db, Db>,
    options: ReadOptions,
}

self_cell!(
    /// A snapshot that keeps its database open.
    pub(super) struct RocksSnapshot {
        owner: Arc<Database>,

        #[covariant]
        dependent: SnapshotAndOptions,
    }
);

impl RocksSnapshot {
    pub(super) fn of(db: Arc<Database>) -> Self {
        Self::new(db, |db| {
            let snapshot = db.snapshot();
            let mut options = ReadOptions::default();
            options.set_snapshot(&snapshot);
            SnapshotAndOptions { snapshot, options }
        })
    }

    fn open(&self, cf: Cf, range: KeyRange, deleted_max: u64, scope: Scope) -> Box<dyn Iter + '_> {
        if range.is_empty() {
            return Box::new(EmptyIter);
        }
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.borrow_dependent().snapshot);
        // To RocksDB, 0 means no limit.
        options.set_max_skippable_internal_keys(deleted_max);
        let mut iter = RocksIter::new(self.borrow_owner(), cf, range, scope, options);
        if deleted_max > 0 {
            let passing = deleted_max.saturating_mul(COMPARISONS_PER_DELETED_KEY);
            iter.comparisons_max = passing.saturating_add(SLOW_MOVEMENT_COMPARISONS);
        }
        Box::new(iter)
    }
}

impl Snapshot for RocksSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.borrow_owner().read_key(cf, key, &self.borrow_dependent().options)
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        self.iter_interruptible(cf, range, 0)
    }

    fn iter_interruptible(&self, cf: Cf, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        self.open(cf, range, deleted_max, Scope::AllKeys)
    }

    fn iter_versions(&self, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        self.open(Cf::Write, range, deleted_max, Scope::Versions)
    }

    fn sample(
        &self,
        cf: Cf,
        range: &KeyRange,
        step_bytes: u64,
        step_rows: u64,
    ) -> Result<Option<Vec<Sample>>> {
        let Some(end) = &range.upper else { return Ok(None) };
        let db = self.borrow_owner();
        let iter = self.iter(cf, range.clone());
        Sampler { db, cf, iter, end, step_bytes, step_rows }.run(&range.lower)
    }
}

/// The keys that an iterator finds after a seek.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    AllKeys,
    /// The iterator asks the bloom filters, and ends after the versions of the key.
    Versions,
}

/// The most comparisons that an iterator needs to pass a deleted key. The worst case is a backward
/// movement in a memtable.
const COMPARISONS_PER_DELETED_KEY: u64 = 32;

pub(super) struct RocksIter<'a> {
    inner: RawIterator<'a>,
    is_valid: bool,
    db: &'a Database,
    cf: Cf,
    range: KeyRange,
    /// The key of the last seek or slow movement; `None` stands for the end of the range at which
    /// the iterator began. It bounds what the next movement passes, without a copy of each key.
    origin: Option<Vec<u8>>,
    /// A movement with more comparisons counts as interrupted. RocksDB's own limit leaves out the
    /// keys under a range tombstone, and an iterator keeps its memtables while it lives.
    comparisons_max: u64,
}

#[derive(Clone, Copy)]
enum Direction {
    Forward,
    Backward,
}

impl<'a> RocksIter<'a> {
    /// Creates an iterator over `range`, which must not be empty.
    pub(super) fn new(
        db: &'a Database,
        cf: Cf,
        range: KeyRange,
        scope: Scope,
        mut options: ReadOptions,
    ) -> Self {
        match scope {
            Scope::AllKeys => {
                options.set_total_order_seek(true);
                options.fill_cache(!reads::is_bulk());
            }
            Scope::Versions => options.set_prefix_same_as_start(true),
        }
        if !range.lower.is_empty() {
            options.set_iterate_lower_bound(&range.lower[..]);
        }
        if let Some(upper) = &range.upper {
            options.set_iterate_upper_bound(&upper[..]);
        }
        let inner = db.raw_iterator_cf_opt(cf_handle(db, cf), options);
        RocksIter { inner, is_valid: false, db, cf, range, origin: None, comparisons_max: u64::MAX }
    }

    /// Returns whether the iterator is on a key after `movement`.
    fn step(
        &mut self,
        direction: Direction,
        movement: impl FnOnce(&mut RawIterator<'a>),
    ) -> Result<bool> {
        let before = comparisons();
        movement(&mut self.inner);
        reads::check_attempt().inspect_err(|_| self.is_valid = false)?;
        let cost = comparisons().saturating_sub(before);
        self.is_valid = self.inner.valid();
        if !self.is_valid {
            // A failed iterator looks like one at the end.
            self.inner.status().map_err(|error| classify("iterate", error))?;
        }
        if cost >= SLOW_MOVEMENT_COMPARISONS {
            self.report(direction, cost);
            if cost > self.comparisons_max {
                self.is_valid = false;
                return Err(crate::Error::Interrupted);
            }
        }
        Ok(self.is_valid)
    }

    #[cold]
    fn report(&mut self, direction: Direction, comparisons: u64) {
        let arrival = self.inner.key().map(<[u8]>::to_vec);
        let origin = std::mem::replace(&mut self.origin, arrival.clone());
        let (first, last) = match direction {
            Direction::Forward => (origin, arrival),
            Direction::Backward => (arrival, origin),
        };
        let lower = self.range.lower.clone().max(first.unwrap_or_default().into());
        let upper =
            last.as_deref().map(successor).into_iter().chain(self.range.upper.clone()).min();
        self.db.reports.slow_movement(self.cf, KeyRange { lower, upper }, comparisons);
    }

    fn set_origin(&mut self, key: &[u8]) {
        key.clone_into(self.origin.get_or_insert_default());
    }
}

impl Iter for RocksIter<'_> {
    fn seek_to_first(&mut self) -> Result<bool> {
        self.origin = None;
        self.step(Direction::Forward, RawIterator::seek_to_first)
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.origin = None;
        self.step(Direction::Backward, RawIterator::seek_to_last)
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.set_origin(key);
        self.step(Direction::Forward, |inner| inner.seek(key))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.set_origin(key);
        self.step(Direction::Backward, |inner| inner.seek_for_prev(key))
    }

    fn next(&mut self) -> Result<bool> {
        assert!(self.is_valid, "the iterator must be valid");
        self.step(Direction::Forward, RawIterator::next)
    }

    fn prev(&mut self) -> Result<bool> {
        assert!(self.is_valid, "the iterator must be valid");
        self.step(Direction::Backward, RawIterator::prev)
    }

    fn valid(&self) -> bool {
        self.is_valid
    }

    fn key(&self) -> &[u8] {
        self.inner.key().expect("the iterator must be valid")
    }

    fn value(&self) -> &[u8] {
        self.inner.value().expect("the iterator must be valid")
    }
}

/// The iterator over an empty range. RocksDB does not define what happens if the upper bound is
/// below the lower one.
struct EmptyIter;

impl Iter for EmptyIter {
    fn seek_to_first(&mut self) -> Result<bool> {
        Ok(false)
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        Ok(false)
    }

    fn seek(&mut self, _key: &[u8]) -> Result<bool> {
        Ok(false)
    }

    fn seek_for_prev(&mut self, _key: &[u8]) -> Result<bool> {
        Ok(false)
    }

    fn next(&mut self) -> Result<bool> {
        unreachable!("the iterator must be valid")
    }

    fn prev(&mut self) -> Result<bool> {
        unreachable!("the iterator must be valid")
    }

    fn valid(&self) -> bool {
        false
    }

    fn key(&self) -> &[u8] {
        unreachable!("the iterator must be valid")
    }

    fn value(&self) -> &[u8] {
        unreachable!("the iterator must be valid")
    }
}
