//! Serves requests: reads under a lease or a read permit, writes through the region's log.
//!
//! A handler type knows one request: how to check it, what it reads or writes, and its response.
//! [`KvHandlers`] does the rest for all of them; its reads are in [`super::reads`]. Unary calls and
//! batched streams differ only in the [`ResponseSink`] that they pass.

use std::io;
use std::sync::Arc;

use ::txn::concurrency::ConcurrencyManager;
use ::txn::executor::Unavailable;
use admission::{Caller, Reservation};
use bytes::Bytes;
use futures::future::BoxFuture;
use proto::boundary::View;
use proto::errorpb;
use proto::flotillapb::{HistoryRequest, Registrations};
use proto::kvrpcpb::{Context, DiskFullOpt, GetHealthFeedbackResponse, HealthFeedback};
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{ClientId, RegionWrite, Request, WriteResult};
use raftstore::keys::{Family, RawCf};
use raftstore::scan::expiry_work;
use raftstore::{ReadPermit, RegionError, Reply, RequestHeader};
use tonic::Status;
use transport::Identity;

use super::context::{KvRequest, named_peer};
use super::gateway_prefixes::GatewayPrefixes;
use super::long_reads::{Limits, LongReads};
use super::origin::{ClientKind, Origin};
use super::prefetch::WantedKey;
use super::raw_holds::RawHolds;
use super::response_errors::retry_later;
use super::shutdown::Shutdown;
use super::sink::{KvResponse, ResponseSink};
use super::txn::deadlock_detection::DeadlockDetection;
use super::txn::scheduler_timestamps::TimestampOracle;
use super::txn::{TxnRunner, WaitClock, wait_clock};
use crate::backend::{Backend, COUNTED_RESULT_BYTES_MIN, ReadError, RegionReader};
use crate::config::MemoryShares;
use crate::counters::Counters;
use crate::disk_space::{DiskSpace, SpaceCheck};
use crate::limits::InvalidRequest;
use crate::wall_clock::unix_now;

/// A checked read of one region.
pub(crate) trait RegionRead: Sized + Send + 'static {
    type Response: KvResponse;

    /// Transactional reads raise `max_ts` and check the locks in memory, so that no transaction
    /// commits below the read's timestamp later. Must happen before the snapshot is taken. Returns
    /// the response if a lock conflicts.
    fn check_memory_locks(&mut self, _memory: &ConcurrencyManager) -> Option<Self::Response> {
        None
    }

    /// May run more than once: a result whose lease has expired is discarded, and a long read
    /// starts again on another thread. It returns [`ReadError::Interrupted`] for that.
    fn run(&self, reader: &RegionReader<'_>) -> Result<Self::Response, ReadError>;

    /// Whether the read is known to be a part of a large one, and must not fill the cache.
    fn is_bulk(&self) -> bool {
        false
    }

    /// The first keys of a read of several.
    fn wanted_keys(&self) -> Vec<WantedKey> {
        Vec::new()
    }

    /// Responds to a read that its region has refused.
    fn on_refusal(
        self,
        handlers: &KvHandlers,
        header: &RequestHeader,
        error: RegionError,
        sink: ResponseSink<Self::Response>,
    ) {
        sink.send(handlers.region_error(error.in_view(header.view)));
    }
}

/// A read request; the value holds the checked fields.
pub(crate) trait ReadHandler: RegionRead {
    type Request: KvRequest;

    fn parse(request: Self::Request) -> Result<(RequestHeader, Self), InvalidRequest>;
}

/// A write request.
pub(crate) trait WriteHandler: 'static {
    type Request: KvRequest;
    type Response: KvResponse;

    /// Whether a retry gets the right answer if the first attempt has taken effect.
    const IS_REPEATABLE: bool = true;

    /// Checks a request and converts it into a command of the region's log. `now` is the time by
    /// which values expire.
    fn parse(
        request: Self::Request,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest>;

    /// Converts the result of the applied command.
    fn respond(result: WriteResult) -> Self::Response;
}

