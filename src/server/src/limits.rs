//! Limits on requests, checked before anything is read or proposed.
//!
//! The numbers are in `proto::limits`, so that clients can check before they send. Every error
//! names the field, the value received, and the limit with its name.
//!
//! An [`InvalidRequest`] is final: the same request fails at every store. It is not reported as a
//! region error, so clients do not look for another leader.
//!
//! Tests: `kv/tests/invalid_requests.rs`.

use proto::limits;
use raftstore::keys::RawCf;

/// Bytes of keys and values in one response to the client library of this project, which asks for
/// the rest. Other clients get results of any size, as from TiKV.
pub(crate) const REPLY_BYTES_MAX: usize = (4 << 20) - (128 << 10);

/// Bytes of one gRPC message from a client. TiKV has no limit; the largest message of its clients
/// has 128 commands of up to 8 MiB. A compressed message must fit the memory for calls.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 30;

/// Bytes of a raw key of API version 2: the longest whose encoding is a valid key.
const V2_KEY_BYTES_MAX: usize = limits::KEY_BYTES_MAX / 9 * 8 - 1;
const _: () = assert!(proto::codec::encoded_len(V2_KEY_BYTES_MAX) <= limits::KEY_BYTES_MAX);

/// Characters of an unknown column family's name that the error repeats.
const CF_NAME_CHARS_MAX: usize = 32;

/// A request that no store serves.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRequest {
    #[error("{field} is empty")]
    EmptyField { field: &'static str },
    #[error("{field} is {got} {unit}, the limit is {max} ({limit})")]
    LimitExceeded {
        field: &'static str,
        got: u64,
        unit: &'static str,
        limit: &'static str,
        max: u64,
    },
    /// The result does not fit into one response. It is not truncated: the client would take a part
    /// for the whole.
    #[error("{rpc}: the result exceeds {max} bytes ({limit}), ask for fewer rows or keys")]
    ReplyTooLarge { rpc: &'static str, limit: &'static str, max: u64 },
    #[error("cf {name:?} is unknown: it is one of \"\", \"default\", \"lock\", \"write\"")]
    UnknownCf {
        /// The name is truncated to [`CF_NAME_CHARS_MAX`].
        name: String,
    },
    #[error("context.api_version {got} is unknown: it is one of 0 (V1), 1 (V1TTL), 2 (V2)")]
    UnknownApiVersion { got: i32 },
    #[error("the request is for cluster {got}, this store belongs to cluster {actual}")]
    ClusterMismatch { got: u64, actual: u64 },
    #[error("{field}: the range ends before it starts")]
    InvertedRange { field: &'static str },
    #[error("{reason}")]
    PermissionDenied { reason: String },
    #[error("{what} is not supported")]
    Unsupported { what: &'static str },
    #[error("{field} has {got} entries for {expected} keys")]
    LengthMismatch { field: &'static str, got: usize, expected: usize },
    #[error("{field} is missing or of an unknown kind")]
    Missing { field: &'static str },
}

impl InvalidRequest {
    pub(crate) fn reply_too_large(rpc: &'static str) -> InvalidRequest {
        let limit = "REPLY_BYTES_MAX";
        let max = REPLY_BYTES_MAX as u64;
        InvalidRequest::ReplyTooLarge { rpc, limit, max }
    }

    /// The result for many keys or ranges exceeds `max`.
    pub(crate) fn batch_too_large(rpc: &'static str, max: usize) -> InvalidRequest {
        InvalidRequest::ReplyTooLarge {
            rpc,
            limit: "a third of memory_budget_bytes",
            max: max as u64,
        }
    }
}

/// Checks the length of a key. `field` is its name in the request.
pub(crate) fn check_key(field: &'static str, key: &[u8]) -> Result<(), InvalidRequest> {
    check_max(field, key.len(), "bytes", "KEY_BYTES_MAX", limits::KEY_BYTES_MAX)
}

/// Checks the length of a raw key of API version 2, which is stored encoded.
pub(crate) fn check_v2_key(field: &'static str, key: &[u8]) -> Result<(), InvalidRequest> {
    check_max(field, key.len(), "bytes", "KEY_BYTES_MAX in API version 2", V2_KEY_BYTES_MAX)
}

/// Checks the length of a value, which may be empty.
pub(crate) fn check_value(field: &'static str, value: &[u8]) -> Result<(), InvalidRequest> {
    check_max(field, value.len(), "bytes", "VALUE_BYTES_MAX", limits::VALUE_BYTES_MAX)
}

/// Checks that a write has mutations.
pub(crate) fn check_not_empty(field: &'static str, count: usize) -> Result<(), InvalidRequest> {
    if count == 0 { Err(InvalidRequest::EmptyField { field }) } else { Ok(()) }
}

/// Checks the total size of a request's mutations, which become one log entry.
pub(crate) fn check_write_bytes(field: &'static str, bytes: usize) -> Result<(), InvalidRequest> {
    check_max(field, bytes, "bytes", "WRITE_BYTES_MAX", limits::WRITE_BYTES_MAX)
}

/// Checks the order of a range's bounds; an empty end is unbounded.
pub(crate) fn check_bounds(start_key: &[u8], end_key: &[u8]) -> Result<(), InvalidRequest> {
    if !end_key.is_empty() && start_key > end_key {
        return Err(InvalidRequest::InvertedRange { field: "end_key" });
    }
    Ok(())
}

/// Parses the name of a column family.
pub(crate) fn check_cf(name: &str) -> Result<RawCf, InvalidRequest> {
    RawCf::from_name(name).ok_or_else(|| InvalidRequest::UnknownCf {
        name: name.chars().take(CF_NAME_CHARS_MAX).collect(),
    })
}

fn check_max(
    field: &'static str,
    got: usize,
    unit: &'static str,
    limit: &'static str,
    max: usize,
) -> Result<(), InvalidRequest> {
    if got > max {
        return Err(InvalidRequest::LimitExceeded {
            field,
            got: got as u64,
            unit,
            limit,
            max: max as u64,
        });
    }
    Ok(())
}
