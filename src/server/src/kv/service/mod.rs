//! The gRPC services for data: `tikvpb.Tikv` for published clients, `flotilla.Kv` for ours.
//!
//! Each method passes its request to a handler and waits for the response. `BatchCommands` carries
//! many requests on one stream ([`batch_stream`]); [`dispatch`] passes each to its handler.
//! Unsupported methods, such as those of the coprocessor, return `Unimplemented` ([`unsupported`]).

mod batch_body;
mod batch_reply;
mod batch_requests;
pub(super) mod batch_stream;
mod dispatch;
mod encoded_body;
pub(super) mod response_queue;
mod split_batch;
mod time_slice;
pub(crate) mod unsupported;

use admission::{BatchMessages, replace_body};
use futures::FutureExt;
use futures::stream::{Empty, empty};
use proto::flotillapb::kv_server::Kv;
use proto::flotillapb::{
    AppendRequest, AppendResponse, CompareAndSwapRequest, CompareAndSwapResponse,
    OpenSessionRequest, OpenSessionResponse, WriteRequest, WriteResponse,
};
use proto::kvrpcpb::*;
use proto::tikvpb::tikv_server::Tikv;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};

use self::batch_body::BatchBody;
use self::batch_requests::BatchRequests;
use self::batch_stream::BatchStream;
use self::encoded_body::EncodedBody;
use super::KvHandlers;
use super::access::DataAccess;
use super::client_kind::ClientKind;
use super::origin::Origin;
use super::raw::batch::{BatchDelete, BatchGet, BatchPut, DeleteRange};
use super::raw::checksum::Checksum;
use super::raw::compare_and_swap::{CompareAndSwap, RawSwap};
use super::raw::coprocessor;
use super::raw::point::{Delete, Get, GetKeyTtl, Put};
use super::raw::scan::{BatchScan, Scan};
use super::raw::session::{Append, OpenSession, Write};
use super::sink::{KvResponse, UnaryReply, unary};

type RpcResult<R> = Result<Response<R>, Status>;

#[derive(Clone)]
pub struct Service {
    handlers: KvHandlers,
}

impl Service {
    pub fn new(handlers: KvHandlers) -> Service {
        Service { handlers }
    }

    fn unary<Q: DataAccess, R: KvResponse>(
        &self,
        call: Request<Q>,
        start: impl FnOnce(Q, UnaryReply<R>),
    ) -> impl Future<Output = RpcResult<R>> {
        let timer = self.handlers.counters.request_times.start::<R>();
        unary(call, start).inspect(move |_| drop(timer))
    }
}

#[tonic::async_trait]
impl Tikv for Service {
    async fn raw_get(&self, request: Request<RawGetRequest>) -> RpcResult<RawGetResponse> {
        self.unary(request, |request, sink| self.handlers.read::<Get>(request, sink)).await
    }

    async fn raw_batch_get(
        &self,
        request: Request<RawBatchGetRequest>,
    ) -> RpcResult<RawBatchGetResponse> {
        self.unary(request, |request, sink| self.handlers.read::<BatchGet>(request, sink)).await
    }

    async fn raw_put(&self, request: Request<RawPutRequest>) -> RpcResult<RawPutResponse> {
        self.unary(request, |request, sink| self.handlers.write::<Put>(request, sink)).await
    }

    async fn raw_batch_put(
        &self,
        request: Request<RawBatchPutRequest>,
    ) -> RpcResult<RawBatchPutResponse> {
        self.unary(request, |request, sink| self.handlers.write::<BatchPut>(request, sink)).await
    }

    async fn raw_delete(&self, request: Request<RawDeleteRequest>) -> RpcResult<RawDeleteResponse> {
        self.unary(request, |request, sink| self.handlers.write::<Delete>(request, sink)).await
    }

    async fn raw_batch_delete(
        &self,
        request: Request<RawBatchDeleteRequest>,
    ) -> RpcResult<RawBatchDeleteResponse> {
        self.unary(request, |request, sink| self.handlers.write::<BatchDelete>(request, sink)).await
    }

