//! Reads at a timestamp.
//!
//! **Life of a read.** [`Read::prepare`] raises `max_ts` to the read's timestamp and then checks
//! the memory locks. Only then may the snapshot be taken, and [`Read::read`] answers from it: first
//! the locks of the keys, then their versions. In this order, a commit whose timestamp is computed
//! by this store is either found as a lock or gets a timestamp above the read.
//!
//! **Invariants.** Every read checks locks. A read below the region's safe point is refused,
//! because versions that it should see may be gone. A read at [`TimeStamp::MAX`] sees the newest
//! committed version and does not raise `max_ts`.

mod attesting;
mod changes;
mod points;
mod ranges;
mod visible;

pub use attesting::memory_locks_for_attesting;
pub use changes::Changes;
pub use points::{BatchGet, Get, MvccGet};
pub use ranges::{Scan, ScanLock};
pub use visible::VisibleKeys;

use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::ReadView;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{Pair, Reply};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    Get(Get),
    BatchGet(BatchGet),
    Scan(Scan),
    ScanLock(ScanLock),
    /// All records of a key, for debugging.
    Mvcc(MvccGet),
    Changes(Changes),
}

/// A read of many rows stops after the row that exceeds this size, whatever the limit of the
/// request. The caller reads the rest, or truncates or refuses the result.
pub const ROWS_BYTES_MAX: usize = 4 << 20;

/// A read also stops after this many rows, which take far more memory than their keys and values.
const ROWS_MAX: usize = 16 << 10;

/// A read of many rows looks for the locks of this many keys at once. Each key that was written
/// lately has a released lock, and the server interrupts a movement that passes 1,000 tombstones.
const LOCK_BATCH_KEYS: usize = 128;

/// Whether a read has stopped after these rows because of their size or number.
pub fn is_full_page(rows: &[Pair]) -> bool {
    rows.len() >= ROWS_MAX || rows.iter().map(row_bytes).sum::<usize>() > ROWS_BYTES_MAX
}

/// Size of a row: its key, and its value or the keys in its lock.
pub fn row_bytes((key, value): &Pair) -> usize {
    let told = match value {
        Ok(value) => value.bytes.len(),
        Err(KeyError::Locked { lock, .. }) => lock.key_bytes(),
        Err(_) => 0,
    };
    key.len() + told
}

#[derive(Default)]
struct Rows {
    pairs: Vec<Pair>,
    bytes: usize,
}

impl Rows {
    fn push(&mut self, pair: Pair) {
        self.bytes += row_bytes(&pair);
        self.pairs.push(pair);
    }

    fn is_full(&self) -> bool {
        self.pairs.len() >= ROWS_MAX || self.bytes > ROWS_BYTES_MAX
    }
}

impl Read {
    /// Name for logs and metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Get(_) => "get",
            Self::BatchGet(_) => "batch_get",
            Self::Scan(_) => "scan",
            Self::ScanLock(_) => "scan_lock",
            Self::Mvcc(_) => "mvcc",
            Self::Changes(_) => "changes",
        }
    }

    /// The timestamp to raise `max_ts` to; [`TimeStamp::MAX`] if the read does not raise it.
    pub const fn ts(&self) -> TimeStamp {
        match self {
            Self::Get(read) => read.view.ts,
            Self::BatchGet(read) => read.view.ts,
            Self::Scan(read) => read.view.ts,
            Self::ScanLock(read) => read.max_ts,
            Self::Mvcc(_) => TimeStamp::MAX,
            Self::Changes(read) => read.up_to,
        }
    }

    /// Raises `max_ts` and checks the memory locks. Must run before the snapshot is taken. An error
    /// is the final reply.
    pub fn prepare(&mut self, concurrency: &dyn Concurrency) -> Result<(), Reply> {
        let ts = self.ts();
        if !ts.is_max() {
            concurrency.update_max_ts(ts);
        }
        match self {
            Self::Get(read) => read.prepare(concurrency),
            Self::BatchGet(read) => read.prepare(concurrency),
            Self::Scan(read) => read.prepare(concurrency),
            Self::ScanLock(read) => read.prepare(concurrency),
            Self::Mvcc(_) => Ok(()),
            Self::Changes(read) => {
                read.prepare(concurrency);
                Ok(())
            }
        }
    }

    /// `snapshot` must have been taken after [`Read::prepare`].
    pub fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        match self {
            Self::Get(read) => read.read(snapshot),
            Self::BatchGet(read) => read.read(snapshot),
            Self::Scan(read) => read.read(snapshot),
            Self::ScanLock(read) => read.read(snapshot),
            Self::Mvcc(read) => read.read(snapshot),
            Self::Changes(read) => read.read(snapshot),
        }
    }
}

fn check_safe_point(ts: TimeStamp, snapshot: &RegionSnapshot) -> Result<(), KeyError> {
    let safe_point = snapshot.safe_point();
    if ts < safe_point {
        return Err(KeyError::BelowSafePoint(format!(
            "version: {ts} is below the safe point {safe_point} of garbage collection; \
             `flotilla gc set-life` keeps versions longer"
        )));
    }
    Ok(())
}

/// The error for a read that the memory lock of `key` blocks.
fn memory_lock(concurrency: &dyn Concurrency, key: &Key, view: &ReadView) -> Option<KeyError> {
    let lock = concurrency.memory_lock(key).filter(|lock| view.is_blocked_by(key, lock))?;
    Some(KeyError::Locked { key: key.to_user(), lock: Box::new(lock) })
}
