//! The table of requests. One entry makes the gRPC method of a request, its command on
//! `BatchCommands` streams, its error responses and its latency histogram.
//!
//! The name of an entry labels its histogram. Its fields are:
//! - `unary`: the gRPC method and its messages.
//! - `handler`: the function that serves the request. A closure can use the counters first:
//!   `|handlers: &KvHandlers, request, sink| { … }`.
//! - `class`: how the status page counts it ([`Class`]).
//! - `errors`: the field in which the response reports an invalid request ([`invalid_response`]).
//!   `text` means `string error`, and `result` means a `WriteResult`.
//! - `inspect`: passes the fields that can have locks or conflicts to an [`Inspection`].
//! - `needs_region`: false for a request to the store as a whole.
//! - `stream`: its variant of `oneof cmd` in `BatchCommands`, if it has one. Then may follow, in
//!   this order, `short` ([`is_short`]), `bytes` ([`write_bytes`]) and [`starts_early`].
//!
//! What a restricted client may send is stated in [`access`], and the key by which a request is
//! reported in [`crate::kv::subject`].

use admission::replace_body;
use futures::FutureExt;
use futures::stream::{Empty, empty};
use prost::Message;
use proto::errorpb;
use proto::flotillapb::kv_server::Kv;
use proto::flotillapb::{
    AppendRequest, AppendResponse, ChangesRequest, ChangesResponse, CompareAndSwapRequest,
    CompareAndSwapResponse, OpenSessionRequest, OpenSessionResponse, WaitForWriteRequest,
    WaitForWriteResponse, WriteRequest, WriteResponse,
};
use proto::internalpb::changes_server::Changes;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::kvrpcpb::*;
use proto::tikvpb::batch_commands_request::request::Cmd;
use proto::tikvpb::tikv_server::Tikv;
use proto::tikvpb::{BatchCommandsEmptyResponse, BatchCommandsRequest, BatchCommandsResponse};
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};

use crate::counters::{Class, METHODS_MAX, Timed};
use crate::kv::KvHandlers;
use crate::kv::access::{self, DataAccess};
use crate::kv::context::{KvRequest, require_region};
use crate::kv::inspection::Inspection;
use crate::kv::origin::Origin;
use crate::kv::raw::batch::{BatchDelete, BatchGet, BatchPut, DeleteRange};
use crate::kv::raw::checksum::Checksum;
use crate::kv::raw::compare_and_swap::{CompareAndSwap, RawSwap};
use crate::kv::raw::coprocessor;
use crate::kv::raw::point::{Delete, Get, GetKeyTtl, Put};
use crate::kv::raw::scan::BatchScan;
use crate::kv::raw::session::{Append, OpenSession, Write};
use crate::kv::response_errors::invalid_response;
use crate::kv::response_queue::{ResponseCmd, Started};
use crate::kv::sink::{self, KvResponse, ResponseSink};
use crate::kv::subject::{Described, Subject};
use crate::limits::InvalidRequest;

