//! The errors of administration, told apart by codes and never by their messages.

use client::scheduler::SchedulerError;
use proto::errorpb::Cause;
use proto::pdpb::{self, ErrorType};
use tonic::Code;

use crate::connection::describe;

/// Why a call or a procedure has failed. Each `String` is a message for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An error of the client library, an unreachable cluster, or a refusal without a variant here.
    ///
    /// `From<client::Error>` always gives this variant, and a caller loses nothing by that:
    /// - The library takes a scheduler or store of another cluster for one that does not answer. So
    ///   that error is [retryable](client::Error::is_retryable), and never `Refused`.
    /// - A read below the safe point is [`client::Error::TooOld`].
    /// - A store that denies access to a key gives `Refused`, which is final whatever its cause. To
    ///   learn why a *barrier* is refused, set it with [`crate::Admin::gc`].
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The region, store or operator does not exist.
    #[error("not found: {0}")]
    NotFound(String),
    /// The safe point of garbage collection has passed the timestamp of a barrier.
    #[error("refused: {0}")]
    BelowSafePoint(String),
    /// The schedulers serve another cluster, as they do from the loss of their records until they
    /// are recovered.
    #[error("refused: {0}")]
    OtherCluster(String),
    /// The caller's certificate does not allow the request.
    #[error("refused: {0}")]
    PermissionDenied(String),
    /// The cluster answers, but is not in the state that was required.
    #[error("{0}")]
    Unhealthy(String),
}

impl Error {
    /// A final refusal that has no variant of its own.
    pub fn refused(reason: impl Into<String>) -> Error {
        Error::Client(client::Error::Refused(reason.into()))
    }

    /// The error in the header of a scheduler's response. An error of the scheduler's core converts
    /// into that, so it gives the same value with and without a network in between.
    pub fn from_refusal(refusal: impl Into<pdpb::Error>) -> Error {
        let refusal = refusal.into();
        if matches!(refusal.r#type(), ErrorType::RegionNotFound | ErrorType::EntryNotFound) {
            return Error::NotFound(refusal.message);
        }
        match refusal.cause() {
            Cause::BelowSafePoint => Error::BelowSafePoint(refusal.message),
            Cause::OtherCluster => Error::OtherCluster(refusal.message),
            _ => Error::refused(refusal.message),
        }
    }
}

impl From<SchedulerError> for Error {
    fn from(error: SchedulerError) -> Error {
        match error {
            SchedulerError::Refused(refusal) => Error::from_refusal(refusal),
            SchedulerError::Status(address, status) if status.code() == Code::Unimplemented => {
                Error::refused(format!(
                    "the scheduler at {address} lacks a call: {}",
                    describe(&status)
                ))
            }
            SchedulerError::Status(_, status) if status.code() == Code::PermissionDenied => {
                Error::PermissionDenied(describe(&status))
            }
            error => client::Error::Unreachable(error.to_string()).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn rewording_a_refusal_changes_no_variant() {
        let messages = [
            "no",
            "the barrier \"b\" comes too late: the safe point is at 9 already",
            "the request is for cluster 1, this is cluster 2",
            "permission denied",
        ];
        for message in messages {
            let text = || message.to_owned();
            let cases = [
                (ErrorType::Unknown, Cause::BelowSafePoint, Error::BelowSafePoint(text())),
                (ErrorType::Unknown, Cause::OtherCluster, Error::OtherCluster(text())),
                (ErrorType::Unknown, Cause::Other, Error::refused(message)),
                (ErrorType::InvalidValue, Cause::Other, Error::refused(message)),
                (ErrorType::RegionNotFound, Cause::Other, Error::NotFound(text())),
                (ErrorType::EntryNotFound, Cause::Other, Error::NotFound(text())),
            ];
            for (kind, cause, expected) in cases {
                let refusal =
                    pdpb::Error { r#type: kind.into(), message: text(), cause: cause.into() };
                assert_eq!(Error::from(SchedulerError::Refused(refusal)), expected);
            }
            let denied = SchedulerError::Status(String::new(), Status::permission_denied(message));
            assert_eq!(Error::from(denied), Error::PermissionDenied(text()));
        }
    }
}
