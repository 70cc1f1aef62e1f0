//! Limits of requests and messages. A write that exceeds one is refused with an error that names
//! the field and the limit; limits of reads are for the client library of this project.

/// Maximum bytes of a user key.
pub const KEY_BYTES_MAX: usize = 8 << 10;

/// Maximum bytes of a value, including one extended by appends.
pub const VALUE_BYTES_MAX: usize = 6 << 20;

/// Milliseconds for which a region keeps a session that is not used, unless it has too many.
pub const SESSION_LIFE_MS: u64 = 3_600_000;

/// Maximum milliseconds between an attempt that may have been applied and its last retry. Far below
/// [`SESSION_LIFE_MS`]: after the session has expired, a merge can bring an older record of it.
pub const SESSION_RETRY_MS_MAX: u64 = SESSION_LIFE_MS / 2;

/// Maximum number of mutations that the client library sends in one request.
pub const BATCH_OPS_MAX: usize = 16 << 10;

/// Maximum number of keys that the client library sends in one batched read.
pub const BATCH_GET_KEYS_MAX: usize = 128 << 10;

/// Maximum number of keys in ranges that a store validates for a commit in one phase. It holds the
/// commit's latches meanwhile.
pub const VALIDATED_KEYS_MAX: usize = 1_000;

/// Maximum number of pairs that the client library requests per scanned range.
pub const SCAN_LIMIT_MAX: u32 = 10_240;

/// Maximum bytes of keys and values in one write request.
pub const WRITE_BYTES_MAX: usize = 8 << 20;

/// Maximum bytes of the locks of one transactional request: their keys and values, and the copy of
/// the primary key that each lock holds.
pub const LOCK_BYTES_MAX: usize = 16 << 20;

/// Maximum encoded bytes of one Raft log entry. A transactional write holds each key up to three
/// times, and a raw one has about 20 bytes beside each key. An entry fits a message between stores.
pub const ENTRY_BYTES_MAX: usize = GRPC_REQUEST_BYTES_MAX - (2 << 20);

/// Maximum bytes of a gRPC message between stores.
pub const GRPC_REQUEST_BYTES_MAX: usize = 32 << 20;

/// Maximum number of requests that the client library sends in one `BatchCommandsRequest`.
pub const BATCH_COMMANDS_MAX: usize = 4 << 10;

/// Milliseconds after which a store answers a `WaitForWrite` although nothing was written.
pub const WAIT_FOR_WRITE_MS: u64 = 20_000;

/// Maximum bytes of data in one chunk of a snapshot stream.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1 << 20;

/// The low bits of a timestamp, which count within one millisecond. The others are Unix
/// milliseconds.
pub const LOGICAL_BITS: u32 = 18;

/// Maximum number of timestamps in one TSO request: those of one physical millisecond, except the
/// first.
pub const TSO_COUNT_MAX: u32 = (1 << LOGICAL_BITS) - 1;

/// Maximum bytes of a store's address.
pub const ADDRESS_BYTES_MAX: usize = 256;

/// Maximum number of labels of a store.
pub const STORE_LABELS_MAX: usize = 32;

/// Maximum number of peers of a region in a received message.
pub const REGION_PEERS_MAX: usize = 64;