/// Work that needs the whole cluster.
pub(crate) trait ClusterOperations: Send + Sync + 'static {
    /// Resolves one page of the locks of transactions that have started `up_to` and have ended.
    fn resolve_locks(&self, from: Bytes, up_to: u64) -> ClusterFuture;

    /// See [`client::Client::resolve_lock`].
    fn resolve_lock(
        &self,
        key: Bytes,
        start_ts: u64,
        reader_ts: Option<u64>,
    ) -> BoxFuture<'static, client::Result<client::LockStatus>>;

    /// Destroys a range; an empty `end` is unbounded. The future ends when the range is gone, or
    /// with the reason why a part is left.
    fn destroy(&self, start: Bytes, end: Bytes) -> ClusterFuture;

    /// Opens or closes a break in history at the scheduler.
    fn report_break(&self, request: HistoryRequest) -> ClusterFuture;

    /// The scheduler's record of gateways and backups; `None` if it does not answer.
    fn registrations(&self) -> BoxFuture<'static, Option<Registrations>>;

    /// A client for raw requests. It knows regions in the exact view.
    fn raw_client(&self) -> BoxFuture<'static, client::Result<client::Client>>;
}

pub(crate) type ClusterFuture = BoxFuture<'static, Result<(), String>>;

/// The handlers of one store; clones share it.
#[derive(Clone)]
pub(crate) struct KvHandlers {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) counters: Arc<Counters>,
    pub(super) txn_runner: TxnRunner,
    pub(super) long_reads: Arc<LongReads>,
    /// An empty reservation in the account of the requests that have no caller.
    own_memory: Arc<Reservation>,
    /// Limits the result of a request for many keys or ranges.
    pub(super) batch_bytes_max: usize,
    /// `None` in standalone mode, where `delete_range` reaches all keys.
    pub(super) cluster: Option<Arc<dyn ClusterOperations>>,
    /// `None` in standalone mode.
    identity: Option<Identity>,
    pub(super) disk_space: Arc<DiskSpace>,
    pub(super) gateways: Arc<GatewayPrefixes>,
    pub(super) shutdown: Shutdown,
    /// Is held during a check of locks, and during its pause.
    pub(super) lock_check_turn: Arc<tokio::sync::Mutex<()>>,
    pub(crate) raw_holds: Arc<RawHolds>,
}

/// What is needed to answer a raw write once it has ended.
struct PendingWrite {
    view: View,
    /// The session id as a restricted client has named it. The log may have another one.
    named_id: Option<ClientId>,
    range_deletion: Option<RangeDeletion>,
}

/// A request that deletes a range of raw keys. If the region refuses its epoch, it may still be
/// served by [`KvHandlers::serve_in_rounded_view`].
struct RangeDeletion {
    cf: client::RawCf,
    header: Box<RequestHeader>,
}

impl RangeDeletion {
    /// Returns `None` for any other request.
    fn of(header: &RequestHeader, request: &Request) -> Option<RangeDeletion> {
        let Request::Mutate { mutations, .. } = request else { return None };
        let [RegionWrite::DeleteRange { cf: Family::Raw(cf), .. }] = mutations[..] else {
            return None;
        };
        Some(RangeDeletion { cf: client_cf(cf), header: Box::new(header.clone()) })
    }
}

/// Whether the command contains the time, or an expiry that was computed from it.
fn depends_on_time(request: &Request) -> bool {
    let Request::Mutate { mutations, .. } = request else { return false };
    mutations.iter().any(|mutation| {
        matches!(
            mutation,
            RegionWrite::PutExpiring { .. }
                | RegionWrite::Append { .. }
                | RegionWrite::CompareAndSwap { .. }
        )
    })
}

impl KvHandlers {
    /// Creates the handlers and starts the transaction worker.
    ///
    /// # Errors
    /// If the operating system provides no thread.
    pub(crate) fn start(
        backend: Arc<dyn Backend>,
        oracle: Arc<dyn TimestampOracle>,
        detection: Arc<dyn DeadlockDetection>,
        counters: Arc<Counters>,
    ) -> io::Result<KvHandlers> {
        let long_reads = Arc::new(LongReads::new(Limits::default(), counters.disk_waits.clone())?);
        KvHandlers::start_with(backend, oracle, detection, counters, wait_clock(), long_reads)
    }

