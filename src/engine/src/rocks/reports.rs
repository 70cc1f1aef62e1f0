//! What readers and writers tell the cleaner.
//!
//! The work of an iterator is counted in comparisons of keys. That is the only counter of RocksDB
//! that includes the entries under a range tombstone of the same memtable or file.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rangemap::RangeSet;
use rocksdb::perf::{PerfContext, PerfMetric};

use crate::{Cf, KeyRange};

/// A movement with more comparisons than this has passed deleted entries. A seek needs about 50 for
/// each memtable, file of level 0 and other level; a deleted entry needs a few, or about 30 when a
/// memtable is read backwards.
pub(super) const SLOW_MOVEMENT_COMPARISONS: u64 = 2000;

/// The time that an iterator takes for each comparison.
const COMPARISON_NANOS: u64 = 20;

/// Bounds of the time that slow movements take in a column family until one causes a compaction.
const ALLOWANCE_MIN: Duration = Duration::from_millis(10);
const ALLOWANCE_MAX: Duration = Duration::from_secs(1);

thread_local! {
    static PERF_CONTEXT: PerfContext = PerfContext::default();
}

/// The comparisons of keys that this thread has made. RocksDB counts them by default.
pub(super) fn comparisons() -> u64 {
    PERF_CONTEXT.with(|context| context.metric(PerfMetric::UserKeyComparisonCount))
}

/// The blocks that this thread has read from files.
pub(super) fn block_reads() -> u64 {
    PERF_CONTEXT.with(|context| context.metric(PerfMetric::BlockReadCount))
}

#[derive(Debug, Default)]
pub(super) struct Reports {
    written_bytes: AtomicU64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    slow_reads: [SlowReads; Cf::COUNT],
    /// The ranges that got a range tombstone.
    deleted: [RangeSet<Bytes>; Cf::COUNT],
    is_closed: bool,
}

/// The slow movements in one column family since its last compaction for them.
#[derive(Debug, Default)]
struct SlowReads {
    spent: Duration,
    /// How long the last such compaction took. Slow movements may take as long before the next one.
    allowance: Duration,
    /// The keys passed by the movement that used up the allowance. So the chance of a range to be
    /// compacted is its share of the time spent.
    due: Option<KeyRange>,
}

impl Reports {
    pub(super) fn written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn range_deleted(&self, cf: Cf, start: Bytes, end: Bytes) {
        self.state.lock().deleted[cf.index()].insert(start..end);
    }

    /// Records a movement over `passed` that has needed [`SLOW_MOVEMENT_COMPARISONS`] or more.
    pub(super) fn slow_movement(&self, cf: Cf, passed: KeyRange, comparisons: u64) {
        let reads = &mut self.state.lock().slow_reads[cf.index()];
        reads.spent += Duration::from_nanos(comparisons.saturating_mul(COMPARISON_NANOS));
        if reads.due.is_none() && reads.spent >= reads.allowance.clamp(ALLOWANCE_MIN, ALLOWANCE_MAX)
        {
            reads.due = Some(passed);
            self.changed.notify_one();
        }
    }

    pub(super) fn take_deleted(&self) -> [RangeSet<Bytes>; Cf::COUNT] {
        std::mem::take(&mut self.state.lock().deleted)
    }

    /// The range that slow reads wait for. It stays due until [`Reports::compacted`].
    pub(super) fn due(&self, cf: Cf) -> Option<KeyRange> {
        self.state.lock().slow_reads[cf.index()].due.clone()
    }

    pub(super) fn compacted(&self, cf: Cf, took: Duration) {
        self.state.lock().slow_reads[cf.index()] =
            SlowReads { allowance: took, ..SlowReads::default() };
    }

    /// Waits until a range is due, at most for `timeout`. Returns false once the engine is closed.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let is_idle = |state: &mut State| {
            !state.is_closed && state.slow_reads.iter().all(|reads| reads.due.is_none())
        };
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, is_idle, timeout);
        !state.is_closed
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }
}
