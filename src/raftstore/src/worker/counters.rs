//! What the threads have done since they started, for metrics, the status page and benchmarks.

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
    /// Adds the queues last, so that the caller can append its own.
    pub fn expose(&self, page: &mut Exposition) {
        page.histogram(
            "log_sync_duration_seconds",
            "Time of a disk sync of the Raft log.",
            None,
            &self.log_sync,
        );
        page.queue_lengths("store", &self.store_queue);
        page.queue_lengths("log", &self.log_queue);
        page.queue_lengths("apply", &self.apply_queue);
    }
}

metrics::counters! {
    /// The counters that the threads share.
    pub struct Counters {
        /// Inputs handled by the store loop.
        inputs,
        /// Rounds of the store loop that had output.
        turns,
        /// Received Raft messages dropped because the queue was full.
        raft_messages_dropped,
        /// Writes to the Raft log.
        log_writes,
        /// Engine writes for the Raft log; each merges the waiting writes.
        log_batches,
        /// Disk syncs of the Raft log.
        log_syncs,
        /// Bytes written to the Raft log.
        log_bytes,
        /// Batches of tasks run by the applier.
        apply_batches,
        /// Log entries given to the applier.
        applied_entries,
        /// Times that a region's entries waited while other threads read their data from disk.
        apply_prefetches,
        /// Entries for which the applier itself waited for the disk, after two prefetches.
        apply_disk_waits,
        /// Requests answered by the applier.
        replies,
        /// Snapshots installed.
        snapshots_installed,
        /// Regions read for their size, split keys or hash.
        scans,
        /// Faults that need an administrator; the log names them.
        alarms,
    }
    unlisted {
        pub(super) histograms: Histograms,
    }
}