    /// Like [`KvHandlers::start`]; lock waits end by `wait_clock`.
    pub(super) fn start_with(
        backend: Arc<dyn Backend>,
        oracle: Arc<dyn TimestampOracle>,
        detection: Arc<dyn DeadlockDetection>,
        counters: Arc<Counters>,
        wait_clock: WaitClock,
        long_reads: Arc<LongReads>,
    ) -> io::Result<KvHandlers> {
        let txn_runner = TxnRunner::start(
            backend.clone(),
            oracle,
            detection,
            counters.clone(),
            wait_clock,
            &long_reads,
        )?;
        let shares = MemoryShares::new(0);
        Ok(KvHandlers {
            backend,
            counters,
            txn_runner,
            long_reads,
            own_memory: Arc::new(Reservation::in_new_pool(shares.calls)),
            batch_bytes_max: shares.batch_result,
            cluster: None,
            identity: None,
            disk_space: Arc::default(),
            gateways: Arc::default(),
            shutdown: Shutdown::default(),
            lock_check_turn: Arc::default(),
            raw_holds: Arc::default(),
        })
    }

    /// Makes a store of a cluster refuse requests for another cluster.
    pub(crate) fn with_identity(self, identity: Identity) -> KvHandlers {
        KvHandlers { identity: Some(identity), ..self }
    }

    /// Makes a store of a cluster serve `UnsafeDestroyRange` through `cluster`.
    pub(crate) fn with_cluster(self, cluster: impl ClusterOperations) -> KvHandlers {
        KvHandlers { cluster: Some(Arc::new(cluster)), ..self }
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.identity.is_none()
    }

    pub(crate) fn with_memory(self, shares: MemoryShares) -> KvHandlers {
        let own_memory = Arc::new(Reservation::in_new_pool(shares.calls));
        KvHandlers { own_memory, batch_bytes_max: shares.batch_result, ..self }
    }

    /// An empty reservation in the account of a request.
    pub(super) fn memory_for(&self, origin: &Origin) -> Reservation {
        origin.caller.as_ref().map_or_else(|| self.own_memory.another(), Caller::reservation)
    }

    /// Reserves the memory for a result of `bytes`. Returns `None` if too little is free.
    pub(super) fn try_reserve(&self, origin: &Origin, bytes: usize) -> Option<Reservation> {
        let mut memory = self.memory_for(origin);
        memory.try_grow_result(bytes).then_some(memory)
    }

    /// Refuses writes that add data while `disk_space` is low.
    pub(crate) fn with_disk_space(self, disk_space: Arc<DiskSpace>) -> KvHandlers {
        KvHandlers { disk_space, ..self }
    }

    /// Hides the rows of these gateways from programs.
    pub(crate) fn with_gateways(self, gateways: Arc<GatewayPrefixes>) -> KvHandlers {
        KvHandlers { gateways, ..self }
    }

    /// Lets the network server end the streams when it stops.
    pub(crate) fn with_shutdown(self, shutdown: Shutdown) -> KvHandlers {
        KvHandlers { shutdown, ..self }
    }

    /// Returns the runner for background workers, which run transactional commands too.
    pub(crate) fn txn_runner(&self) -> TxnRunner {
        self.txn_runner.clone()
    }

