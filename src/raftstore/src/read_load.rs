//! Counts what clients read from a region. Counting takes no lock; sampling skips when its lock is
//! taken.
//!
//! Each read gets a [`ReadMeter`], which is added to the region's [`ReadCounters`] at the end. The
//! store loop collects the counters regularly, for the region's load.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::work::{self, READ_REQUEST, SAMPLE_KEYS_MAX, SAMPLE_STRIDE};

/// Counts one read. Must stay on one thread.
#[derive(Debug, Default)]
pub struct ReadMeter {
    keys: Cell<u64>,
    bytes: Cell<u64>,
    /// The work for the keys, without that for the request.
    work: Cell<u64>,
    /// The work of the region since its last sampled key.
    unsampled_work: Cell<u64>,
    sample: RefCell<Vec<Bytes>>,
}

impl ReadMeter {
    /// The read looked up `key` and found a value of this size; 0 if there is none.
    pub fn count(&self, key: &[u8], value_bytes: usize) {
        let bytes = (key.len() + value_bytes) as u64;
        let work = work::of_read_key(bytes);
        self.keys.set(self.keys.get() + 1);
        self.bytes.set(self.bytes.get() + bytes);
        self.work.set(self.work.get() + work);

        let unsampled_work = self.unsampled_work.get() + work;
        if unsampled_work >= SAMPLE_STRIDE {
            self.sample.borrow_mut().push(Bytes::copy_from_slice(key));
        }
        self.unsampled_work.set(unsampled_work % SAMPLE_STRIDE);
    }
}

/// Reads since the counters were last collected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadLoad {
    /// Number of reads, of one key or many.
    pub(crate) reads: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) work: u64,
    /// Some of the newest keys. Each stands for about the same work.
    pub(crate) sample: VecDeque<Bytes>,
}

/// The read counters of one region.
#[derive(Debug, Default)]
pub(crate) struct ReadCounters {
    reads: AtomicU64,
    keys: AtomicU64,
    bytes: AtomicU64,
    work: AtomicU64,
    sample: Mutex<VecDeque<Bytes>>,
}

impl ReadCounters {
    /// Begins a read.
    pub(crate) fn meter(&self) -> ReadMeter {
        // The first reads are not sampled, so a region with few of them keeps no keys.
        let earlier_work = self.work.load(Ordering::Relaxed) % SAMPLE_STRIDE;
        ReadMeter { unsampled_work: Cell::new(earlier_work + READ_REQUEST), ..ReadMeter::default() }
    }

    /// Ends a read.
    pub(crate) fn add(&self, meter: ReadMeter) {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.keys.fetch_add(meter.keys.get(), Ordering::Relaxed);
        self.bytes.fetch_add(meter.bytes.get(), Ordering::Relaxed);
        self.work.fetch_add(READ_REQUEST + meter.work.get(), Ordering::Relaxed);
        let keys = meter.sample.into_inner();
        if !keys.is_empty()
            && let Some(mut sample) = self.sample.try_lock()
        {
            sample.extend(keys);
            let surplus = sample.len().saturating_sub(SAMPLE_KEYS_MAX);
            sample.drain(..surplus);
        }
    }

    /// Returns the reads since the last call, if there were any, and resets the counters.
    pub(crate) fn take(&self) -> Option<ReadLoad> {
        if self.reads.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let take = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed);
        Some(ReadLoad {
            sample: std::mem::take(&mut *self.sample.lock()),
            reads: take(&self.reads),
            keys: take(&self.keys),
            bytes: take(&self.bytes),
            work: take(&self.work),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_counted_and_some_keys_kept() {
        let counters = ReadCounters::default();
        assert_eq!(counters.take(), None);
        for i in 0..40 {
            let meter = counters.meter();
            meter.count(format!("k{i:02}").as_bytes(), 7);
            meter.count(b"abc", 0);
            counters.add(meter);
        }
        let load = counters.take().expect("something");
        assert_eq!((load.reads, load.keys, load.bytes), (40, 80, 40 * 13));
        assert_eq!(load.work, 40 * 2102);
        assert_eq!(load.sample, ["k16", "k33"]);
        assert_eq!(counters.take(), None);
    }

    #[test]
    fn a_long_read_is_sampled_along_its_way_and_the_newest_keys_are_kept() {
        let counters = ReadCounters::default();
        let meter = counters.meter();
        (0..200_000).for_each(|number| meter.count(format!("{number:06}").as_bytes(), 0));
        counters.add(meter);
        let sample = counters.take().expect("something").sample;
        assert_eq!(sample.len(), SAMPLE_KEYS_MAX);
        assert!(sample[0] > "100000" && sample[SAMPLE_KEYS_MAX - 1] > "199000", "{sample:?}");
    }
}
