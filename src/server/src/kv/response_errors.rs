//! How each response message reports errors.
//!
//! An invalid request must not be retried. Most messages have an `error` field for it, which
//! clients report as final. Reads of many raw keys have none: they report it as the one region
//! error that every client takes as final, with the reason as its message.
//!
//! A request that the store cannot process now must be retried after a pause. Which region error
//! has this effect depends on the client ([`retry_later`]).

use proto::flotillapb::{
    AppendResponse, CompareAndSwapResponse, OpenSessionResponse, WriteResponse, WriteResult,
    write_result,
};
use proto::kvrpcpb::{
    BatchGetResponse, BatchRollbackResponse, BufferBatchGetResponse, CheckSecondaryLocksResponse,
    CheckTxnStatusResponse, CleanupResponse, CommitResponse, DeleteRangeResponse,
    FlashbackToVersionResponse, FlushResponse, GcResponse, GetHealthFeedbackResponse, GetResponse,
    KeyError, KvPair, MvccGetByKeyResponse, PessimisticLockResponse, PessimisticRollbackResponse,
    PrepareFlashbackToVersionResponse, PrewriteResponse, RawBatchDeleteResponse,
    RawBatchGetResponse, RawBatchPutResponse, RawBatchScanResponse, RawCasResponse,
    RawChecksumResponse, RawCoprocessorResponse, RawDeleteRangeResponse, RawDeleteResponse,
    RawGetKeyTtlResponse, RawGetResponse, RawPutResponse, RawScanResponse, ResolveLockResponse,
    ScanLockResponse, ScanResponse, SplitRegionResponse, TxnHeartBeatResponse,
    UnsafeDestroyRangeResponse,
};
use proto::{coprocessor, errorpb};
use raftstore::RegionError;
use txn::executor::Unavailable;

use super::client_kind::ClientKind;
use super::sink::KvResponse;
use crate::limits::InvalidRequest;

macro_rules! string_error {
    ($($response:ty),* $(,)?) => {$(
        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                Self { error: invalid.to_string(), ..Self::default() }
            }
        }
    )*};
}

/// Messages whose only error field is `region_error`.
macro_rules! region_error_only {
    ($($response:ty),* $(,)?) => {$(
        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                Self::from_region_error(final_region_error(&invalid))
            }
        }
    )*};
}

/// Messages of `flotilla.Kv`: the error is a variant of the result.
macro_rules! write_result_error {
    ($($response:ty),* $(,)?) => {$(
        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                let result = Some(write_result::Result::Error(invalid.to_string()));
                Self { region_error: None, result: Some(WriteResult { result }) }
            }
        }
    )*};
}

/// Transactional messages with one `KeyError`.
macro_rules! key_error {
    ($($response:ty),* $(,)?) => {$(
        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                Self { error: Some(abort_error(&invalid)), ..Self::default() }
            }
        }
    )*};
}

/// Transactional messages with a list of `KeyError`.
macro_rules! key_error_list {
    ($($response:ty),* $(,)?) => {$(
        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                Self { errors: vec![abort_error(&invalid)], ..Self::default() }
            }
        }
    )*};
}

/// Transactional messages with pairs: the published client looks for errors there.
macro_rules! key_error_pair {
    ($($response:ty),* $(,)?) => {$(
        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                let error = Some(abort_error(&invalid));
                let pair = KvPair { error: error.clone().map(Box::new), ..KvPair::default() };
                Self { pairs: vec![pair], error, ..Self::default() }
            }
        }
    )*};
}

/// `abort` is final to clients.
fn abort_error(invalid: &InvalidRequest) -> KeyError {
    KeyError { abort: invalid.to_string(), ..KeyError::default() }
}

impl KvResponse for coprocessor::Response {
    fn from_region_error(error: errorpb::Error) -> Self {
        Self { region_error: Some(error), ..Self::default() }
    }

    fn from_invalid_request(invalid: InvalidRequest) -> Self {
        Self { other_error: invalid.to_string(), ..Self::default() }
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
        (Unavailable::NoTimestamp, _) => {
            error.max_timestamp_not_synced = Some(errorpb::MaxTimestampNotSynced {});
        }
    }
    error
}

fn final_region_error(invalid: &InvalidRequest) -> errorpb::Error {
    errorpb::Error {
        message: invalid.to_string(),
        raft_entry_too_large: Some(errorpb::RaftEntryTooLarge::default()),
        ..errorpb::Error::default()
    }
}

/// client-go does not read `error` here, and would take the refusal for an empty range.
impl KvResponse for RawChecksumResponse {
    fn from_region_error(error: errorpb::Error) -> Self {
        Self { region_error: Some(error), ..Self::default() }
    }

    fn from_invalid_request(invalid: InvalidRequest) -> Self {
        Self { error: invalid.to_string(), ..Self::from_region_error(final_region_error(&invalid)) }
    }
}

string_error! {
    DeleteRangeResponse, FlashbackToVersionResponse, MvccGetByKeyResponse,
    PrepareFlashbackToVersionResponse, UnsafeDestroyRangeResponse,
    RawBatchDeleteResponse, RawBatchPutResponse, RawCasResponse,
    RawCoprocessorResponse, RawDeleteRangeResponse, RawDeleteResponse, RawGetKeyTtlResponse,
    RawGetResponse, RawPutResponse,
}
region_error_only! {
    GetHealthFeedbackResponse, RawBatchGetResponse, RawBatchScanResponse, RawScanResponse,
    SplitRegionResponse,
}
key_error! {
    BatchRollbackResponse, BufferBatchGetResponse, CleanupResponse, GcResponse, CheckSecondaryLocksResponse, CheckTxnStatusResponse, CommitResponse,
    GetResponse, ResolveLockResponse, ScanLockResponse, TxnHeartBeatResponse,
}
key_error_list! { FlushResponse, PessimisticLockResponse, PessimisticRollbackResponse, PrewriteResponse }
key_error_pair! { BatchGetResponse, ScanResponse }
write_result_error! { AppendResponse, CompareAndSwapResponse, OpenSessionResponse, WriteResponse }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_checksum_is_an_error_to_clients_that_read_either_field() {
        let response =
            RawChecksumResponse::from_invalid_request(InvalidRequest::Missing { field: "f" });
        assert_eq!(response.region_error.map(|error| error.message), Some(response.error));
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