    /// Serves a write; the apply thread sends the response.
    pub(crate) fn write<H: WriteHandler>(
        &self,
        request: H::Request,
        sink: ResponseSink<H::Response>,
    ) {
        let time = self.backend.expiry_time();
        let now = time.unwrap_or_default();
        let option = request.disk_full_opt();
        let parsed = self.check_cluster(request.context()).and_then(|()| H::parse(request, now));
        let (header, mut request) = match parsed {
            Ok(parsed) => parsed,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        let named_id = match self.assign_session(sink.origin(), &header, &mut request) {
            Ok(named_id) => named_id,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        if time.is_none() && depends_on_time(&request) {
            return self.refuse_without_time(header, sink);
        }
        if let Some(space) = self.space_check(&header, option)
            && !space.admits_raw(&request)
        {
            return sink.send(self.region_error(space.refusal()));
        }

        self.counters.writes.increment();
        let expiry_work = expiry_work(&request);
        if expiry_work > 0 {
            self.counters.future_expiries.add(expiry_work);
        }

        let handlers = self.clone();
        let range_deletion = RangeDeletion::of(&header, &request);
        let pending = PendingWrite { view: header.view, named_id, range_deletion };
        let awaits_outcome = !H::IS_REPEATABLE && !sink.client().knows_undetermined();
        let written = self.txn_runner.watched_ranges().written_by(&request);
        let reply = Reply::new(move |outcome| {
            handlers.txn_runner.watched_ranges().wake(&written);
            handlers.answer_write::<H>(pending, outcome, sink);
        });
        let reply = reply.awaiting_outcome(awaits_outcome);
        let backend = Arc::clone(&self.backend);
        self.raw_holds.admit(request, move |request| backend.write(header, request, reply));
    }

    /// Asks the client to repeat a write later, or at the leader if that is another store.
    fn refuse_without_time<R: KvResponse>(&self, header: RequestHeader, sink: ResponseSink<R>) {
        let handlers = self.clone();
        let view = header.view;
        let reply = Reply::new(move |permit: Result<ReadPermit, RegionError>| {
            let response = match permit {
                Ok(_) => handlers.unavailable(Unavailable::NoClusterTime, sink.client()),
                Err(error) => handlers.region_error(error.in_view(view)),
            };
            sink.send(response);
        });
        self.backend.request_permit(header, reply);
    }

    fn answer_write<H: WriteHandler>(
        &self,
        write: PendingWrite,
        outcome: Result<WriteResult, RegionError>,
        sink: ResponseSink<H::Response>,
    ) {
        match outcome {
            Ok(WriteResult::SessionExpired { client }) => {
                let client = write.named_id.unwrap_or(client);
                sink.send(H::respond(WriteResult::SessionExpired { client }));
            }
            Ok(result) => self.send_write_result::<H>(result, sink),
            Err(error) => self.answer_failed_write::<H>(write, error, sink),
        }
    }

    fn answer_failed_write<H: WriteHandler>(
        &self,
        write: PendingWrite,
        error: RegionError,
        sink: ResponseSink<H::Response>,
    ) {
        if let Some(RangeDeletion { cf, header }) = write.range_deletion
            && matches!(error, RegionError::EpochNotMatch { .. })
        {
            let delete = move |client: client::Client, start: Bytes, end: Bytes| async move {
                client.delete_entries(cf, start, end).await.ok()?;
                Some(H::respond(WriteResult::Applied))
            };
            return self.serve_in_rounded_view(&header, error, sink, delete);
        }
        if !H::IS_REPEATABLE && error.is_undetermined() {
            return self.send_undetermined(error, sink);
        }
        let response = self.store_error(error.in_view(write.view), sink.client());
        sink.send(response);
    }

    /// Sends the result of an applied write, and reserves memory for a large one.
    fn send_write_result<H: WriteHandler>(
        &self,
        result: WriteResult,
        sink: ResponseSink<H::Response>,
    ) {
        let bytes = result.returned_bytes();
        if bytes < COUNTED_RESULT_BYTES_MIN {
            return sink.send(H::respond(result));
        }
        let client = sink.client();
        let memory = self.try_reserve(sink.origin(), bytes);
        match memory {
            Some(_) => sink.send_counted(H::respond(result), memory),
            None => sink.send(self.unavailable(Unavailable::Overloaded, client)),
        }
    }

    /// Rejects requests for another cluster: a client whose cluster was replaced by one with the
    /// same addresses may know the same region and store ids.
    pub(super) fn check_cluster(&self, context: Option<&Context>) -> Result<(), InvalidRequest> {
        let got = context.map_or(0, |context| context.cluster_id);
        match self.identity {
            Some(identity) if !identity.serves(got) => {
                Err(InvalidRequest::ClusterMismatch { got, actual: identity.cluster_id })
            }
            _ => Ok(()),
        }
    }

    /// On a shared connection, refuses a request for another store or cluster with `NotLeader`,
    /// before any handler can answer `StoreNotMatch`. The client then tries another peer.
    pub(super) fn refuse_misdirected<R: KvResponse>(
        &self,
        origin: &Origin,
        context: Option<&Context>,
    ) -> Option<R> {
        let context = context.filter(|_| origin.shares_connection)?;
        let own = self.identity?.store_id.get();
        let message = match (self.check_cluster(Some(context)), named_peer(context).store_id) {
            (Err(mismatch), _) => mismatch.to_string(),
            (Ok(()), named) if named == 0 || named == own => return None,
            (Ok(()), named) => format!("a request for store {named} has reached store {own}"),
        };
        self.counters.region_errors.increment();
        let not_leader = Some(errorpb::NotLeader { region_id: context.region_id, leader: None });
        Some(R::from_region_error(errorpb::Error { message, not_leader, ..Default::default() }))
    }

    /// Clients avoid slow stores. This store does not measure its speed and reports the best score.
    pub(crate) fn health_feedback(&self) -> GetHealthFeedbackResponse {
        let feedback = HealthFeedback {
            store_id: self.identity.map_or(0, |identity| identity.store_id.get()),
            feedback_seq_no: unix_now().0,
            slow_score: 1,
        };
        GetHealthFeedbackResponse { region_error: None, health_feedback: Some(feedback) }
    }

    pub(super) fn reject<R: KvResponse>(&self, invalid: InvalidRequest) -> R {
        self.counters.requests_refused.increment();
        let InvalidRequest::ClusterMismatch { .. } = invalid else {
            return R::from_invalid_request(invalid);
        };
        // The request may be right, and only this store the wrong one: the client tries others.
        let message = invalid.to_string();
        let store_not_match = Some(Default::default());
        R::from_region_error(errorpb::Error { message, store_not_match, ..Default::default() })
    }

    pub(crate) fn region_error<R: KvResponse>(&self, error: RegionError) -> R {
        self.counters.region_errors.increment();
        R::from_region_error(error.into())
    }

    /// The response to a write or command that the store has refused or failed to apply.
    pub(super) fn store_error<R: KvResponse>(&self, error: RegionError, client: ClientKind) -> R {
        match error {
            RegionError::ServerIsBusy => self.unavailable(Unavailable::Overloaded, client),
            error => self.region_error(error),
        }
    }

    /// Answers a request that may still take effect, and whose outcome a program must know.
    pub(super) fn send_undetermined<R: KvResponse>(
        &self,
        error: RegionError,
        sink: ResponseSink<R>,
    ) {
        if sink.client().knows_undetermined() {
            return sink.send(self.region_error(error));
        }
        sink.end_call(Status::unavailable(format!("the outcome of a write is unknown: {error}")));
    }

    /// The check that a write has to pass if its region has no space.
    pub(super) fn space_check(
        &self,
        header: &RequestHeader,
        option: DiskFullOpt,
    ) -> Option<SpaceCheck> {
        if !self.disk_space.is_any_low() {
            return None;
        }
        // A store that does not lead must name the leader instead.
        let region = self.backend.led_region(header.region)?;
        let own = self.identity.map_or(0.into(), |identity| identity.store_id);
        self.disk_space.check(own, &region, option)
    }

    /// The response to a command that was not processed: `client` retries it after a pause.
    pub(super) fn unavailable<R: KvResponse>(&self, why: Unavailable, client: ClientKind) -> R {
        self.counters.region_errors.increment();
        R::from_region_error(retry_later(why, client))
    }
}

/// Returns a column family as the store's own client names it.
pub(super) fn client_cf(cf: RawCf) -> client::RawCf {
    match cf {
        RawCf::Default => client::RawCf::Default,
        RawCf::Lock => client::RawCf::Lock,
        RawCf::Write => client::RawCf::Write,
    }
}
