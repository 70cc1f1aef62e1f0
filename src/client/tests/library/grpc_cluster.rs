//! The simulated cluster behind gRPC in this process, for tests of the public API. One server is
//! the scheduler and all stores. As in real stores, requests for pessimistic locks wait.
//!
//! The clock of the cluster stands still unless a test moves it. So no lock expires and no wait in
//! a store ends because the machine is slow.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use client::core::{LookupRange, RouteKey};
use client::{Client, Settings};
use futures::channel::mpsc;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use proto::codec::encode;
use proto::errorpb;
use proto::kvrpcpb::{
    KvPair, PrewriteRequest, RawGetKeyTtlResponse, RawScanRequest, RawScanResponse,
};
use proto::metapb::{Peer, Region, Store};
use proto::pdpb::{
    GetAllStoresRequest, GetAllStoresResponse, GetMembersRequest, GetMembersResponse,
    GetRegionRequest, GetRegionResponse, Member, ResponseHeader, ScanRegionsRequest,
    ScanRegionsResponse, Timestamp, TsoRequest, TsoResponse,
};
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::Response as BatchedResponse;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use txn::wire::Rpc;

use crate::txn_cluster::Cluster;

/// Interval at which a store checks whether a lock has been released, and a test whether a request
/// has arrived.
const LOCK_POLL: Duration = Duration::from_millis(2);

/// The boundary of the two regions.
pub(crate) const BOUNDARY: &[u8] = b"m";

/// What happens to the next prewrite or commit.
#[derive(Clone, Copy, PartialEq)]
enum CommitFault {
    /// It is processed, but the response gets lost.
    LoseResponse,
    /// It is refused.
    Refuse,
}

/// A running cluster with two regions.
#[derive(Clone)]
pub(crate) struct GrpcCluster(Arc<Shared>);

struct Shared {
    cluster: Mutex<Cluster>,
    address: String,
    /// Requests that wait for a lock.
    lock_waits: AtomicUsize,
    /// Requests for the addresses of the stores.
    address_requests: AtomicUsize,
    /// The start timestamp of each heartbeat's transaction, and whether there was a lock.
    heartbeats: Mutex<Vec<(u64, bool)>>,
    fault: Mutex<Option<CommitFault>>,
    /// Requests to commit wait while this is set.
    holds_commits: AtomicBool,
}

impl GrpcCluster {
    /// Starts a server that runs as long as the runtime.
    pub(crate) async fn start() -> GrpcCluster {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let shared = Arc::new(Shared {
            cluster: Mutex::new(Cluster::with_two_regions(encode(BOUNDARY))),
            address: listener.local_addr().expect("bound").to_string(),
            lock_waits: AtomicUsize::new(0),
            address_requests: AtomicUsize::new(0),
            heartbeats: Mutex::default(),
            fault: Mutex::new(None),
            holds_commits: AtomicBool::new(false),
        });
        let incoming = tonic::transport::server::TcpIncoming::from(listener);
        let server = tonic::transport::Server::builder()
            .add_service(SchedulerService(Arc::clone(&shared)))
            .add_service(StoreService(Arc::clone(&shared)));
        tokio::spawn(server.serve_with_incoming(incoming));
        GrpcCluster(shared)
    }

    /// A new client, which prints no notices.
    pub(crate) async fn client(&self, settings: Settings) -> Client {
        let client = Client::connect(std::slice::from_ref(&self.0.address), settings).await;
        let client = client.expect("the scheduler answers");
        client.on_notice(|_| {});
        client
    }

    /// The next prewrite or commit is processed, but its response gets lost, and a repeated request
    /// is refused. So the client cannot find out the outcome.
    pub(crate) fn hide_next_commit(&self) {
        *self.0.fault.lock() = Some(CommitFault::LoseResponse);
    }

    /// Lets requests to commit wait, or continue.
    pub(crate) fn hold_commits(&self, hold: bool) {
        self.0.holds_commits.store(hold, Ordering::SeqCst);
    }

    /// Moves the clock of the cluster forward.
    pub(crate) fn advance(&self, time: Duration) {
        self.0.cluster.lock().clock_ms += u64::try_from(time.as_millis()).expect("a short time");
    }

