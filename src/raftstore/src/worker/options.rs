//! Settings of the threads.

use std::time::Duration;

use super::router::RAFT_BYTES_QUEUED_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerOptions {
    /// Added to every sync of the log, to simulate a slow disk. Default none.
    pub log_sync_delay: Option<Duration>,
    /// Maximum number of log writes in flight. Beyond it the loop only collects inputs. A low
    /// number keeps batches large if the processor is the limit; a high one hides the latency of
    /// the disk. Default 4, at least 1.
    // With thousands of active regions, a lower limit is not faster.
    pub log_writes_in_flight_max: usize,
    /// Maximum number of inputs that are handled at once. Default 4096, at least 1.
    // With thousands of active regions, neither a lower nor a higher limit is faster.
    pub inputs_per_turn_max: usize,
    /// Has no effect: one thread applies all entries.
    pub apply_threads: usize,
    /// Bytes of entries in Raft messages that wait for the store loop; further messages are
    /// dropped. Default [`RAFT_BYTES_QUEUED_MAX`].
    pub raft_bytes_queued_max: usize,
}

impl Default for WorkerOptions {
    fn default() -> WorkerOptions {
        WorkerOptions {
            log_sync_delay: None,
            log_writes_in_flight_max: 4,
            inputs_per_turn_max: 4096,
            apply_threads: 1,
            raft_bytes_queued_max: RAFT_BYTES_QUEUED_MAX,
        }
    }
}
