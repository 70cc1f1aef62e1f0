//! Calls from a store to the scheduler: ids, first regions, store addresses, split ids, timestamps.
//!
//! Each call is one attempt at the scheduler's leader; callers decide how long to try. A slow call
//! for a timestamp also asks a member that has become the leader meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admission::ConnectionKind;
use bytes::Bytes;
use client::scheduler::{CallError, HasHeader, Rpc, Scheduler, get_members};
use futures::{TryStreamExt, stream};
use proto::cluster_version::VersionReport;
use proto::flotillapb::{
    CheckDirectoryRequest, CheckDirectoryResponse, CheckpointReport, ExchangeCheckpointRequest,
    GcRequest, GcResponse, HistoryRequest, InitialRegionsRequest, InitialRegionsResponse,
    SchedulerCheckpoint, gc_request,
};
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;
use proto::metapb;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AllocIdRequest, AskBatchSplitRequest, ErrorType, GetAllStoresRequest, GetMembersResponse,
    GetRegionRequest, GetRegionResponse, GetStoreRequest, GetStoreResponse, PutStoreRequest,
    ReportBatchSplitRequest, RequestHeader, SplitId, StoreHeartbeatRequest, StoreHeartbeatResponse,
    StoreStats, Timestamp, TsoRequest,
};
use proto::scheduler_calls::{SchedulerCall, rpc};
use security::{Security, host_port};
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};
use transport::{Resolve, ResolveError, ResolveFuture};
use txn::TimeStamp;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum SchedulerError {
    /// The setting names no endpoint, or something that is not an address.
    #[error("setting `schedulers`: {0}")]
    Endpoint(String),
    /// The call failed in transport.
    #[error("scheduler at {endpoint}: {reason}")]
    Unreachable { endpoint: String, reason: String },
    #[error("the scheduler refuses: {0}")]
    Refused(String),
    /// The store is no member any more.
    #[error("the scheduler refuses: {0}")]
    Removed(String),
    /// The data directory is an older copy, which must not take part.
    #[error(
        "{0}. Its data were kept. Start the server with its latest directory; or move this one \
         away, and start it with an empty one, so that it joins as a new store. A node needs \
         --join and the address of a running node for that"
    )]
    OlderCopy(String),
    /// Another store is registered under this store's address.
    #[error("the scheduler refuses: {0}")]
    AddressTaken(String),
    /// A scheduler that was restored from a backup does not know a store that joined after it.
    #[error("the scheduler refuses: {0}")]
    NotRegistered(String),
}

impl SchedulerError {
    /// Whether the same call may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(self, SchedulerError::Unreachable { .. })
    }
}

pub(crate) struct SchedulerClient {
    pub(crate) members: Scheduler,
    /// Connections to other stores use these settings too.
    pub(crate) security: Security,
    store_id: StoreId,
    /// The number of consecutive failed calls.
    failed_calls: AtomicU64,
    /// The highest id that was allocated for a split of this store.
    split_id_max: AtomicU64,
}

impl SchedulerClient {
    /// Connects at the first call.
    pub(crate) fn new(
        addresses: &[String],
        security: &Security,
    ) -> Result<SchedulerClient, SchedulerError> {
        for address in addresses {
            let parsed = Endpoint::from_shared(format!("http://{}", host_port(address)));
            parsed.map_err(|error| SchedulerError::Endpoint(format!("{address:?}: {error}")))?;
        }
        let configure =
            |endpoint| ConnectionKind::Server.mark(endpoint).keep_alive_while_idle(true);
        let members = Scheduler::new(addresses, security, configure)
            .map_err(|_| SchedulerError::Endpoint("at least one is needed".to_owned()))?;
        Ok(SchedulerClient {
            members,
            security: security.clone(),
            store_id: StoreId::default(),
            failed_calls: AtomicU64::new(0),
            split_id_max: AtomicU64::new(0),
        })
    }

    /// Sets the identity that every request carries.
    pub(crate) fn identified(self, cluster_id: u64, store_id: StoreId) -> SchedulerClient {
        let members = self.members.identified(cluster_id, store_id.get());
        SchedulerClient { members, store_id, ..self }
    }

    /// Whether the last call succeeded.
    pub(crate) fn is_reachable(&self) -> bool {
        self.failed_calls() == 0
    }

    /// The number of consecutive failed calls.
    pub(crate) fn failed_calls(&self) -> u64 {
        self.failed_calls.load(Ordering::Relaxed)
    }

    pub(crate) async fn cluster_id(&self) -> Result<u64, SchedulerError> {
        let response = self.call(get_members).await?;
        self.learn(&response);
        match response.header.unwrap_or_default().cluster_id {
            0 => Err(SchedulerError::Refused("its cluster has no id".to_owned())),
            id => Ok(id),
        }
    }