    /// Waits until a request waits for a lock.
    pub(crate) async fn lock_wait(&self) {
        while self.0.lock_waits.load(Ordering::SeqCst) == 0 {
            sleep(LOCK_POLL).await;
        }
    }

    /// Waits until a transaction has sent a heartbeat that found its lock, or did not find it.
    pub(crate) async fn heartbeat(&self, start_ts: u64, is_locked: bool) {
        while !self.0.heartbeats.lock().contains(&(start_ts, is_locked)) {
            sleep(LOCK_POLL).await;
        }
    }

    pub(crate) fn locked_keys(&self) -> Vec<Bytes> {
        self.0.cluster.lock().locked_keys()
    }
}

impl Shared {
    fn members(&self, _: GetMembersRequest) -> GetMembersResponse {
        let url = format!("http://{}", self.address);
        let member = Member { member_id: 1, client_urls: vec![url], ..Default::default() };
        let (members, leader) = (vec![member.clone()], Some(member));
        GetMembersResponse { header: header(), members, leader, ..Default::default() }
    }

    fn stores(&self, _: GetAllStoresRequest) -> GetAllStoresResponse {
        self.address_requests.fetch_add(1, Ordering::SeqCst);
        let store = |id| Store { id, address: self.address.clone(), ..Default::default() };
        GetAllStoresResponse { header: header(), stores: (1..=3).map(store).collect() }
    }

    fn region(&self, request: GetRegionRequest) -> GetRegionResponse {
        let key = RouteKey::At(request.region_key);
        let (region, leader) = self.cluster.lock().locate(&key).expect("covered");
        GetRegionResponse { header: header(), region: Some(region), leader, ..Default::default() }
    }

    fn regions(&self, request: ScanRegionsRequest) -> ScanRegionsResponse {
        let wanted = LookupRange { from: request.start_key, to: request.end_key };
        let found = self.cluster.lock().scan_regions(&wanted);
        let (region_metas, leaders): (Vec<Region>, Vec<Option<Peer>>) = found.into_iter().unzip();
        let leaders = leaders.into_iter().flatten().collect();
        ScanRegionsResponse { header: header(), region_metas, leaders, ..Default::default() }
    }

    fn timestamps(&self, count: u32) -> TsoResponse {
        let mut cluster = self.cluster.lock();
        let last = (0..count).map(|_| cluster.timestamp()).last();
        let last = last.expect("at least one was requested");
        let (physical, logical) = ((last >> 18) as i64, (last & ((1 << 18) - 1)) as i64);
        let timestamp = Some(Timestamp { physical, logical, ..Default::default() });
        TsoResponse { header: header(), count, timestamp }
    }

    /// The response of a store; `None` if it gets lost.
    async fn respond(&self, cmd: RequestCmd) -> Option<ResponseCmd> {
        while matches!(cmd, RequestCmd::Commit(_)) && self.holds_commits.load(Ordering::SeqCst) {
            sleep(LOCK_POLL).await;
        }
        let fault = match &cmd {
            RequestCmd::Prewrite(_) | RequestCmd::Commit(_) => self.fault.lock().take(),
            _ => None,
        };
        if fault == Some(CommitFault::Refuse) {
            let raft_entry_too_large = Some(errorpb::RaftEntryTooLarge::default());
            let error = errorpb::Error { raft_entry_too_large, ..Default::default() };
            return Some(ResponseCmd::Prewrite(PrewriteRequest::region_error(error)));
        }
        let wait_ms = match &cmd {
            RequestCmd::PessimisticLock(r) => u64::try_from(r.wait_timeout).unwrap_or_default(),
            _ => 0,
        };
        let deadline_ms = self.cluster.lock().clock_ms + wait_ms;
        let mut response = self.process(&cmd);
        if wait_ms > 0 && is_locked(&response) {
            self.lock_waits.fetch_add(1, Ordering::SeqCst);
            while is_locked(&response) && self.cluster.lock().clock_ms < deadline_ms {
                sleep(LOCK_POLL).await;
                response = self.process(&cmd);
            }
            self.lock_waits.fetch_sub(1, Ordering::SeqCst);
        }
        let is_lost = fault == Some(CommitFault::LoseResponse);
        if is_lost {
            *self.fault.lock() = Some(CommitFault::Refuse);
        }
        (!is_lost).then_some(response)
    }

