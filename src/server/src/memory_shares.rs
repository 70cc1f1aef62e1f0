//! Divides `memory_budget_bytes` among the parts of a store that hold data.
//!
//! The queues fill up under different faults, so their shares overlap. What is left is for the
//! program, connections, regions, the copies of a write on its way, and the allocators.

/// What a busy store needs whatever its budget is: the program, threads, buffers of connections.
const BASE_BYTES: usize = 64 << 20;
/// With less, most of the engine's work is flushing.
const ENGINE_BYTES_MIN: usize = 16 << 20;
/// Room for a few messages of the usual maximum size.
const QUEUE_BYTES_MIN: usize = 4 << 20;
/// Room for a few requests of the largest usual size.
const CALLS_BYTES_MIN: usize = 96 << 20;
/// Twice the default size of a region.
const BATCH_RESULT_BYTES_MIN: usize = 128 << 20;

/// Bytes for each part. A single request, entry or response may exceed its share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryShares {
    /// The block cache and the memtables.
    #[cfg_attr(
        not(feature = "rocksdb"),
        expect(dead_code, reason = "data in memory have no limit")
    )]
    pub(crate) engine: usize,
    /// Applied entries, kept for followers that lag.
    pub(crate) entry_caches: usize,
    /// Entries that wait for the applier; twice as much with those that wait for the disk.
    pub(crate) unapplied: usize,
    /// Raft messages that wait for the store loop; as much again for those to each other store.
    pub(crate) raft_messages: usize,
    /// Calls of clients, from their first byte until their responses are sent, with their results.
    pub(crate) calls: usize,
    /// The result of one request for many keys or ranges.
    pub(crate) batch_result: usize,
}

impl MemoryShares {
    pub(crate) fn new(budget_bytes: usize) -> MemoryShares {
        let queue = |divisor: usize| (budget_bytes / divisor).max(QUEUE_BYTES_MIN);
        MemoryShares {
            engine: (budget_bytes.saturating_sub(BASE_BYTES) / 5 * 2).max(ENGINE_BYTES_MIN),
            entry_caches: budget_bytes / 64,
            unapplied: queue(32),
            raft_messages: queue(16),
            calls: (budget_bytes / 2).max(CALLS_BYTES_MIN),
            batch_result: (budget_bytes / 3).max(BATCH_RESULT_BYTES_MIN),
        }
    }
}
