//! The status for each error. A caller decides by its code alone what to do next.

use bytes::Bytes;
use client::{Error, ErrorKind};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The trailer that names the key of a conflict or of a false condition.
const KEY_TRAILER: &str = "flotilla-key-bin";
/// The trailer that tells a node's own `UNAVAILABLE` from that of a proxy or a broken connection.
const NOT_WRITTEN_TRAILER: &str = "flotilla-not-written";
/// The libraries of gRPC refuse trailers above 8 KiB, so a long key or text is cut.
const KEY_BYTES_MAX: usize = 2 << 10;
const TEXT_BYTES_MAX: usize = 1 << 10;

pub(crate) fn status(error: &Error) -> Status {
    let (code, key) = match (error, error.kind()) {
        (Error::Conflict(conflict), _) => (Code::Aborted, Some(&conflict.key)),
        (Error::ConditionFailed { key, .. }, _) => (Code::FailedPrecondition, Some(key)),
        (_, ErrorKind::TooOld) => (Code::OutOfRange, None),
        // A store has failed a read, for example because of damaged data.
        (_, ErrorKind::Conflict) => (Code::Internal, None),
        _ => (relay::status(error).code(), None),
    };
    let mut text = match error {
        Error::Conflict(conflict) => format!(
            "the key \"{}\" has changed since it was read, and has the version {}",
            conflict.key.escape_ascii(),
            conflict.other_commit_ts
        ),
        Error::RolledBack(reason) => reason.clone(),
        other => other.to_string(),
    };
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    let mut status = Status::new(code, text);
    if let Some(key) = key {
        let key = MetadataValue::from_bytes(&key[..key.len().min(KEY_BYTES_MAX)]);
        status.metadata_mut().insert_bin(KEY_TRAILER, key);
    }
    status
}

/// A commit ends with `UNAVAILABLE` only if this copy of it has not taken effect, and never will.
pub(crate) fn mark_if_not_written(mut status: Status) -> Status {
    if status.code() == Code::Unavailable {
        status.metadata_mut().insert(NOT_WRITTEN_TRAILER, MetadataValue::from_static("1"));
    }
    status
}

/// The key that the status of a conflict or of a false condition names.
pub fn key_of(status: &Status) -> Option<Bytes> {
    status.metadata().get_bin(KEY_TRAILER)?.to_bytes().ok()
}