    /// The response bypasses tonic's encoder ([`encoded_body`]).
    async fn raw_scan(&self, request: Request<RawScanRequest>) -> RpcResult<RawScanResponse> {
        let scan = self.unary(request, |request, sink| self.handlers.read::<Scan>(request, sink));
        let (metadata, rows, extensions) = scan.await?.into_parts();
        let mut response = Response::from_parts(metadata, RawScanResponse::default(), extensions);
        replace_body(&mut response, Body::new(EncodedBody::Message(rows.into_frame()?)));
        Ok(response)
    }

    async fn raw_delete_range(
        &self,
        request: Request<RawDeleteRangeRequest>,
    ) -> RpcResult<RawDeleteRangeResponse> {
        self.unary(request, |request, sink| self.handlers.write::<DeleteRange>(request, sink)).await
    }

    async fn raw_batch_scan(
        &self,
        request: Request<RawBatchScanRequest>,
    ) -> RpcResult<RawBatchScanResponse> {
        self.unary(request, |request, sink| self.handlers.read::<BatchScan>(request, sink)).await
    }

    async fn raw_get_key_ttl(
        &self,
        request: Request<RawGetKeyTtlRequest>,
    ) -> RpcResult<RawGetKeyTtlResponse> {
        self.unary(request, |request, sink| self.handlers.read::<GetKeyTtl>(request, sink)).await
    }

    async fn raw_coprocessor(
        &self,
        request: Request<RawCoprocessorRequest>,
    ) -> RpcResult<RawCoprocessorResponse> {
        Ok(Response::new(coprocessor(request.get_ref())))
    }

    /// The responses bypass tonic's encoder ([`batch_body`]).
    type BatchCommandsStream = Empty<Result<BatchCommandsResponse, Status>>;

    async fn batch_commands(
        &self,
        request: Request<Streaming<BatchCommandsRequest>>,
    ) -> RpcResult<Self::BatchCommandsStream> {
        let origin = Origin::of(&request, ClientKind::of_stream(request.metadata()));
        let body = BatchMessages::take_from(request.extensions());
        let body = body.ok_or_else(|| Status::internal("the call has not been admitted"))?;
        let requests = BatchRequests { body, split: Default::default() };
        let stream = BatchStream::new(self.handlers.clone(), origin, requests);
        let mut response = Response::new(empty());
        replace_body(&mut response, Body::new(BatchBody(Some(stream))));
        Ok(response)
    }

    async fn raw_compare_and_swap(
        &self,
        request: Request<RawCasRequest>,
    ) -> RpcResult<RawCasResponse> {
        self.unary(request, |request, sink| self.handlers.write::<RawSwap>(request, sink)).await
    }

    async fn raw_checksum(
        &self,
        request: Request<RawChecksumRequest>,
    ) -> RpcResult<RawChecksumResponse> {
        self.unary(request, |request, sink| self.handlers.read::<Checksum>(request, sink)).await
    }

    async fn kv_get(&self, request: Request<GetRequest>) -> RpcResult<GetResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_scan(&self, request: Request<ScanRequest>) -> RpcResult<ScanResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_prewrite(&self, request: Request<PrewriteRequest>) -> RpcResult<PrewriteResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_pessimistic_lock(
        &self,
        request: Request<PessimisticLockRequest>,
    ) -> RpcResult<PessimisticLockResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_pessimistic_rollback(
        &self,
        request: Request<PessimisticRollbackRequest>,
    ) -> RpcResult<PessimisticRollbackResponse> {
        self.unary(request, |request, sink| self.handlers.pessimistic_rollback(request, sink)).await
    }

    async fn kv_txn_heart_beat(
        &self,
        request: Request<TxnHeartBeatRequest>,
    ) -> RpcResult<TxnHeartBeatResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_check_txn_status(
        &self,
        request: Request<CheckTxnStatusRequest>,
    ) -> RpcResult<CheckTxnStatusResponse> {
        self.unary(request, |request, sink| self.handlers.check_txn_status(request, sink)).await
    }