    /// Learns the current members, moves to their leader, and returns their addresses.
    pub(crate) async fn refresh_members(&self) -> Option<Vec<String>> {
        let response = self.members.call_leader(MEMBERS_TIMEOUT, get_members).await.ok()?;
        self.members.prefer_leader(&response).await;
        Some(self.learn(&response))
    }

    fn learn(&self, response: &GetMembersResponse) -> Vec<String> {
        let urls = response.members.iter().flat_map(|member| &member.client_urls);
        let addresses: Vec<String> = urls.map(|url| host_port(url)).collect();
        self.members.set_members(&addresses);
        addresses
    }

    pub(crate) async fn alloc_id(&self) -> Result<u64, SchedulerError> {
        match self.send(AllocIdRequest::default()).await?.id {
            0 => Err(SchedulerError::Refused("it allocated the id 0".to_owned())),
            id => Ok(id),
        }
    }

    /// Registers this store.
    pub(crate) async fn put_store(&self, store: metapb::Store) -> Result<(), SchedulerError> {
        let request = PutStoreRequest { store: Some(store), ..Default::default() };
        self.send(request).await.map(drop)
    }

    /// The initial regions that have a peer on this store, if they are planned yet.
    pub(crate) async fn initial_regions(&self) -> Result<InitialRegionsResponse, SchedulerError> {
        let store_id = self.store_id.get();
        let request = InitialRegionsRequest { store_id, ..Default::default() };
        self.send(request).await
    }

    /// Whether this store may start from a data directory that knows these starts.
    pub(crate) async fn check_directory(
        &self,
        incarnations: Vec<u64>,
    ) -> Result<CheckDirectoryResponse, SchedulerError> {
        let store_id = self.store_id.get();
        let request = CheckDirectoryRequest { store_id, incarnations, ..Default::default() };
        self.send(request).await
    }

    /// Reports this store's checkpoint and version, and returns the current checkpoint.
    pub(crate) async fn exchange_checkpoint(
        &self,
        mut report: CheckpointReport,
        version: VersionReport,
    ) -> Result<SchedulerCheckpoint, SchedulerError> {
        report.id_max = report.id_max.max(self.split_id_max.load(Ordering::Relaxed));
        let request = ExchangeCheckpointRequest {
            header: self.header(),
            report: Some(report),
            version: None,
        };
        let rpc = |channel| ExchangeCheckpointRequest::send(version.attach_to(request), channel);
        let checkpoint = self.call(rpc).await?.checkpoint;
        checkpoint.ok_or_else(|| SchedulerError::Refused("it sent no checkpoint".to_owned()))
    }

    async fn get_store(&self, id: StoreId) -> Result<GetStoreResponse, SchedulerError> {
        let request = GetStoreRequest { store_id: id.get(), ..Default::default() };
        self.send(request).await
    }

    /// Whether the last heartbeat of a store has reported any region.
    pub(crate) async fn has_regions(&self, id: StoreId) -> Result<bool, SchedulerError> {
        Ok(self.get_store(id).await?.stats.is_some_and(|stats| stats.region_count > 0))
    }

    pub(crate) async fn store(&self, id: StoreId) -> Result<metapb::Store, SchedulerError> {
        let store = self.get_store(id).await?.store.map(metapb::Store::with_known_address);
        store.ok_or_else(|| SchedulerError::Refused(format!("store {id} is unknown")))
    }

    /// The address at which other stores reach a store.
    pub(crate) async fn resolve(&self, store: StoreId) -> Result<String, ResolveError> {
        match self.store(store).await {
            Ok(found) if found.state == metapb::StoreState::Tombstone as i32 => {
                Err(ResolveError::Unknown(store))
            }
            Ok(found) if found.address.is_empty() => {
                let reason = "another store was started at its address".to_owned();
                Err(ResolveError::Unavailable { store, reason })
            }
            Ok(found) if found.peer_address.is_empty() => Ok(found.address),
            Ok(found) => Ok(found.peer_address),
            Err(error) if !error.is_transient() => Err(ResolveError::Unknown(store)),
            Err(error) => Err(ResolveError::Unavailable { store, reason: error.to_string() }),
        }
    }

    /// All stores but tombstones.
    pub(crate) async fn stores(&self) -> Result<Vec<metapb::Store>, SchedulerError> {
        let request = GetAllStoresRequest { exclude_tombstone_stores: true, ..Default::default() };
        let response = self.send(request).await?;
        Ok(response.stores.into_iter().map(metapb::Store::with_known_address).collect())
    }

    /// Sends a store heartbeat.
    pub(crate) async fn heartbeat(
        &self,
        stats: StoreStats,
    ) -> Result<StoreHeartbeatResponse, SchedulerError> {
        let request = StoreHeartbeatRequest { stats: Some(stats), ..Default::default() };
        self.send(request).await
    }

