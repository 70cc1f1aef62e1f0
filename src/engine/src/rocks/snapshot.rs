//! Snapshots that keep their database open, and iterators over them.
//!
//! A RocksDB snapshot borrows the database. The snapshots of this crate are passed to other
//! threads, so each contains a reference-counted handle of the database *and* the RocksDB snapshot
//! that borrows from it. The crate `self_cell` makes this possible without `unsafe` code here.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DBRawIterator, ReadOptions};
use self_cell::self_cell;

use super::open_databases::Database;
use super::{cf_handle, classify};
use crate::{Cf, Iter, KeyRange, Result, Snapshot};

/// A RocksDB snapshot and the read options for it.
struct SnapshotAndOptions<'db> {
    snapshot: rocksdb::Snapshot<'db>,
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
}

impl Snapshot for RocksSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        let db = self.borrow_owner();
        let options = &self.borrow_dependent().options;
        let found = db.get_pinned_cf_opt(cf_handle(db, cf), key, options);
        let value = found.map_err(|error| classify("read a key", error))?;
        Ok(value.map(|pinned| Bytes::copy_from_slice(&pinned)))
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        self.iter_with(ReadOptions::default(), cf, range)
    }

    fn iter_interruptible(&self, cf: Cf, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(deleted_max);
        self.iter_with(options, cf, range)
    }
}

impl RocksSnapshot {
    fn iter_with(&self, mut options: ReadOptions, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        if range.is_empty() {
            return Box::new(EmptyIter);
        }
        if !range.lower.is_empty() {
            options.set_iterate_lower_bound(range.lower);
        }
        if let Some(upper) = range.upper {
            options.set_iterate_upper_bound(upper);
        }
        let family = cf_handle(self.borrow_owner(), cf);
        let inner = self.borrow_dependent().snapshot.raw_iterator_cf_opt(family, options);
        Box::new(RocksIter { inner, is_valid: false })
    }
}

struct RocksIter<'a> {
    inner: DBRawIterator<'a>,
    is_valid: bool,
}

impl RocksIter<'_> {
    /// Whether the iterator is on a key. A failed iterator looks like one at the end, so its status
    /// is checked too.
    fn check_valid(&mut self) -> Result<bool> {
        self.is_valid = self.inner.valid();
        if self.is_valid {
            return Ok(true);
        }
        self.inner.status().map_err(|error| classify("iterate", error))?;
        Ok(false)
    }
}

impl Iter for RocksIter<'_> {
    fn seek_to_first(&mut self) -> Result<bool> {
        self.inner.seek_to_first();
        self.check_valid()
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.inner.seek_to_last();
        self.check_valid()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.inner.seek(key);
        self.check_valid()
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.inner.seek_for_prev(key);
        self.check_valid()
    }

    fn next(&mut self) -> Result<bool> {
        assert!(self.is_valid, "the iterator must be valid");
        self.inner.next();
        self.check_valid()
    }

    fn prev(&mut self) -> Result<bool> {
        assert!(self.is_valid, "the iterator must be valid");
        self.inner.prev();
        self.check_valid()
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
