//! Types that the whole crate uses: errors, and the state that all links and snapshot streams of a
//! store share.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use proto::flotillapb::Incarnations;
use proto::ids::StoreId;
use raftstore::snapshot::TokenBucket;
use raftstore::{Identity, Instant};
use security::Security;
use tokio::runtime::Handle;

use crate::resolve::AddressCache;

/// Keeps out senders that have the right ids but other data: a store that was started from an older
/// copy, or a scheduler of an earlier cluster with the same names.
pub trait IncarnationCheck: Send + Sync + 'static {
    /// What this store sends when it opens a Raft stream.
    fn own(&self) -> Incarnations;

    /// Why the stream of another store is refused, if it is. May block.
    fn refusal(&self, store: StoreId, theirs: &Incarnations) -> Option<String>;
}

/// A callback for stores to which messages could not be delivered.
pub type OnUnreachable = Arc<dyn Fn(StoreId) + Send + Sync>;

/// Why something could not be sent.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The address of the store is unknown.
    #[error("store address not found: {0}")]
    NoAddress(String),
    /// No connection to the store's address could be made.
    #[error("{address}: {reason}")]
    Unreachable {
        /// The address that was tried.
        address: String,
        /// The connection error.
        reason: String,
    },
    /// The receiver refused the stream, or the connection broke.
    #[error("{}: {}", .0.code(), .0.message())]
    Refused(Box<tonic::Status>),
    /// The receiver ended the stream.
    #[error("the receiver ended the stream")]
    Ended,
    /// The receiver did not accept data, or did not respond, in time.
    #[error("timed out")]
    TimedOut,
    /// The snapshot could not be read from the engine.
    #[error("snapshot cannot be read: {0}")]
    Source(String),
}

/// The state that all links and snapshot streams share.
pub(crate) struct Shared {
    pub(crate) identity: Identity,
    pub(crate) incarnations: OnceLock<Arc<dyn IncarnationCheck>>,
    pub(crate) role: admission::NodeRole,
    pub(crate) security: Security,
    pub(crate) addresses: AddressCache,
    pub(crate) on_unreachable: OnUnreachable,
    pub(crate) runtime: Handle,
    pub(crate) rate_limiter: RateLimiter,
    pub(crate) counters: Arc<Counters>,
    pub(crate) log: slog::Logger,
}

metrics::counters! {
    /// The counters of a store's transport, for sending and receiving.
    pub struct Counters {
        /// Messages sent by the transport.
        messages_sent,
        /// Batches of messages sent by the transport.
        message_batches_sent,
        /// Messages dropped by the transport.
        messages_dropped,
        /// Messages received by the transport.
        messages_received,
        /// Connections for Raft messages that failed.
        connections_failed,
        /// Incoming Raft or snapshot streams that were refused.
        streams_refused,
        /// Snapshots sent.
        snapshots_sent,
        /// Snapshots received.
        snapshots_received,
        /// Snapshot transfers that failed.
        snapshots_failed,
        /// Bytes of snapshots sent.
        snapshot_bytes_sent,
        /// Bytes of snapshots received.
        snapshot_bytes_received,
    }
}

/// Bytes that may pass at once before the limit takes effect.
const BURST_BYTES: u64 = 4 << 20;

/// Limits the rate of snapshots, so that they do not delay Raft messages. A store has one limiter
/// for all snapshots it sends and one for all it receives. Clones share their state.
#[derive(Clone, Debug)]
pub struct RateLimiter {
    bucket: Arc<Mutex<TokenBucket>>,
    origin: tokio::time::Instant,
}

impl RateLimiter {
    /// Allows `bytes_per_second` on average; 0 means no limit.
    pub fn new(bytes_per_second: u64) -> RateLimiter {
        let bucket = Arc::new(Mutex::new(TokenBucket::new(bytes_per_second, BURST_BYTES)));
        RateLimiter { bucket, origin: tokio::time::Instant::now() }
    }

    /// Returns how long to wait before another `bytes` may pass.
    pub(crate) fn take(&self, bytes: usize) -> Duration {
        let since = u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.bucket.lock().take(bytes as u64, Instant::from_ns(since))
    }
}
