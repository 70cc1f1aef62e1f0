//! Why the scheduler refuses a request, classified by how the client can react.

use proto::ids::{RegionId, StoreId};

/// The request was refused; nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request itself is invalid.
    #[error("{field}: {reason}")]
    Invalid {
        field: &'static str,
        /// The problem, with the limit if there is one.
        reason: String,
    },
    #[error("store {0} is not registered")]
    StoreUnknown(StoreId),
    /// The store was removed for good; an empty data directory gets a new id.
    #[error(
        "store {0} was removed from the cluster for good; to add its machine again, start it with \
         an empty data directory"
    )]
    StoreTombstone(StoreId),
    /// A live store has this address.
    #[error(
        "address {address} belongs to store {holder}, heard of {age_ms} ms ago; \
         stop it or give store {store} another address; \
         if store {holder} is gone for good, say: flotilla store replace {holder}"
    )]
    AddressTaken {
        address: String,
        /// The store that has the address.
        holder: StoreId,
        /// The store that asked for it.
        store: StoreId,
        /// Milliseconds since the holder's last heartbeat.
        age_ms: u64,
    },
    /// Another store registered with this store's address while this one was silent.
    #[error(
        "store {0} has no address: another store was started at the one it had; \
         start it again, at an address of its own"
    )]
    AddressLost(StoreId),
    /// A store registers from a data directory that it has not used last.
    #[error(
        "the data directory is an older copy of the one of store {0}, so it must not serve; \
         start it again, then it is checked before it serves"
    )]
    DirectoryCopied(StoreId),
    /// The store's record was written by an earlier version, or by `store restore`.
    #[error("the current start of store {0} is not registered")]
    StartUnknown(StoreId),
    /// A later process has registered under the id of this one.
    #[error("store {store} was started a second time, at {address}")]
    StartedAgain {
        store: StoreId,
        /// The address of the later process.
        address: String,
    },
    /// The heartbeat is older than the known state of the region.
    #[error("region {region}: the report is stale: {reason}")]
    RegionStale {
        region: RegionId,
        /// Which comparison failed.
        reason: String,
    },
    #[error("region {0} is not known")]
    RegionUnknown(RegionId),
    #[error("no region is known that holds the key {0}")]
    KeyUnknown(String),
    /// A range of keys is only partly known. The field is the first missing key.
    #[error("no region is known that holds the keys from {0} on")]
    RangeNotCovered(String),
    /// The safe point has passed the timestamp of a barrier.
    #[error(
        "the barrier {barrier:?} comes too late: the safe point is at {safe_point} already; \
         `flotilla gc set-life` keeps versions longer"
    )]
    BelowSafePoint { barrier: String, safe_point: u64 },
    #[error("the request is for cluster {asked}, this is cluster {ours}")]
    OtherCluster { asked: u64, ours: u64 },
    /// The request is valid but cannot be executed in the current state.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    pub(super) fn invalid(field: &'static str, reason: impl ToString) -> Self {
        Self::Invalid { field, reason: reason.to_string() }
    }
}

pub(super) fn refused<T>(reason: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(reason.into()))
}

/// Refuses a field whose length is not within `allowed`.
pub(super) fn check_length(
    field: &'static str,
    value: impl AsRef<[u8]>,
    allowed: std::ops::RangeInclusive<usize>,
) -> Result<(), Error> {
    let length = value.as_ref().len();
    if allowed.contains(&length) {
        return Ok(());
    }
    let reason = format!("{length} bytes, not {} to {}", allowed.start(), allowed.end());
    Err(Error::invalid(field, reason))
}
