//! The simulated cluster behind gRPC in this process, for tests of the public API. One server is
//! the scheduler and all stores. As in real stores, requests for pessimistic locks wait.
//!
//! The clock of the cluster stands still unless a test moves it. So no lock expires and no wait in
//! a store ends because the machine is slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::core::{LookupRange, RouteKey};
use client::{Client, Settings};
use futures::channel::mpsc;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use proto::codec::encode;
use proto::errorpb;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{HistoryBreak, HistoryBreaks, HistoryRequest, HistoryResponse};
use proto::kvrpcpb::PrewriteRequest;
use proto::metapb::Store;
use proto::pdpb::{
    GetAllStoresRequest, GetAllStoresResponse, GetMembersRequest, GetMembersResponse,
    GetRegionRequest, GetRegionResponse, Member, Region, ResponseHeader, ScanRegionsRequest,
    ScanRegionsResponse, Timestamp, TsoRequest, TsoResponse,
};
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::Response as BatchedResponse;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tokio::time::sleep;
use tonic::{Status, Streaming};
use txn::wire::Rpc;

use crate::cluster::Cluster;
use crate::test_server::{Call, Reply, listen, not_served, serve, streaming, unary};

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
    timestamp_requests: AtomicUsize,
    /// The start timestamp of each heartbeat's transaction, and whether there was a lock.
    heartbeats: Mutex<Vec<(u64, bool)>>,
    fault: Mutex<Option<CommitFault>>,
    /// Requests to commit wait while this is set.
    holds_commits: AtomicBool,
    breaks: Mutex<HistoryBreaks>,
}

impl GrpcCluster {
    /// Starts a server that runs as long as the runtime.
    pub(crate) async fn start() -> GrpcCluster {
        let (listener, address) = listen().await;
        let shared = Arc::new(Shared {
            cluster: Mutex::new(Cluster::with_two_regions(encode(BOUNDARY))),
            address,
            lock_waits: AtomicUsize::new(0),
            address_requests: AtomicUsize::new(0),
            timestamp_requests: AtomicUsize::new(0),
            heartbeats: Mutex::default(),
            fault: Mutex::new(None),
            holds_commits: AtomicBool::new(false),
            breaks: Mutex::default(),
        });
        let server = Arc::clone(&shared);
        serve(listener, move |call| Arc::clone(&server).route(call));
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

    /// Records a range as destroyed. Its keys stay.
    pub(crate) fn record_break(&self, start: &'static str, end: &'static str) {
        let mut cluster = self.0.cluster.lock();
        let closed = HistoryBreak {
            cause: Cause::DestroyedRange.into(),
            start_key: start.into(),
            end_key: end.into(),
            begin: cluster.timestamp(),
            end: cluster.timestamp(),
            ..Default::default()
        };
        *self.0.breaks.lock() = HistoryBreaks { revision: closed.end, breaks: vec![closed] };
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

    pub(crate) fn timestamp_requests(&self) -> usize {
        self.0.timestamp_requests.load(Ordering::SeqCst)
    }

    pub(crate) fn locked_keys(&self) -> Vec<Bytes> {
        self.0.cluster.lock().locked_keys()
    }
}

impl Shared {
    fn route(self: Arc<Self>, call: Call) -> Reply {
        match call.uri().path() {
            "/pdpb.PD/GetMembers" => unary(call, move |r| Ok(self.members(r))),
            "/pdpb.PD/GetAllStores" => unary(call, move |r| Ok(self.stores(r))),
            "/pdpb.PD/GetRegion" => unary(call, move |r| Ok(self.region(r))),
            "/pdpb.PD/ScanRegions" => unary(call, move |r| Ok(self.regions(r))),
            "/flotilla.Operations/History" => unary(call, move |r| Ok(self.history(r))),
            "/pdpb.PD/Tso" => streaming(call, move |requests: Streaming<TsoRequest>| {
                let shared = Arc::clone(&self);
                requests.map(move |r| Ok(shared.timestamps(r?.count)))
            }),
            "/tikvpb.Tikv/BatchCommands" => streaming(call, move |r| Arc::clone(&self).batches(r)),
            _ => not_served(&call),
        }
    }

    /// Answers each request of the stream in a task of its own, since some of them wait.
    fn batches(
        self: Arc<Self>,
        mut batches: Streaming<BatchCommandsRequest>,
    ) -> impl Stream<Item = Result<BatchCommandsResponse, Status>> {
        let (sender, responses) = mpsc::unbounded();
        tokio::spawn(async move {
            while let Some(Ok(batch)) = batches.next().await {
                for (id, request) in batch.request_ids.into_iter().zip(batch.requests) {
                    let shared = Arc::clone(&self);
                    let sender = sender.clone();
                    tokio::spawn(async move {
                        let cmd = request.cmd.expect("a command");
                        let Some(cmd) = shared.respond(cmd).await else {
                            return sender.close_channel();
                        };
                        let response = BatchCommandsResponse {
                            responses: vec![BatchedResponse { cmd: Some(cmd) }],
                            request_ids: vec![id],
                            ..Default::default()
                        };
                        // Fails if the client has disconnected.
                        let _ = sender.unbounded_send(Ok(response));
                    });
                }
            }
        });
        responses
    }

    fn members(&self, _: GetMembersRequest) -> GetMembersResponse {
        let url = format!("http://{}", self.address);
        let member = Member { member_id: 1, client_urls: vec![url], ..Default::default() };
        let members = vec![member.clone()];
        let leader = Some(member);
        GetMembersResponse { header: header(), members, leader, ..Default::default() }
    }

    fn stores(&self, _: GetAllStoresRequest) -> GetAllStoresResponse {
        self.address_requests.fetch_add(1, Ordering::SeqCst);
        let store = Store { address: self.address.clone(), ..Default::default() };
        let store = |id| Store { id, ..store.clone() };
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
        let entry =
            |(region, leader)| Region { region: Some(region), leader, ..Default::default() };
        let regions = found.into_iter().map(entry).collect();
        ScanRegionsResponse { header: header(), regions, ..Default::default() }
    }

    fn history(&self, _: HistoryRequest) -> HistoryResponse {
        let breaks = Some(self.breaks.lock().clone());
        HistoryResponse { header: header(), breaks, ..Default::default() }
    }

    fn timestamps(&self, count: u32) -> TsoResponse {
        self.timestamp_requests.fetch_add(1, Ordering::SeqCst);
        let mut cluster = self.cluster.lock();
        let last = (0..count).map(|_| cluster.timestamp()).last();
        let last = last.expect("at least one was requested");
        let physical = (last >> 18) as i64;
        let logical = (last & ((1 << 18) - 1)) as i64;
        let timestamp = Some(Timestamp { physical, logical, ..Default::default() });
        let breaks_revision = self.breaks.lock().revision;
        TsoResponse {
            header: header(),
            count,
            timestamp,
            breaks_revision,
            is_bootstrapped: true,
            allows_bound_with_reads: true,
        }
    }

    /// The response of a store; `None` if it gets lost with its connection.
    async fn respond(&self, cmd: RequestCmd) -> Option<ResponseCmd> {
        if matches!(cmd, RequestCmd::Empty(_)) {
            return Some(ResponseCmd::Empty(Default::default()));
        }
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
        let response = self.cluster.lock().serve_command(cmd.clone());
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