    /// Allocates ids for the new regions of a split of `region` at `keys`.
    pub(crate) async fn ask_split(
        &self,
        region: metapb::Region,
        keys: &[Bytes],
    ) -> Result<Vec<SplitId>, SchedulerError> {
        let any_boundary = !keys.iter().all(|key| proto::codec::is_boundary(key));
        let request = AskBatchSplitRequest {
            region: Some(region),
            split_count: u32::try_from(keys.len()).unwrap_or(u32::MAX),
            any_boundary,
            ..Default::default()
        };
        let response = self.send(request).await?;
        let peer_ids = response.ids.iter().flat_map(|split| &split.new_peer_ids);
        self.split_id_max.fetch_max(peer_ids.copied().max().unwrap_or(0), Ordering::Relaxed);
        Ok(response.ids)
    }

    /// Reports a split: all resulting regions together.
    pub(crate) async fn report_split(
        &self,
        regions: Vec<metapb::Region>,
    ) -> Result<(), SchedulerError> {
        let request = ReportBatchSplitRequest { regions, ..Default::default() };
        self.send(request).await.map(drop)
    }

    /// Looks up the region that contains a key, and its leader.
    pub(crate) async fn region_by_key(
        &self,
        region_key: Bytes,
    ) -> Result<GetRegionResponse, SchedulerError> {
        let request = GetRegionRequest { region_key, ..Default::default() };
        self.send(request).await
    }

    /// A timestamp greater than all allocated before this call.
    pub(crate) async fn timestamp(&self) -> Result<TimeStamp, SchedulerError> {
        let rpc = |channel| async move {
            let request = TsoRequest { header: self.header(), count: 1, ..TsoRequest::default() };
            // Both directions must end: dropping the responses does not close the requests.
            let responses = PdClient::new(channel).tso(stream::iter([request])).await?.into_inner();
            let mut responses: Vec<_> = responses.try_collect().await?;
            responses
                .pop()
                .map(Response::new)
                .ok_or_else(|| Status::unavailable("the stream ended without a timestamp"))
        };
        // The first timestamps of a new leader are checked with this call, while clients wait.
        let outcome = self.members.call_hedged(CALL_TIMEOUT, rpc).await;
        let timestamp = self.count_failure(outcome)?.timestamp.unwrap_or_default();
        compose_timestamp(&timestamp).ok_or_else(|| {
            SchedulerError::Refused(format!("it returned an invalid timestamp: {timestamp:?}"))
        })
    }

    /// Changes the state of garbage collection, and returns it.
    pub(crate) async fn gc(
        &self,
        change: gc_request::Change,
    ) -> Result<GcResponse, SchedulerError> {
        self.send(GcRequest { change: Some(change), ..Default::default() }).await
    }

    /// The state of garbage collection, and the last safe point that an operator has asked for.
    pub(crate) async fn gc_state(&self) -> Result<(GcResponse, u64), SchedulerError> {
        let request = GcRequest { header: self.header(), ..Default::default() };
        let mut requested = None;
        let slot = &mut requested;
        let rpc = |channel| async move {
            let response = GcRequest::send(Request::new(request), channel).await?;
            let value = response.metadata().get(proto::REQUESTED_SAFE_POINT_KEY);
            *slot = value.and_then(|value| value.to_str().ok()?.parse().ok());
            Ok(response)
        };
        let response = self.call(rpc).await?;
        Ok((response, requested.unwrap_or(0)))
    }

    /// Opens or closes a break in history.
    pub(crate) async fn report_break(&self, request: HistoryRequest) -> Result<(), SchedulerError> {
        self.send(request).await.map(drop)
    }

    pub(crate) fn header(&self) -> Option<RequestHeader> {
        self.members.header()
    }

    async fn send<Q: SchedulerCall<Response: HasHeader>>(
        &self,
        request: Q,
    ) -> Result<Q::Response, SchedulerError> {
        self.call(rpc(request, self.header())).await
    }

    async fn call<R: HasHeader, F: Rpc<R>>(
        &self,
        rpc: impl FnOnce(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        self.count_failure(self.members.call_leader(CALL_TIMEOUT, rpc).await)
    }

    fn count_failure<R>(&self, outcome: Result<R, CallError>) -> Result<R, SchedulerError> {
        let outcome = outcome.map_err(scheduler_error);
        if outcome.as_ref().is_err_and(SchedulerError::is_transient) {
            self.failed_calls.fetch_add(1, Ordering::Relaxed);
        } else {
            self.failed_calls.store(0, Ordering::Relaxed);
        }
        outcome
    }
}

/// Asks the scheduler for the addresses of stores.
pub(crate) struct StoreResolver {
    pub(crate) scheduler: Arc<SchedulerClient>,
    /// The calls run here, so that the thread of the Raft links never serves their connection.
    pub(crate) runtime: Handle,
}

impl Resolve for StoreResolver {
    fn resolve(&self, store: StoreId) -> ResolveFuture<'_> {
        Box::pin(async move {
            let scheduler = self.scheduler.clone();
            let asked = self.runtime.spawn(async move { scheduler.resolve(store).await }).await;
            asked.map_err(|error| ResolveError::Unavailable { store, reason: error.to_string() })?
        })
    }
}