    fn process(&self, cmd: &RequestCmd) -> ResponseCmd {
        let response = process(&mut self.cluster.lock(), cmd.clone());
        if let (RequestCmd::TxnHeartBeat(r), ResponseCmd::TxnHeartBeat(found)) = (cmd, &response) {
            self.heartbeats.lock().push((r.start_version, found.error.is_none()));
        }
        response
    }
}

/// Whether a request for a pessimistic lock has to wait.
fn is_locked(response: &ResponseCmd) -> bool {
    match response {
        ResponseCmd::PessimisticLock(r) => r.errors.iter().any(|e| e.locked.is_some()),
        _ => false,
    }
}

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 7, error: None })
}

/// The raw keys of the column family `write`, with their time to live in seconds; `None` for one
/// that is deleted after a scan has returned it.
const RAW_KEYS: [(&str, Option<u64>); 3] = [("a", None), ("b", Some(0)), ("z", Some(500))];

/// Pages of one pair, without its expiry, as from a store of an earlier release.
fn raw_scan(scan: &RawScanRequest) -> RawScanResponse {
    let mut keys = RAW_KEYS.into_iter().map(|(key, _)| Bytes::from(key));
    let key = keys.find(|key| scan.cf == "write" && *key >= scan.start_key);
    let key = key.filter(|key| scan.end_key.is_empty() || *key < scan.end_key);
    let kvs = key.into_iter().map(|key| KvPair { key, ..Default::default() }).collect();
    RawScanResponse { kvs, ..Default::default() }
}

fn process(cluster: &mut Cluster, cmd: RequestCmd) -> ResponseCmd {
    macro_rules! process {
        ($request:ident, $cmd:ident) => {{
            let region_id = $request.context.as_ref().map_or(0, |context| context.region_id);
            ResponseCmd::$cmd(cluster.process(region_id, $request))
        }};
    }
    match cmd {
        RequestCmd::Get(r) => process!(r, Get),
        RequestCmd::BatchGet(r) => process!(r, BatchGet),
        RequestCmd::Scan(r) => process!(r, Scan),
        RequestCmd::Prewrite(r) => process!(r, Prewrite),
        RequestCmd::Commit(r) => process!(r, Commit),
        RequestCmd::BatchRollback(r) => process!(r, BatchRollback),
        RequestCmd::PessimisticLock(r) => {
            // The transaction retries, so it does not wait any more.
            cluster.detector.remove_waiter(r.start_version.into());
            process!(r, PessimisticLock)
        }
        RequestCmd::PessimisticRollback(r) => process!(r, PessimisticRollback),
        RequestCmd::TxnHeartBeat(r) => process!(r, TxnHeartBeat),
        RequestCmd::CheckTxnStatus(r) => process!(r, CheckTxnStatus),
        RequestCmd::CheckSecondaryLocks(r) => process!(r, CheckSecondaryLocks),
        RequestCmd::ResolveLock(r) => process!(r, ResolveLock),
        RequestCmd::RawScan(r) => ResponseCmd::RawScan(raw_scan(&r)),
        RequestCmd::RawGetKeyTtl(r) => {
            let found = RAW_KEYS.iter().find(|(key, _)| r.cf == "write" && r.key == key.as_bytes());
            let ttl = found.and_then(|(_, ttl)| *ttl);
            let (not_found, ttl) = (ttl.is_none(), ttl.unwrap_or(0));
            ResponseCmd::RawGetKeyTtl(RawGetKeyTtlResponse { ttl, not_found, ..Default::default() })
        }
        other => panic!("{other:?} is not served here"),
    }
}

#[derive(Clone)]
struct SchedulerService(Arc<Shared>);

#[derive(Clone)]
struct StoreService(Arc<Shared>);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

macro_rules! unary {
    ($method:ident, $request:ident, $response:ident) => {
        impl UnaryService<$request> for SchedulerService {
            type Response = $response;
            type Future = Ready<Result<Response<$response>, Status>>;

            fn call(&mut self, request: Request<$request>) -> Self::Future {
                ready(Ok(Response::new(self.0.$method(request.into_inner()))))
            }
        }
    };
}

