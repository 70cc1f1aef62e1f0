//! Why a read of a region failed.

use bytes::Bytes;
use raftstore::RegionError;

use crate::limits::InvalidRequest;

#[derive(Debug)]
pub(crate) enum ReadError {
    /// Clients retry, perhaps at another store.
    Region(RegionError),
    /// Final: the same request fails everywhere.
    Invalid(InvalidRequest),
    /// The engine failed; the store must stop.
    Engine(engine::Error),
    /// The read takes too long for a network thread.
    Interrupted,
    /// The calls under way leave no memory for the result.
    Overloaded,
}

impl ReadError {
    /// Converts an error of the transaction layer. `not_in_region` adds the region's range to the
    /// error about a key outside of it.
    pub(crate) fn from_txn(
        error: txn::Error,
        not_in_region: impl FnOnce(Bytes) -> RegionError,
    ) -> ReadError {
        match error {
            txn::Error::Engine(error) => error.into(),
            // The replicas are identical, so stopping this store would only stop the next one.
            txn::Error::Corrupt { .. } => {
                ReadError::Region(RegionError::Refused { reason: error.to_string() })
            }
            txn::Error::KeyNotInRegion { key } => ReadError::Region(not_in_region(key)),
            txn::Error::NoMemory => ReadError::Overloaded,
        }
    }
}

impl From<RegionError> for ReadError {
    fn from(error: RegionError) -> ReadError {
        ReadError::Region(error)
    }
}

impl From<InvalidRequest> for ReadError {
    fn from(invalid: InvalidRequest) -> ReadError {
        ReadError::Invalid(invalid)
    }
}

impl From<engine::Error> for ReadError {
    fn from(error: engine::Error) -> ReadError {
        match error {
            engine::Error::Interrupted => ReadError::Interrupted,
            failure => ReadError::Engine(failure),
        }
    }
}
