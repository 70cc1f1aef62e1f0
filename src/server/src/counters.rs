//! Counters of a store process. They are created once and passed down; there are no global ones.

use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;

use metrics::{Counter, Distribution, Exposition, Histogram};
use parking_lot::Mutex;
use tokio::time::Instant;
use txn::KeyError;

use crate::attribution::{LockHolders, ProblemTable};
use crate::read_pool::DiskWaits;

metrics::counters! {
    /// The counters of the key-value services.
    pub(crate) struct Counters {
        /// Reads served under the leader's lease.
        reads_by_lease,
        /// Reads for which a quorum confirmed the leadership.
        reads_by_quorum,
        /// The part of `reads_by_quorum` that needed no ping, because another node forwarded it.
        reads_by_forwarded_support,
        /// Reads that continued on a read thread.
        long_reads,
        /// Reads and commands that continued on a disk thread, because data were not in memory.
        disk_reads,
        /// Raw writes proposed.
        writes,
        /// Changed raw keys returned to continuous backups.
        raw_changed_keys,
        /// Pages of raw keys scanned for continuous backups, because their changes were not known.
        raw_rescan_pages,
        /// Raw keys returned by such scans.
        raw_rescan_keys,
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
        /// Requests that failed because another client had changed a key, or closed a deadlock.
        request_conflicts,
        /// Requests that met a lock, or waited for another write to the same key.
        request_waits,
        /// Requests that took 100 ms or more in the store, without a conflict or a wait.
        slow_requests,
    }
    unlisted {
        /// The part of `reads_by_quorum` that has run. The watchdog takes it as progress.
        pub(crate) permitted_reads_run: Counter,
        /// The waits of the disk threads and the prefetch threads, for the watchdog.
        pub(crate) disk_waits: DiskWaits,
        /// Write records that were proposed here. The pace of garbage collection follows it.
        pub(crate) future_garbage: Counter,
        /// [`raftstore::scan::expiry_work`] of the writes proposed here. The pace of expiry follows
        /// it.
        pub(crate) future_expiries: Counter,
        /// The last error about corrupt data.
        last_corruption: Mutex<String>,
        pub(crate) request_times: RequestTimes,
        pub(crate) problem_table: ProblemTable,
        pub(crate) lock_holders: LockHolders,
        /// Whether the cluster has [`proto::cluster_version::Feature::HiddenPrimaries`].
        pub(crate) hides_primaries: AtomicBool,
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

/// How the status page counts a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Read,
    Write,
    /// Maintenance, and work on locks, which may wait for other clients.
    Other,
}

/// A response; its type identifies the method.
pub(crate) trait Timed {
    /// The position of the method in the table of requests.
    const METHOD: usize;
    /// The name of the method in that table.
    const NAME: &str;
}

/// Room for the methods in the table of requests, which this module cannot import.
pub(crate) const METHODS_MAX: usize = 64;

/// Microseconds on a monotonic clock.
pub(crate) fn now_us() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed().as_micros() as u64
}

/// How long requests take: one histogram for each method, shared by unary calls and streams.
#[derive(Debug)]
pub(crate) struct RequestTimes(Vec<Histogram>);

impl Default for RequestTimes {
    fn default() -> RequestTimes {
        RequestTimes((0..METHODS_MAX).map(|_| Histogram::default()).collect())
    }
}

impl RequestTimes {
    pub(crate) fn record<R: Timed>(&self, took_us: u64) {
        self.0[R::METHOD].record(took_us);
    }

    /// Records a request when the timer is dropped, so also one that its client gave up.
    pub(crate) fn start<R: Timed>(&self) -> Timer<'_> {
        Timer { histogram: &self.0[R::METHOD], started: Instant::now() }
    }

    pub(crate) fn of_class(&self, methods: &[(&str, Class)], class: Class) -> Distribution {
        let methods = methods.iter().zip(&self.0).filter(|((_, of), _)| *of == class);
        methods.fold(Distribution::default(), |sum, (_, times)| sum.plus(&times.distribution()))
    }

    /// Leaves out methods that were never called.
    pub(crate) fn expose(&self, methods: &[(&str, Class)], page: &mut Exposition) {
        for ((name, _), times) in methods.iter().zip(&self.0) {
            if times.distribution().count() > 0 {
                page.request_durations(name, times);
            }
        }
    }
}

pub(crate) struct Timer<'a> {
    histogram: &'a Histogram,
    started: Instant,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.histogram.record_duration(self.started.elapsed());
    }
}