/// Gives a response its histogram and its error fields.
macro_rules! response {
    ($response:ty, $method:ident, $errors:ident $(, $inspect:expr)?) => {
        impl Timed for $response {
            const METHOD: usize = Method::$method as usize;
            const NAME: &str = stringify!($method);
        }

        impl KvResponse for $response {
            fn from_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn from_invalid_request(invalid: InvalidRequest) -> Self {
                invalid_response!($errors, invalid)
            }

            $(fn inspect(&mut self, inspection: &mut Inspection<'_>) {
                let inspect: fn(&mut Self, &mut Inspection<'_>) = $inspect;
                inspect(self, inspection);
            })?
        }
    };
}

/// Expands the table below.
macro_rules! requests {
    (
        $(impl $service:ident {$(
            $name:ident {
                unary: $rpc:ident($request:ty) -> $response:ty,
                handler: $handler:expr, class: $class:ident, errors: $errors:ident,
                $(inspect: $inspect:expr,)?
                $(needs_region: $needs_region:literal,)?
                $(stream: $cmd:ident, $(short: $short:literal,)? $(bytes: $bytes:expr,)?
                    $(starts_early: $early:literal,)?)?
            }
        )*} $(with { $($other_methods:tt)* })?)*
        also timed: $($other:ident),*
    ) => {
        enum Method { $($($name,)*)* $($other,)* }

        /// The label and class of each histogram of requests.
        pub(crate) const METHODS: &[(&str, Class)] = &[
            $($((stringify!($name), Class::$class),)*)*
            $((stringify!($other), Class::Other),)*
        ];

        $($(
            impl KvRequest for $request {
                $(const NEEDS_REGION: bool = $needs_region;)?

                fn context(&self) -> Option<&Context> {
                    self.context.as_ref()
                }
            }

            response!($response, $name, $errors $(, $inspect)?);
        )*)*

        $(#[tonic::async_trait]
        impl $service for Service {
            $(async fn $rpc(&self, call: Request<$request>) -> RpcResult<$response> {
                if <$request as KvRequest>::NEEDS_REGION {
                    self.check_region(stringify!($name), call.get_ref().context())?;
                }
                self.unary(call, $handler).await
            })*

            $($($other_methods)*)?
        })*

        /// Starts a command of a stream. One that the store does not execute still gets its own
        /// kind of response: Go's client takes an empty one for a broken connection.
        pub(super) fn dispatch(handlers: &KvHandlers, started: Started, cmd: Cmd) {
            use ResponseCmd as R;
            match cmd {
                $($($(Cmd::$cmd(request) => {
                    let sink = ResponseSink::of_stream(started, R::$cmd, Subject::of(&request));
                    start(handlers, request, sink, $handler)
                })?)*)*
                // Clients measure the stream's latency with this command, so it is answered at
                // once, whatever its `delay_time` says.
                Cmd::Empty(request) => {
                    let response = BatchCommandsEmptyResponse { test_id: request.test_id };
                    started.answer(|| Some(R::Empty(response)), size_of::<u64>(), None)
                }
                Cmd::BroadcastTxnStatus(_) => {
                    let response = BroadcastTxnStatusResponse {};
                    started.answer(|| Some(R::BroadcastTxnStatus(response)), 0, None)
                }
                Cmd::GetHealthFeedback(_) => {
                    reply(started, R::GetHealthFeedback).send(handlers.health_feedback())
                }
                Cmd::RawCoprocessor(request) => {
                    reply(started, R::RawCoprocessor).send(coprocessor(&request))
                }
                Cmd::Gc(_) => refuse(handlers, reply(started, R::Gc), "KvGC"),
                Cmd::Flush(_) => refuse(handlers, reply(started, R::Flush), "KvFlush"),
                Cmd::Coprocessor(_) => {
                    refuse(handlers, reply(started, R::Coprocessor), "Coprocessor")
                }
                Cmd::BufferBatchGet(_) => {
                    refuse(handlers, reply(started, R::BufferBatchGet), "KvBufferBatchGet")
                }
                Cmd::FlashbackToVersion(_) => {
                    refuse(handlers, reply(started, R::FlashbackToVersion), "KvFlashbackToVersion")
                }
                Cmd::PrepareFlashbackToVersion(_) => {
                    let sink = reply(started, R::PrepareFlashbackToVersion);
                    refuse(handlers, sink, "KvPrepareFlashbackToVersion")
                }
            }
        }

        /// Whether a command does so little on the network thread that its time need not be
        /// measured, whatever is stored: it uses no iterator.
        pub(super) fn is_short(cmd: &Cmd) -> bool {
            match cmd {
                $($($($(Cmd::$cmd(_) => $short,)?)?)*)*
                other => matches!(other, Cmd::Empty(_)),
            }
        }

        /// Returns the bytes that a command writes, without its short fields.
        pub(super) fn write_bytes(cmd: &Cmd) -> usize {
            match cmd {
                $($($($(Cmd::$cmd(request) => {
                    let bytes: fn(&$request) -> usize = $bytes;
                    bytes(request)
                })?)?)*)*
                _ => 0,
            }
        }

        /// Whether a command of a very large message starts before the message has ended
        /// ([`super::batch_requests`]).
        pub(super) fn starts_early(cmd: &Cmd) -> bool {
            match cmd {
                $($($($(Cmd::$cmd(_) => $early,)?)?)*)*
                _ => false,
            }
        }
    };
}

requests! {
    impl Tikv {
        RawGet {
            unary: raw_get(RawGetRequest) -> RawGetResponse,
            handler: KvHandlers::read::<Get>, class: Read, errors: text,
            stream: RawGet, short: true,
        }
        RawBatchGet {
            unary: raw_batch_get(RawBatchGetRequest) -> RawBatchGetResponse,
            handler: KvHandlers::read::<BatchGet>, class: Read, errors: region_error,
            stream: RawBatchGet,
        }
        RawGetKeyTtl {
            unary: raw_get_key_ttl(RawGetKeyTtlRequest) -> RawGetKeyTtlResponse,
            handler: KvHandlers::read::<GetKeyTtl>, class: Read, errors: text,
            stream: RawGetKeyTtl, short: true,
        }
        RawScan {
            unary: raw_scan(RawScanRequest) -> RawScanResponse,
            handler: KvHandlers::raw_scan, class: Read, errors: region_error, stream: RawScan,
        }
        RawBatchScan {
            unary: raw_batch_scan(RawBatchScanRequest) -> RawBatchScanResponse,
            handler: KvHandlers::read::<BatchScan>, class: Read, errors: region_error,
            stream: RawBatchScan,
        }
        RawChecksum {
            unary: raw_checksum(RawChecksumRequest) -> RawChecksumResponse,
            handler: KvHandlers::read::<Checksum>, class: Read, errors: text_and_region_error,
        }
        RawPut {
            unary: raw_put(RawPutRequest) -> RawPutResponse,
            handler: KvHandlers::write::<Put>, class: Write, errors: text,
            stream: RawPut, short: true, bytes: |put| put.value.len(), starts_early: true,
        }
        RawBatchPut {
            unary: raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse,
            handler: KvHandlers::write::<BatchPut>, class: Write, errors: text,
            stream: RawBatchPut, bytes: Message::encoded_len, starts_early: true,
        }
        RawDelete {
            unary: raw_delete(RawDeleteRequest) -> RawDeleteResponse,
            handler: KvHandlers::write::<Delete>, class: Write, errors: text,
            stream: RawDelete, short: true,
        }
        RawBatchDelete {
            unary: raw_batch_delete(RawBatchDeleteRequest) -> RawBatchDeleteResponse,
            handler: KvHandlers::write::<BatchDelete>, class: Write, errors: text,
            stream: RawBatchDelete,
        }
        RawDeleteRange {
            unary: raw_delete_range(RawDeleteRangeRequest) -> RawDeleteRangeResponse,
            handler: KvHandlers::write::<DeleteRange>, class: Write, errors: text,
            stream: RawDeleteRange,
        }
        RawCompareAndSwap {
            unary: raw_compare_and_swap(RawCasRequest) -> RawCasResponse,
            handler: KvHandlers::write::<RawSwap>, class: Write, errors: text,
            inspect: |response, found| {
                let has_run = response.error.is_empty() && response.region_error.is_none();
                found.swap(has_run && !response.succeed);
            },
        }

        KvGet {
            unary: kv_get(GetRequest) -> GetResponse,
            handler: KvHandlers::read_keys, class: Read, errors: key_error,
            inspect: |response, found| found.errors(&mut response.error),
            stream: Get,
        }
        KvBatchGet {
            unary: kv_batch_get(BatchGetRequest) -> BatchGetResponse,
            handler: KvHandlers::read_keys, class: Read, errors: pair,
            inspect: |response, found| found.pairs(&mut response.error, &mut response.pairs),
            stream: BatchGet,
        }
        KvScan {
            unary: kv_scan(ScanRequest) -> ScanResponse,
            handler: KvHandlers::read_range, class: Read, errors: pair,
            inspect: |response, found| found.pairs(&mut response.error, &mut response.pairs),
            stream: Scan,
        }
        KvPrewrite {
            unary: kv_prewrite(PrewriteRequest) -> PrewriteResponse,
            handler: KvHandlers::prewrite, class: Write, errors: key_errors,
            inspect: |response, found| found.errors(&mut response.errors),
            stream: Prewrite, bytes: Message::encoded_len, starts_early: true,
        }
        KvCommit {
            unary: kv_commit(CommitRequest) -> CommitResponse,
            handler: KvHandlers::command, class: Write, errors: key_error, stream: Commit,
        }
        KvDeleteRange {
            unary: kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse,
            handler: KvHandlers::delete_range_beside_rows, class: Write, errors: text,
            stream: DeleteRange,
        }
        KvPessimisticLock {
            unary: kv_pessimistic_lock(PessimisticLockRequest) -> PessimisticLockResponse,
            handler: KvHandlers::pessimistic_lock, class: Other, errors: key_errors,
            inspect: |response, found| found.errors(&mut response.errors),
            stream: PessimisticLock,
        }
        KvPessimisticRollback {
            unary: kv_pessimistic_rollback(PessimisticRollbackRequest)
                -> PessimisticRollbackResponse,
            handler: KvHandlers::pessimistic_rollback, class: Other, errors: key_errors,
            stream: PessimisticRollback,
        }
        KvBatchRollback {
            unary: kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse,
            handler: KvHandlers::command, class: Other, errors: key_error, stream: BatchRollback,
        }
        KvCleanup {
            unary: kv_cleanup(CleanupRequest) -> CleanupResponse,
            handler: KvHandlers::cleanup, class: Other, errors: key_error,
            inspect: |response, found| found.errors(&mut response.error),
            stream: Cleanup,
        }
        KvCheckTxnStatus {
            unary: kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse,
            handler: KvHandlers::check_txn_status, class: Other, errors: key_error,
            inspect: |response, found| {
                found.errors(&mut response.error);
                found.locks(&mut response.lock_info);
            },
            stream: CheckTxnStatus,
        }
        KvCheckSecondaryLocks {
            unary: kv_check_secondary_locks(CheckSecondaryLocksRequest)
                -> CheckSecondaryLocksResponse,
            handler: KvHandlers::command, class: Other, errors: key_error,
            inspect: |response, found| found.listed_locks(&mut response.locks),
            stream: CheckSecondaryLocks,
        }
        KvTxnHeartBeat {
            unary: kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse,
            handler: KvHandlers::command, class: Other, errors: key_error, stream: TxnHeartBeat,
        }
        KvScanLock {
            unary: kv_scan_lock(ScanLockRequest) -> ScanLockResponse,
            handler: KvHandlers::read_range, class: Other, errors: key_error,
            inspect: |response, found| {
                found.errors(&mut response.error);
                found.listed_locks(&mut response.locks);
            },
            stream: ScanLock,
        }
        KvResolveLock {
            unary: kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse,
            handler: KvHandlers::resolve_lock, class: Other, errors: key_error, stream: ResolveLock,
        }
        MvccGetByKey {
            unary: mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse,
            handler: KvHandlers::read_keys, class: Other, errors: text,
            inspect: |response, found| found.history(response.info.as_mut()),
            stream: MvccGetByKey,
        }
    } with {
        async fn raw_coprocessor(
            &self,
            request: Request<RawCoprocessorRequest>,
        ) -> RpcResult<RawCoprocessorResponse> {
            Ok(Response::new(coprocessor(request.get_ref())))
        }

        /// The responses bypass tonic's encoder.
        type BatchCommandsStream = Empty<Result<BatchCommandsResponse, Status>>;

        async fn batch_commands(
            &self,
            request: Request<Streaming<BatchCommandsRequest>>,
        ) -> RpcResult<Self::BatchCommandsStream> {
            let body = (self.open_stream)(&self.handlers, &request)?;
            let mut response = Response::new(empty());
            replace_body(&mut response, body);
            Ok(response)
        }

        async fn split_region(
            &self,
            request: Request<SplitRegionRequest>,
        ) -> RpcResult<SplitRegionResponse> {
            let context = request.get_ref().context.as_ref();
            self.check_region("SplitRegion", context)?;
            let origin = Origin::of(&request);
            if let Some(refusal) = self.handlers.refuse_misdirected(&origin, context) {
                return Ok(Response::new(refusal));
            }
            let _timer = self.handlers.counters.request_times.start::<SplitRegionResponse>();
            Ok(Response::new(self.handlers.split_region(request.into_inner()).await))
        }

        async fn unsafe_destroy_range(
            &self,
            request: Request<UnsafeDestroyRangeRequest>,
        ) -> RpcResult<UnsafeDestroyRangeResponse> {
            let times = &self.handlers.counters.request_times;
            let _timer = times.start::<UnsafeDestroyRangeResponse>();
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

        /// The status of a transaction is only a hint, and is ignored.
        async fn broadcast_txn_status(
            &self,
            _: Request<BroadcastTxnStatusRequest>,
        ) -> RpcResult<BroadcastTxnStatusResponse> {
            Ok(Response::new(BroadcastTxnStatusResponse {}))
        }
    }

    impl Kv {
        Write {
            unary: write(WriteRequest) -> WriteResponse,
            handler: KvHandlers::write::<Write>, class: Write, errors: result,
            stream: Write, short: true, bytes: Message::encoded_len,
        }
        Append {
            unary: append(AppendRequest) -> AppendResponse,
            handler: KvHandlers::write::<Append>, class: Write, errors: result,
            stream: Append, short: true, bytes: |append| append.value.len(),
        }
        CompareAndSwap {
            unary: compare_and_swap(CompareAndSwapRequest) -> CompareAndSwapResponse,
            handler: KvHandlers::write::<CompareAndSwap>, class: Write, errors: result,
            inspect: |response, found| found.swap_result(response.result.as_ref()),
            stream: CompareAndSwap, short: true, bytes: |swap| swap.value.len(),
        }
        OpenSession {
            unary: open_session(OpenSessionRequest) -> OpenSessionResponse,
            handler: KvHandlers::write::<OpenSession>, class: Other, errors: result,
            stream: OpenSession,
        }
        Changes {
            unary: changes(ChangesRequest) -> ChangesResponse,
            handler: KvHandlers::read_range, class: Other, errors: key_error,
            inspect: |response, found| found.changes(response),
            stream: Changes,
        }
        WaitForWrite {
            unary: wait_for_write(WaitForWriteRequest) -> WaitForWriteResponse,
            handler: KvHandlers::wait_for_write, class: Other, errors: text, needs_region: false,
            stream: WaitForWrite, short: true,
        }
    }

    impl Changes {
        ChangedRanges {
            unary: changed_ranges(ChangedRangesRequest) -> ChangedRangesResponse,
            handler: KvHandlers::changed_ranges, class: Other, errors: text, needs_region: false,
        }
    }

    also timed: SplitRegion, UnsafeDestroyRange, GetHealthFeedback, Unsupported
}

const _: () = assert!(METHODS.len() <= METHODS_MAX);

response!(SplitRegionResponse, SplitRegion, region_error);
response!(UnsafeDestroyRangeResponse, UnsafeDestroyRange, text);
response!(GetHealthFeedbackResponse, GetHealthFeedback, region_error);
response!(proto::coprocessor::Response, Unsupported, other_error);
response!(RawCoprocessorResponse, Unsupported, text);
response!(GcResponse, Unsupported, key_error);
response!(FlushResponse, Unsupported, key_errors);
response!(BufferBatchGetResponse, Unsupported, key_error);
response!(FlashbackToVersionResponse, Unsupported, text);
response!(PrepareFlashbackToVersionResponse, Unsupported, text);

type RpcResult<R> = Result<Response<R>, Status>;

/// Serves a call of `BatchCommands`, and returns the body of its response.
type OpenStream =
    fn(&KvHandlers, &Request<Streaming<BatchCommandsRequest>>) -> Result<Body, Status>;

#[derive(Clone)]
pub(crate) struct Service {
    pub(super) handlers: KvHandlers,
    /// A stream passes its commands to this table, which therefore does not import it.
    pub(super) open_stream: OpenStream,
}

impl Service {
    /// A standalone store has only one region, which calls need not name.
    fn check_region(&self, method: &str, context: Option<&Context>) -> Result<(), Status> {
        if self.handlers.is_standalone() { Ok(()) } else { require_region(method, context) }
    }

    fn unary<Q: DataAccess + Described, R: KvResponse>(
        &self,
        call: Request<Q>,
        handler: impl FnOnce(&KvHandlers, Q, ResponseSink<R>),
    ) -> impl Future<Output = RpcResult<R::Message>> {
        let timer = self.handlers.counters.request_times.start::<R>();
        let counters = self.handlers.counters.clone();
        let response = sink::unary(call, counters, |request, sink| {
            serve(&self.handlers, request, sink, handler);
        });
        response.map(move |response| {
            drop(timer);
            R::into_unary(response?)
        })
    }
}

/// Passes a command of a stream to its handler, if the rights of its caller allow it.
fn start<Q: DataAccess + KvRequest, R: KvResponse>(
    handlers: &KvHandlers,
    request: Q,
    sink: ResponseSink<R>,
    handler: impl FnOnce(&KvHandlers, Q, ResponseSink<R>),
) {
    match sink.origin().restricted().map_or(Ok(()), |caller| access::check(caller, &request)) {
        Ok(()) => serve(handlers, request, sink, handler),
        Err(refusal) => sink.send(handlers.reject(refusal)),
    }
}

/// Passes a permitted request to its handler, unless it is meant for another store.
fn serve<Q: KvRequest, R: KvResponse>(
    handlers: &KvHandlers,
    request: Q,
    sink: ResponseSink<R>,
    handler: impl FnOnce(&KvHandlers, Q, ResponseSink<R>),
) {
    match handlers.refuse_misdirected(sink.origin(), request.context()) {
        None => handler(handlers, request, sink),
        Some(refusal) => sink.send(refusal),
    }
}

/// The sink for a command of a stream that has no handler.
fn reply<R>(started: Started, wrap: fn(R) -> ResponseCmd) -> ResponseSink<R>
where
    R: KvResponse<Message = R>,
{
    ResponseSink::of_stream(started, wrap, None)
}

fn refuse<R: KvResponse>(handlers: &KvHandlers, sink: ResponseSink<R>, what: &'static str) {
    sink.send(handlers.reject(InvalidRequest::Unsupported { what }));
}
