//! How each response message reports errors.
//!
//! An invalid request must not be retried. Most messages have an `error` field for it, which
//! clients report as final. Reads of many raw keys have none: they report it as the one region
//! error that every client takes as final, with the reason as its message.
//!
//! A request that the store cannot process now must be retried after a pause. Which region error
//! has this effect depends on the client ([`retry_later`]).

use proto::errorpb::{self, Cause};
use proto::flotillapb::{WriteResult, write_result};
use proto::kvrpcpb::{KeyError, KvPair};
use raftstore::RegionError;
use txn::executor::Unavailable;

use super::origin::ClientKind;
use crate::limits::InvalidRequest;

/// Builds the response `Self` to an invalid request. The first argument names its error field.
macro_rules! invalid_response {
    (text, $invalid:ident) => {
        Self { error: $invalid.to_string(), ..Self::default() }
    };
    (other_error, $invalid:ident) => {
        Self { other_error: $invalid.to_string(), ..Self::default() }
    };
    (region_error, $invalid:ident) => {
        Self::from_region_error($invalid.final_region_error())
    };
    // client-go does not read the text of a checksum, and would take it for an empty range.
    (text_and_region_error, $invalid:ident) => {
        Self { error: $invalid.to_string(), ..invalid_response!(region_error, $invalid) }
    };
    (result, $invalid:ident) => {
        Self { region_error: None, result: Some($invalid.write_result()) }
    };
    (key_error, $invalid:ident) => {
        Self { error: Some($invalid.abort_error()), ..Self::default() }
    };
    (key_errors, $invalid:ident) => {
        Self { errors: vec![$invalid.abort_error()], ..Self::default() }
    };
    // The published client looks for errors in the pairs.
    (pair, $invalid:ident) => {
        Self { pairs: vec![$invalid.error_pair()], ..invalid_response!(key_error, $invalid) }
    };
}
pub(super) use invalid_response;

impl InvalidRequest {
    pub(super) fn final_region_error(&self) -> errorpb::Error {
        errorpb::Error {
            message: self.to_string(),
            raft_entry_too_large: Some(errorpb::RaftEntryTooLarge::default()),
            ..errorpb::Error::default()
        }
    }

    pub(super) fn write_result(&self) -> WriteResult {
        WriteResult { result: Some(write_result::Result::Error(self.to_string())) }
    }

    /// Clients take `abort` as final.
    pub(super) fn abort_error(&self) -> KeyError {
        let cause = match self {
            InvalidRequest::ReplyTooLarge { .. } => Cause::ReplyTooLarge,
            InvalidRequest::PermissionDenied { .. } => Cause::PermissionDenied,
            _ => Cause::Other,
        };
        KeyError { abort: self.to_string(), abort_cause: cause.into(), ..KeyError::default() }
    }

    pub(super) fn error_pair(&self) -> KvPair {
        KvPair { error: Some(Box::new(self.abort_error())), ..KvPair::default() }
    }
}

/// How long an overloaded store asks clients to wait. TiKV's client for Go waits 1 to 10 s instead.
const OVERLOAD_BACKOFF_MS: u64 = 100;

/// The region error for a command that was not processed.
///
/// After `StaleCommand`, TiKV's client for Go retries at once. It waits after `ServerIsBusy` and
/// `MaxTimestampNotSynced`, which TiKV's client for Rust takes as final. Other clients of TiKV wait
/// after `StaleCommand`.
pub(super) fn retry_later(why: Unavailable, client: ClientKind) -> errorpb::Error {
    let mut error = errorpb::Error { message: why.to_string(), ..errorpb::Error::default() };
    match (why, client) {
        (Unavailable::LeadershipLost, _) | (_, ClientKind::Tikv) => {
            return RegionError::StaleCommand.into();
        }
        (Unavailable::Overloaded, _) => {
            error.server_is_busy = Some(errorpb::ServerIsBusy {
                reason: error.message.clone(),
                backoff_ms: OVERLOAD_BACKOFF_MS,
                ..errorpb::ServerIsBusy::default()
            });
        }
        (Unavailable::NoTimestamp | Unavailable::NoClusterTime, _) => {
            error.max_timestamp_not_synced = Some(errorpb::MaxTimestampNotSynced {});
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::RawChecksumResponse;

    use super::*;
    use crate::kv::sink::KvResponse;

    #[test]
    fn a_refused_checksum_is_an_error_to_clients_that_read_either_field() {
        let response =
            RawChecksumResponse::from_invalid_request(InvalidRequest::Missing { field: "f" });
        assert_eq!(response.region_error.map(|error| error.message), Some(response.error));
    }

    #[test]
    fn an_abort_has_the_code_of_its_cause() {
        let cases = [
            (InvalidRequest::reply_too_large("KvScan"), Cause::ReplyTooLarge),
            (InvalidRequest::batch_too_large("KvBatchGet", 1), Cause::ReplyTooLarge),
            (InvalidRequest::PermissionDenied { reason: "no".into() }, Cause::PermissionDenied),
            (InvalidRequest::UnknownCf { name: "safe point".into() }, Cause::Other),
        ];
        for (invalid, cause) in cases {
            assert_eq!(invalid.abort_error().abort_cause(), cause);
        }
    }

    #[test]
    fn clients_wait_before_they_retry() {
        for client in [ClientKind::TikvGo, ClientKind::Flotilla] {
            let busy = retry_later(Unavailable::Overloaded, client).server_is_busy.expect("busy");
            assert_eq!(busy.backoff_ms, OVERLOAD_BACKOFF_MS);
            let unsynced = retry_later(Unavailable::NoTimestamp, client);
            assert!(unsynced.max_timestamp_not_synced.is_some());
        }
        for why in [Unavailable::Overloaded, Unavailable::NoTimestamp, Unavailable::LeadershipLost]
        {
            let error = retry_later(why, ClientKind::Tikv);
            assert_eq!(error, RegionError::StaleCommand.into(), "the other errors are final");
        }
    }
}