    async fn kv_check_secondary_locks(
        &self,
        request: Request<CheckSecondaryLocksRequest>,
    ) -> RpcResult<CheckSecondaryLocksResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_cleanup(&self, request: Request<CleanupRequest>) -> RpcResult<CleanupResponse> {
        self.unary(request, |request, sink| self.handlers.cleanup(request, sink)).await
    }

    async fn kv_commit(&self, request: Request<CommitRequest>) -> RpcResult<CommitResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_batch_get(&self, request: Request<BatchGetRequest>) -> RpcResult<BatchGetResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_batch_rollback(
        &self,
        request: Request<BatchRollbackRequest>,
    ) -> RpcResult<BatchRollbackResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_scan_lock(&self, request: Request<ScanLockRequest>) -> RpcResult<ScanLockResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_resolve_lock(
        &self,
        request: Request<ResolveLockRequest>,
    ) -> RpcResult<ResolveLockResponse> {
        self.unary(request, |request, sink| self.handlers.resolve_lock(request, sink)).await
    }

    async fn mvcc_get_by_key(
        &self,
        request: Request<MvccGetByKeyRequest>,
    ) -> RpcResult<MvccGetByKeyResponse> {
        self.unary(request, |request, sink| self.handlers.command(request, sink)).await
    }

    async fn kv_delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> RpcResult<DeleteRangeResponse> {
        self.unary(request, |request, sink| self.handlers.delete_range(request, sink)).await
    }

    async fn split_region(
        &self,
        request: Request<SplitRegionRequest>,
    ) -> RpcResult<SplitRegionResponse> {
        let _timer = self.handlers.counters.request_times.start::<SplitRegionResponse>();
        Ok(Response::new(self.handlers.split_region(request.into_inner()).await))
    }

    async fn unsafe_destroy_range(
        &self,
        request: Request<UnsafeDestroyRangeRequest>,
    ) -> RpcResult<UnsafeDestroyRangeResponse> {
        let _timer = self.handlers.counters.request_times.start::<UnsafeDestroyRangeResponse>();
        self.handlers.destroy_range(request.into_inner()).await
    }

    /// Followers serve no stale reads.
    async fn get_store_safe_ts(
        &self,
        _: Request<StoreSafeTsRequest>,
    ) -> RpcResult<StoreSafeTsResponse> {
        Ok(Response::new(StoreSafeTsResponse { safe_ts: 0 }))
    }

    async fn get_health_feedback(
        &self,
        _: Request<GetHealthFeedbackRequest>,
    ) -> RpcResult<GetHealthFeedbackResponse> {
        Ok(Response::new(self.handlers.health_feedback()))
    }

    /// The status is only a hint.
    async fn broadcast_txn_status(
        &self,
        _: Request<BroadcastTxnStatusRequest>,
    ) -> RpcResult<BroadcastTxnStatusResponse> {
        Ok(Response::new(BroadcastTxnStatusResponse {}))
    }
}

#[tonic::async_trait]
impl Kv for Service {
    async fn write(&self, request: Request<WriteRequest>) -> RpcResult<WriteResponse> {
        self.unary(request, |request, sink| self.handlers.write::<Write>(request, sink)).await
    }

    async fn open_session(
        &self,
        request: Request<OpenSessionRequest>,
    ) -> RpcResult<OpenSessionResponse> {
        self.unary(request, |request, sink| self.handlers.write::<OpenSession>(request, sink)).await
    }

    async fn append(&self, request: Request<AppendRequest>) -> RpcResult<AppendResponse> {
        self.unary(request, |request, sink| self.handlers.write::<Append>(request, sink)).await
    }

    async fn compare_and_swap(
        &self,
        request: Request<CompareAndSwapRequest>,
    ) -> RpcResult<CompareAndSwapResponse> {
        self.unary(request, |request, sink| self.handlers.write::<CompareAndSwap>(request, sink))
            .await
    }
}
