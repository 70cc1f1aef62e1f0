//! The traits [`Engine`], [`Snapshot`] and [`Iter`]. They are used as trait objects: one dynamic
//! call per batch or read is cheap, and the callers need no type parameters.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::{Cf, KeyRange, Result, WriteBatch};

/// A storage engine. The crate documentation lists the invariants.
///
/// The engine copies data that it keeps; returned data is owned by the caller.
pub trait Engine: Send + Sync + Debug {
    /// Applies a batch atomically. It is visible when the call returns, and durable only after a
    /// later [`Engine::sync`]. No other thread may write to a range that the batch deletes.
    fn write(&self, batch: &WriteBatch) -> Result<()>;

    /// Makes every write that returned before this call durable. Does not block concurrent writes.
    fn sync(&self) -> Result<()>;

    /// Reads the latest value of a key.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// Creates a consistent view of all column families. This is cheap, but keep a snapshot only
    /// briefly, because it prevents old versions from being removed.
    fn snapshot(&self) -> Arc<dyn Snapshot>;

    /// Bulk-loads key-value pairs in strictly ascending order, replacing existing values. On return
    /// the pairs are visible and durable, even if earlier writes are not; after a crash they still
    /// take precedence over those writes. After a failure or a crash during the call, either all
    /// pairs are loaded or none. An error from `sorted` is returned and does not poison the engine.
    fn ingest(
        &self,
        cf: Cf,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
    ) -> Result<()>;

    /// Estimated size of the data in `[start, end)`; an empty `end` means to the end of the column
    /// family. It is only good for decisions such as when to split a region: RocksDB counts
    /// compressed bytes.
    fn approximate_size_bytes(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64>;

    /// Starts to free the disk space of deleted data at once; needs little free space itself. May
    /// block for seconds.
    fn reclaim_space(&self) -> Result<()> {
        Ok(())
    }

    /// Removes the deleted and overwritten data from a first part of `range`, and returns the key
    /// at which the rest begins, if there is one. May block for seconds. Fails, without poisoning
    /// the engine, if the disk has no room for the files that it writes.
    fn compact(&self, _cf: Cf, _range: &KeyRange) -> Result<Option<Bytes>> {
        self.reclaim_space().map(|()| None)
    }

    /// Size of the data files and of the write-ahead log.
    fn disk_bytes(&self) -> Result<u64> {
        Cf::ALL.into_iter().map(|cf| self.approximate_size_bytes(cf, &[], &[])).sum()
    }

    /// Asks the engine to keep its caches `bytes` below their budget until the next call, because
    /// the process needs that memory elsewhere. The engine may give less.
    fn lend_memory(&self, _bytes: usize) {}

    /// Counters of the operations since the engine was opened.
    fn counters(&self) -> Counters;

    /// What was written to the data files of a column family since the engine was opened.
    fn file_writes(&self, _cf: Cf) -> FileWrites {
        FileWrites::default()
    }

    /// The signs that the engine has too little memory. May wait for the engine's other threads.
    fn memory_pressure(&self) -> MemoryPressure {
        MemoryPressure::default()
    }

    /// The oldest version of this crate that may open the data, if they record one. A version is
    /// its major, minor and patch number.
    fn required_version(&self) -> Option<[u16; 3]> {
        None
    }

    /// Raises [`Engine::required_version`] durably. An engine that keeps no such record ignores it.
    fn require_version(&self, _version: [u16; 3]) -> Result<()> {
        Ok(())
    }
}

/// The signs that an engine has too little memory. The sums count since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryPressure {
    /// The memory that the engine may use.
    pub budget_bytes: usize,
    /// Whether new blocks displace others from the cache.
    pub is_cache_full: bool,
    /// The point reads that have read a file, because the cache lacked a block.
    pub uncached_gets: u64,
    /// The time for which writes have waited for flushes and compactions.
    pub write_stalls: Duration,
}

/// The estimated amount of data near a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sample {
    /// The key of one of the rows.
    pub key: Bytes,
    /// The size of the keys and values, without compression.
    pub bytes: u64,
    /// The number of rows.
    pub rows: u64,
    /// The size of the largest row that was read.
    pub row_bytes_max: u64,
}

/// The bytes that were written to data files, after compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileWrites {
    /// What flushes have written, in steps of about 1 MB.
    pub flushed_bytes: u64,
    /// What flushes and compactions have written together, in steps of about 10 MB.
    pub total_bytes: u64,
}

/// Counters of the operations since the engine was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Batches written.
    pub writes: u64,
    /// Size of those batches, as [`WriteBatch::size_bytes`] counts.
    pub written_bytes: u64,
    /// Successful syncs of the write-ahead log.
    pub syncs: u64,
    /// Successful bulk loads.
    pub ingests: u64,
}

/// A consistent, unchanging view of all column families.
pub trait Snapshot: Send + Sync {
    /// Reads the value that the key had when the snapshot was created.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// An iterator over the keys of `range`. It must be positioned with a seek before use.
    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_>;

    /// Like [`Snapshot::iter`], but a movement that steps over more deleted keys than this fails
    /// with [`Error::Interrupted`]. A limit of 0 means none.
    ///
    /// [`Error::Interrupted`]: crate::Error::Interrupted
    fn iter_interruptible(&self, cf: Cf, range: KeyRange, _deleted_max: u64) -> Box<dyn Iter + '_> {
        self.iter(cf, range)
    }

    /// Like [`Snapshot::iter_interruptible`] on [`Cf::Write`], for [`Iter::seek`] and
    /// [`Iter::next`] alone. It may end after the last [version](crate::VERSION_BYTES) of the key
    /// that was sought, so it need not read the files that lack that key.
    ///
    /// Between two versions of a key there must be no other key, and no end of a deleted range.
    fn iter_versions(&self, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        self.iter_interruptible(Cf::Write, range, deleted_max)
    }

    /// Estimates the rows of `range` without reading most of them. The samples ascend, and each
    /// stands for about `step_bytes` and `step_rows` at most. Later writes may affect the amounts.
    ///
    /// Returns `None` if the caller should read the range instead, for example a small one.
    fn sample(
        &self,
        _cf: Cf,
        _range: &KeyRange,
        _step_bytes: u64,
        _step_rows: u64,
    ) -> Result<Option<Vec<Sample>>> {
        Ok(None)
    }
}

/// An iterator over the keys of a range, in byte order, in both directions. Every movement returns
/// whether the iterator is now on a key, like [`Iter::valid`].
pub trait Iter {
    /// Moves to the first key.
    fn seek_to_first(&mut self) -> Result<bool>;
    /// Moves to the last key.
    fn seek_to_last(&mut self) -> Result<bool>;
    /// Moves to the first key at or after `key`.
    fn seek(&mut self, key: &[u8]) -> Result<bool>;
    /// Moves to the last key at or before `key`.
    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool>;
    /// Moves to the next key. Panics unless [`Iter::valid`].
    fn next(&mut self) -> Result<bool>;
    /// Moves to the previous key. Panics unless [`Iter::valid`].
    fn prev(&mut self) -> Result<bool>;
    /// Whether the iterator is on a key.
    fn valid(&self) -> bool;
    /// The current key. Panics unless [`Iter::valid`].
    fn key(&self) -> &[u8];
    /// The value of the current key. Panics unless [`Iter::valid`].
    fn value(&self) -> &[u8];
}