/// Describes a scheduler of another cluster.
fn foreign_cluster(ours: u64, theirs: u64) -> String {
    format!(
        "it serves cluster {theirs}, not {ours}: check its data directory and the setting \
         `schedulers`; if its data are lost, run `flotilla scheduler recover`"
    )
}

fn compose_timestamp(timestamp: &Timestamp) -> Option<TimeStamp> {
    const PHYSICAL_MS_MAX: u64 = u64::MAX >> LOGICAL_BITS;
    const LOGICAL_MAX: u64 = (1 << LOGICAL_BITS) - 1;
    let physical_ms = u64::try_from(timestamp.physical).ok().filter(|ms| *ms > 0)?;
    let logical = u64::try_from(timestamp.logical).ok()?;
    if physical_ms > PHYSICAL_MS_MAX || logical > LOGICAL_MAX {
        return None;
    }
    Some(TimeStamp::compose(physical_ms, logical))
}

/// Only a refusal by the store's own cluster is final.
fn scheduler_error(error: CallError) -> SchedulerError {
    let unreachable = |endpoint, reason| SchedulerError::Unreachable { endpoint, reason };
    match error {
        CallError::Refused(error) => match error.r#type() {
            ErrorType::DuplicatedEntry => SchedulerError::AddressTaken(error.message),
            ErrorType::EntryNotFound => SchedulerError::NotRegistered(error.message),
            ErrorType::StoreTombstone => SchedulerError::Removed(error.message),
            _ => SchedulerError::Refused(error.message),
        },
        CallError::Unreachable(at, reason) => unreachable(at, reason),
        CallError::Status(at, status) => {
            unreachable(at, format!("{}: {}", status.code(), status.message()))
        }
        CallError::OtherCluster(at, theirs, ours) => unreachable(at, foreign_cluster(ours, theirs)),
        CallError::NoMember(reason) => unreachable("any address".to_owned(), reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timestamp_leaves_no_stream_open() {
        use scheduler::server::{Config, Environment, serve};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [listener.local_addr().unwrap().to_string()];
        let environment =
            Environment::in_memory(listener, slog::Logger::root(slog::Discard, slog::o!()));
        tokio::spawn(serve(Config::default(), environment, std::future::pending()));
        let mut client = SchedulerClient::new(&addresses, &Security::default()).unwrap();
        let timestamps = async {
            for _ in 0..200 {
                while client.timestamp().await.is_err() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    let cluster_id = client.cluster_id().await.unwrap_or_default();
                    client = client.identified(cluster_id, StoreId::default());
                }
            }
            client
        };
        let _still_connected =
            tokio::time::timeout(Duration::from_secs(120), timestamps).await.unwrap();
        // An open stream would be a task at each end.
        let tasks = Handle::current().metrics().num_alive_tasks();
        assert!(tasks < 100, "{tasks} tasks");
    }

    #[test]
    fn an_unknown_store_registers_again() {
        let error = proto::pdpb::Error {
            r#type: ErrorType::EntryNotFound.into(),
            message: "store 5 is not registered".to_owned(),
            ..Default::default()
        };
        let error = scheduler_error(CallError::Refused(error));
        assert!(matches!(error, SchedulerError::NotRegistered(_)));
    }

    #[test]
    fn an_empty_list_and_an_invalid_address_are_rejected() {
        let refusal = |addresses: &[String]| {
            let created = SchedulerClient::new(addresses, &Security::default());
            created.err().expect("a refusal").to_string()
        };
        assert_eq!(refusal(&[]), "setting `schedulers`: at least one is needed");
        let invalid = refusal(&["not valid".to_owned()]);
        assert!(invalid.starts_with("setting `schedulers`: \"not valid\""), "{invalid}");
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        let composed = |physical, logical| {
            compose_timestamp(&Timestamp { physical, logical, ..Timestamp::default() })
                .map(TimeStamp::get)
        };
        assert_eq!(composed(5, 7), Some((5 << 18) + 7));
        assert_eq!(composed(0, 7), None);
        assert_eq!(composed(-5, 7), None);
        assert_eq!(composed(5, -7), None);
        assert_eq!(composed(5, 1 << 18), None);
        assert_eq!(composed(1 << 46, 0), None);
    }
}
