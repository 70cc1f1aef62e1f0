//! Counters of a store process. They are created once and passed down; there are no global ones.

use metrics::{Counter, Histogram};
use parking_lot::Mutex;
use txn::KeyError;

use crate::request_times::RequestTimes;

metrics::counters! {
    /// The counters of the key-value services.
    pub struct Counters {
        /// Reads served under the leader's lease.
        reads_by_lease,
        /// Reads for which a quorum confirmed the leadership.
        reads_by_quorum,
        /// Reads that continued on a read thread.
        long_reads,
        /// Raw writes proposed.
        writes,
        /// Transactional commands.
        txn_commands,
        /// Steps of commands that ran on the transaction worker.
        txn_hops,
        /// Batches of keys searched for old versions.
        gc_pieces,
        /// Keys whose old versions were removed.
        gc_keys,
        /// Locks of old transactions resolved by garbage collection.
        gc_locks,
        /// Invalid requests.
        requests_refused,
        /// Requests answered with a region error.
        region_errors,
        /// Requests that met corrupt transactional data.
        corrupt_keys,
    }
    unlisted {
        /// The part of `reads_by_quorum` that has run. The watchdog takes it as progress.
        pub(crate) permitted_reads_run: Counter,
        /// Write records that were proposed here. The pace of garbage collection follows it.
        pub(crate) future_garbage: Counter,
        /// [`raftstore::scan::expiry_work`] of the writes proposed here. The pace of expiry follows
        /// it.
        pub(crate) future_expiries: Counter,
        /// The last error about corrupt data.
        last_corruption: Mutex<String>,
        pub(crate) request_times: RequestTimes,
        /// Jobs that the transaction worker finds when it takes work.
        pub(crate) txn_queue: Histogram,
        /// Lag of the followers of the regions led here, at each scrape.
        pub(crate) follower_lag: Histogram,
    }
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
}