unary!(members, GetMembersRequest, GetMembersResponse);
unary!(stores, GetAllStoresRequest, GetAllStoresResponse);
unary!(region, GetRegionRequest, GetRegionResponse);
unary!(regions, ScanRegionsRequest, ScanRegionsResponse);

impl StreamingService<TsoRequest> for SchedulerService {
    type Response = TsoResponse;
    type ResponseStream = Responses<TsoResponse>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<TsoRequest>>) -> Self::Future {
        let shared = Arc::clone(&self.0);
        let responses = request.into_inner().map(move |r| Ok(shared.timestamps(r?.count)));
        ready(Ok(Response::new(Box::pin(responses))))
    }
}

impl StreamingService<BatchCommandsRequest> for StoreService {
    type Response = BatchCommandsResponse;
    type ResponseStream = Responses<BatchCommandsResponse>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<BatchCommandsRequest>>) -> Self::Future {
        let (shared, mut batches) = (Arc::clone(&self.0), request.into_inner());
        let (sender, responses) = mpsc::unbounded();
        tokio::spawn(async move {
            while let Some(Ok(batch)) = batches.next().await {
                for (id, request) in batch.request_ids.into_iter().zip(batch.requests) {
                    let (shared, sender) = (Arc::clone(&shared), sender.clone());
                    tokio::spawn(async move {
                        let cmd = request.cmd.expect("a command");
                        let Some(cmd) = shared.respond(cmd).await else { return };
                        let response = BatchCommandsResponse {
                            responses: vec![BatchedResponse { cmd: Some(cmd) }],
                            request_ids: vec![id],
                            transport_layer_load: 0,
                            health_feedback: None,
                        };
                        // Fails if the client has disconnected.
                        let _ = sender.unbounded_send(Ok(response));
                    });
                }
            }
        });
        ready(Ok(Response::new(Box::pin(responses))))
    }
}

impl SchedulerService {
    async fn answer(self, request: http::Request<Body>) -> http::Response<Body> {
        macro_rules! unary {
            ($request:ident, $response:ident) => {{
                let codec = ProstCodec::<$response, $request>::default();
                Grpc::new(codec).unary(self, request).await
            }};
        }
        match request.uri().path() {
            "/pdpb.PD/GetMembers" => unary!(GetMembersRequest, GetMembersResponse),
            "/pdpb.PD/GetAllStores" => unary!(GetAllStoresRequest, GetAllStoresResponse),
            "/pdpb.PD/GetRegion" => unary!(GetRegionRequest, GetRegionResponse),
            "/pdpb.PD/ScanRegions" => unary!(ScanRegionsRequest, ScanRegionsResponse),
            "/pdpb.PD/Tso" => {
                let codec = ProstCodec::<TsoResponse, TsoRequest>::default();
                Grpc::new(codec).streaming(self, request).await
            }
            path => Status::unimplemented(path.to_owned()).into_http(),
        }
    }
}

impl StoreService {
    async fn answer(self, request: http::Request<Body>) -> http::Response<Body> {
        let codec = ProstCodec::<BatchCommandsResponse, BatchCommandsRequest>::default();
        Grpc::new(codec).streaming(self, request).await
    }
}

macro_rules! service {
    ($service:ident, $name:literal) => {
        impl NamedService for $service {
            const NAME: &'static str = $name;
        }

        impl Service<http::Request<Body>> for $service {
            type Response = http::Response<Body>;
            type Error = Infallible;
            type Future = BoxFuture<Result<Self::Response, Infallible>>;

            fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
                Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: http::Request<Body>) -> Self::Future {
                let service = self.clone();
                Box::pin(async move { Ok(service.answer(request).await) })
            }
        }
    };
}

service!(SchedulerService, "pdpb.PD");
service!(StoreService, "tikvpb.Tikv");

#[tokio::test]
async fn concurrent_calls_share_a_request_for_addresses() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(Settings::default()).await;
    let scan = async || {
        client.scan_entries(client::RawCf::Write, Default::default()).next_page().await.unwrap()
    };
    futures::future::join_all((0..100).map(|_| scan())).await;
    let requests = cluster.0.address_requests.load(Ordering::SeqCst);
    assert!(requests <= 3, "{requests} requests for the addresses of three stores");
}
