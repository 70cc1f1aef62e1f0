//! Counters of a store process. They are created once and passed down; there are no global ones.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::Histogram;
use parking_lot::Mutex;
use txn::KeyError;

use crate::request_times::RequestTimes;

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn increment(&self) {
        self.add(1);
    }

    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The counters of the key-value services.
#[derive(Debug, Default)]
pub struct Counters {
    /// Reads served under the leader's lease, on the network thread.
    pub reads_by_lease: Counter,
    /// Reads for which a quorum confirmed leadership (ReadIndex).
    pub reads_by_quorum: Counter,
    /// Those of them that have run. It shows the watchdog progress, and is no metric.
    pub permitted_reads_run: Counter,
    /// Reads that took too long for a network thread and went on on a read thread.
    pub long_reads: Counter,
    /// Writes proposed to the store.
    pub writes: Counter,
    pub txn_commands: Counter,
    /// Steps of transactional commands that ran on the transaction worker.
    pub txn_hops: Counter,
    /// Batches of keys searched for old versions.
    pub gc_pieces: Counter,
    /// Keys whose old versions were removed.
    pub gc_keys: Counter,
    /// Locks of old transactions that this store resolved while it advanced the safe point.
    pub gc_locks: Counter,
    /// Invalid requests, refused whichever store is asked.
    pub requests_refused: Counter,
    /// Requests answered with a region error.
    pub region_errors: Counter,
    /// Requests that needed a key whose stored transactional data are corrupt.
    pub corrupt_keys: Counter,
    /// Write records that were proposed here. The pace of garbage collection follows it.
    pub(crate) future_garbage: Counter,
    /// [`raftstore::scan::expiry_work`] of the writes proposed here. The pace of expiry follows it.
    pub(crate) future_expiries: Counter,
    /// The last error about corrupt data.
    last_corruption: Mutex<String>,
    pub(crate) request_times: RequestTimes,
    /// Jobs that the transaction worker finds when it takes work.
    pub(crate) txn_queue: Histogram,
    /// Lag of the followers of the regions led here, at each scrape.
    pub(crate) follower_lag: Histogram,
}

impl Counters {
    /// Counts the error if it is about corrupt data. The error is logged later
    /// ([`Counters::last_corruption`]).
    pub(crate) fn report_corruption(&self, error: &KeyError) {
        if let KeyError::Corrupt(what) = error {
            self.corrupt_keys.increment();
            self.last_corruption.lock().clone_from(what);
        }
    }

    pub(crate) fn last_corruption(&self) -> String {
        self.last_corruption.lock().clone()
    }

    /// The counters under their metric names.
    pub fn list(&self) -> [(&'static str, u64); 12] {
        [
            ("reads_by_lease", self.reads_by_lease.get()),
            ("reads_by_quorum", self.reads_by_quorum.get()),
            ("long_reads", self.long_reads.get()),
            ("writes", self.writes.get()),
            ("txn_commands", self.txn_commands.get()),
            ("txn_hops", self.txn_hops.get()),
            ("gc_pieces", self.gc_pieces.get()),
            ("gc_keys", self.gc_keys.get()),
            ("gc_locks", self.gc_locks.get()),
            ("requests_refused", self.requests_refused.get()),
            ("region_errors", self.region_errors.get()),
            ("corrupt_keys", self.corrupt_keys.get()),
        ]
    }
}
