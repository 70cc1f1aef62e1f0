//! Reads a request's `Context`: the region it is addressed to and the encoding of its keys.

use proto::boundary::View;
use proto::flotillapb::{AppendRequest, CompareAndSwapRequest, OpenSessionRequest, WriteRequest};
use proto::kvrpcpb::{
    Context, RawBatchDeleteRequest, RawBatchGetRequest, RawBatchPutRequest, RawBatchScanRequest,
    RawCasRequest, RawChecksumRequest, RawDeleteRangeRequest, RawDeleteRequest,
    RawGetKeyTtlRequest, RawGetRequest, RawPutRequest, RawScanRequest,
};
use raftstore::RequestHeader;

use super::key_encoding::KeyEncoding;
use crate::limits::InvalidRequest;

pub(super) fn parse_context(
    context: Option<Context>,
) -> Result<(RequestHeader, KeyEncoding), InvalidRequest> {
    let context = context.unwrap_or_default();
    let encoding = KeyEncoding::for_api_version(context.api_version)?;
    let mut header =
        RequestHeader::new(context.region_id.into(), context.region_epoch.unwrap_or_default());
    // The leader answers for a follower: TiKV's client for Java keeps naming that one.
    if let Some(peer) = context.peer.filter(|_| !context.replica_read) {
        header.peer = (peer.id != 0).then(|| peer.id.into());
        header.store = (peer.store_id != 0).then(|| peer.store_id.into());
    }
    if context.term != 0 {
        header.term = Some(raft::Term(context.term));
    }
    if encoding == KeyEncoding::Memcomparable {
        header.view = View::Rounded;
    }
    Ok((header, encoding))
}

/// Transactional keys are always stored encoded; a keyspace prefix is part of the key.
pub(super) fn parse_txn_context(context: Option<Context>) -> Result<RequestHeader, InvalidRequest> {
    Ok(RequestHeader { view: View::Rounded, ..parse_context(context)?.0 })
}

/// A raw request.
pub(crate) trait RawRequest {
    fn context(&self) -> Option<&Context>;
}

macro_rules! impl_raw_request {
    ($($request:ty),* $(,)?) => {$(
        impl RawRequest for $request {
            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }
        }
    )*};
}

impl_raw_request! {
    AppendRequest, CompareAndSwapRequest, OpenSessionRequest, RawBatchDeleteRequest,
    RawBatchGetRequest, RawBatchPutRequest, RawBatchScanRequest, RawCasRequest, RawChecksumRequest,
    RawDeleteRangeRequest, RawDeleteRequest, RawGetKeyTtlRequest, RawGetRequest, RawPutRequest,
    RawScanRequest, WriteRequest,
}
