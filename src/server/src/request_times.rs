//! How long requests take: one histogram for each method, shared by unary calls and streams.

use std::sync::LazyLock;

use metrics::{Distribution, Exposition, Histogram};
use proto::coprocessor;
use proto::flotillapb::{
    AppendResponse, CompareAndSwapResponse, OpenSessionResponse, WriteResponse,
};
use proto::kvrpcpb::*;
use tokio::time::Instant;

/// How the status page counts a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Read,
    Write,
    /// Maintenance, and work on locks, which may wait for other clients.
    Other,
}

/// A response; its type identifies the method.
pub(crate) trait Timed {
    /// Index into [`METHODS`].
    const METHOD: usize;
}

macro_rules! methods {
    ($($class:ident { $($method:ident: $($response:ty)|+,)* })*) => {
        enum Method { $($($method,)*)* }

        const METHODS: &[(&str, Class)] = &[$($((stringify!($method), Class::$class),)*)*];

        $($($(impl Timed for $response {
            const METHOD: usize = Method::$method as usize;
        })+)*)*
    };
}

methods! {
    Read {
        RawGet: RawGetResponse,
        RawBatchGet: RawBatchGetResponse,
        RawGetKeyTtl: RawGetKeyTtlResponse,
        RawScan: RawScanResponse,
        RawBatchScan: RawBatchScanResponse,
        RawChecksum: RawChecksumResponse,
        KvGet: GetResponse,
        KvBatchGet: BatchGetResponse,
        KvScan: ScanResponse,
    }
    Write {
        RawPut: RawPutResponse,
        RawBatchPut: RawBatchPutResponse,
        RawDelete: RawDeleteResponse,
        RawBatchDelete: RawBatchDeleteResponse,
        RawDeleteRange: RawDeleteRangeResponse,
        RawCompareAndSwap: RawCasResponse,
        Write: WriteResponse,
        Append: AppendResponse,
        CompareAndSwap: CompareAndSwapResponse,
        KvPrewrite: PrewriteResponse,
        KvCommit: CommitResponse,
        KvDeleteRange: DeleteRangeResponse,
    }
    Other {
        OpenSession: OpenSessionResponse,
        KvPessimisticLock: PessimisticLockResponse,
        KvPessimisticRollback: PessimisticRollbackResponse,
        KvBatchRollback: BatchRollbackResponse,
        KvCleanup: CleanupResponse,
        KvCheckTxnStatus: CheckTxnStatusResponse,
        KvCheckSecondaryLocks: CheckSecondaryLocksResponse,
        KvTxnHeartBeat: TxnHeartBeatResponse,
        KvScanLock: ScanLockResponse,
        KvResolveLock: ResolveLockResponse,
        MvccGetByKey: MvccGetByKeyResponse,
        SplitRegion: SplitRegionResponse,
        UnsafeDestroyRange: UnsafeDestroyRangeResponse,
        GetHealthFeedback: GetHealthFeedbackResponse,
        Unsupported: coprocessor::Response | RawCoprocessorResponse | GcResponse | FlushResponse
            | BufferBatchGetResponse | FlashbackToVersionResponse
            | PrepareFlashbackToVersionResponse,
    }
}

/// Microseconds on a monotonic clock.
pub(crate) fn now_us() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed().as_micros() as u64
}

#[derive(Debug)]
pub(crate) struct RequestTimes(Vec<Histogram>);

impl Default for RequestTimes {
    fn default() -> RequestTimes {
        RequestTimes(METHODS.iter().map(|_| Histogram::default()).collect())
    }
}

impl RequestTimes {
    /// Records a request that is answered now.
    pub(crate) fn record<R: Timed>(&self, received_us: u64) {
        self.0[R::METHOD].record(now_us().saturating_sub(received_us));
    }

    /// Records a request when the timer is dropped, so also one that its client gave up.
    pub(crate) fn start<R: Timed>(&self) -> Timer<'_> {
        Timer { histogram: &self.0[R::METHOD], started: Instant::now() }
    }

    pub(crate) fn of_class(&self, class: Class) -> Distribution {
        let methods = METHODS.iter().zip(&self.0).filter(|((_, of), _)| *of == class);
        methods.fold(Distribution::default(), |sum, (_, times)| sum.plus(&times.distribution()))
    }

    /// Leaves out methods that were never called.
    pub(crate) fn expose(&self, page: &mut Exposition) {
        for ((name, _), times) in METHODS.iter().zip(&self.0) {
            if times.distribution().count() > 0 {
                page.request_durations(name, times);
            }
        }
    }
}

pub(crate) struct Timer<'a> {
    histogram: &'a Histogram,
    started: Instant,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.histogram.record_duration(self.started.elapsed());
    }
}
