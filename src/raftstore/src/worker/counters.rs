//! What the threads have done since they started, for metrics, the status page and benchmarks.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Exposition, Histogram};

/// Durations and queue lengths. A thread records the length of its queue when it takes work.
#[derive(Debug, Default)]
pub struct Histograms {
    pub log_sync: Histogram,
    pub(super) store_queue: Histogram,
    pub(super) log_queue: Histogram,
    pub(super) apply_queue: Histogram,
}

impl Histograms {
    /// Ends with the queues, so that the caller can add its own.
    pub fn expose(&self, page: &mut Exposition) {
        page.histogram("log_sync_duration_seconds", None, &self.log_sync);
        page.histogram("queue_length", Some(("queue", "store")), &self.store_queue);
        page.histogram("queue_length", Some(("queue", "log")), &self.log_queue);
        page.histogram("queue_length", Some(("queue", "apply")), &self.apply_queue);
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters that only grow; shared by the threads.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub(super) $name: AtomicU64,)*
            pub(super) histograms: Histograms,
        }

        /// The values of [`Counters`] at one time.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct CountersView {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// Each value is read separately, so they may be slightly inconsistent.
            pub fn view(&self) -> CountersView {
                CountersView { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }

        impl CountersView {
            pub fn pairs(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }
    };
}

counters! {
    /// Inputs handled by the store loop.
    inputs,
    /// Rounds of the store loop that had output.
    turns,
    /// Raft messages dropped because too many were waiting.
    raft_messages_dropped,
    /// Log writes requested by the store.
    log_writes,
    /// Engine writes for the log. One engine write merges all log writes that are waiting.
    log_batches,
    /// Syncs of the log.
    log_syncs,
    log_bytes,
    /// Calls of the applier. Each usually makes one engine write.
    apply_batches,
    /// Entries given to the applier.
    applied_entries,
    /// Client requests answered by the applier.
    replies,
    snapshots_installed,
    /// Regions read by the scanner.
    scans,
    /// Faults that an operator must learn of; the log tells which.
    alarms,
}

pub(super) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
