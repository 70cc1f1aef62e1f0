//! The limits of requests, and the sizes and intervals of a gateway's own work.

use std::time::Duration;

/// With the prefix and a lease's id, a key still fits the limit of the stores.
pub const KEY_BYTES_MAX: usize = 8_000;
/// The change that replaces such a value by another stays below [`Limits::change_weight_max`].
pub(crate) const VALUE_BYTES_MAX: usize = 24 << 20;
/// An event may have a key and a value of this size twice, and is one value of a store.
const PIECE_BYTES_MAX: usize = proto::limits::VALUE_BYTES_MAX / 2 - 2 * KEY_BYTES_MAX;
/// A stored revision or counter above this is damaged. Counting on from it cannot overflow.
pub(crate) const STORED_NUMBER_MAX: i64 = 3 << 61;

/// The simulator makes these small. A *weight* is the size of an encoding in bytes, plus a fixed
/// amount for the memory of each event, row and record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The size of a request that writes.
    pub request_bytes_max: usize,
    /// The operations of a transaction.
    pub txn_ops_max: usize,
    /// No put may take the newest keys and values beyond this size.
    pub quota_bytes: Option<u64>,
    /// The weight of the changes of one request. With that of a batch, it keeps a record and its
    /// rows below the limits of a transaction.
    pub change_weight_max: u64,
    /// A batch takes no further request once it has this weight.
    pub batch_weight: u64,
    /// A record, or a response of a watch, is cut into parts of about this size.
    pub part_bytes: usize,
    /// The log is applied as soon as this weight of it is waiting.
    pub apply_weight: u64,
    /// While more than this weight is not applied, a gateway with a record in it writes no other.
    /// It still writes renewals of leases, up to half of this weight. The default holds two of the
    /// largest records, so that no write waits until a single one is applied.
    pub backlog_weight_max: u64,
    /// This weight of the log stays in memory, for watches and reads of old revisions.
    pub history_weight: u64,
    /// The share of the rows in the cache. They may also use what the blobs leave free.
    pub cache_weight: u64,
    /// The memory of the index of keys.
    pub index_weight: u64,
    /// The index loads and evicts about this many rows together.
    pub index_segment_rows: usize,
    /// A value of this size or more is stored once, as a blob. A smaller one is copied into its row
    /// and its events, which saves a key when it is written, and a request when it is read.
    pub blob_bytes_min: usize,
    /// A blob above this size is stored in several pieces.
    pub piece_bytes_max: usize,
    /// The share of the blobs in the cache. They may also use what the rows leave free.
    pub blob_cache_weight: u64,
    /// The size of a result that is not streamed, and so is held in memory.
    pub result_bytes_max: usize,
    /// The expected size of all large pages that the reads of clients await from the stores.
    pub scan_window_bytes: u32,
    /// One step of a watch reads about this weight of the log, and keeps an eighth at most.
    pub watch_step_weight: u64,
    /// A watch is cancelled as compacted if it would hold more than this of one large deletion.
    pub watched_revision_weight_max: u64,
    /// One transaction of the trim looks at this many keys.
    pub trim_keys: usize,
    pub trim_interval: Duration,
    /// Without a compaction, the trim waits until this weight of the log has been applied.
    pub trim_weight: u64,
    /// A smaller weight is trimmed after this time.
    pub trim_delay: Duration,
    /// One transaction of a repair looks at this many keys.
    pub repair_keys: usize,
    /// A repair grants this time to a lease of which only keys are left.
    pub lost_lease_seconds: i64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            request_bytes_max: 3 << 19,
            txn_ops_max: 128,
            quota_bytes: None,
            change_weight_max: 56 << 20,
            batch_weight: 1 << 20,
            part_bytes: 1 << 20,
            apply_weight: 4 << 20,
            backlog_weight_max: 128 << 20,
            history_weight: 32 << 20,
            cache_weight: 64 << 20,
            index_weight: 192 << 20,
            index_segment_rows: 256,
            blob_bytes_min: 2 << 10,
            piece_bytes_max: PIECE_BYTES_MAX,
            blob_cache_weight: 96 << 20,
            result_bytes_max: 512 << 20,
            scan_window_bytes: 32 << 20,
            watch_step_weight: 8 << 20,
            watched_revision_weight_max: 128 << 20,
            trim_keys: 4096,
            trim_interval: Duration::from_secs(10),
            trim_weight: 1 << 20,
            trim_delay: Duration::from_secs(600),
            repair_keys: 2048,
            lost_lease_seconds: 60,
        }
    }
}
