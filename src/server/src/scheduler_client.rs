//! The requests that only stores send to the scheduler: registration, heartbeats, splits and more.
//!
//! Each call is one attempt at the scheduler's leader; callers decide how long to try. A slow call
//! for a timestamp also asks a member that has become the leader meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admission::ConnectionKind;
use bytes::Bytes;
pub(crate) use client::scheduler::SchedulerError;
use client::scheduler::{Retry, Scheduler, get_members};
use futures::{TryStreamExt, stream};
use proto::cluster_version::VersionReport;
use proto::flotillapb::{
    CheckDirectoryRequest, CheckDirectoryResponse, CheckpointReport, ExchangeCheckpointRequest,
    GcRequest, GcResponse, HistoryRequest, InitialRegionsRequest, InitialRegionsResponse,
    Registrations, SchedulerCheckpoint, gc_request,
};
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;
use proto::metapb;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AskBatchSplitRequest, ErrorType, GetMembersResponse, GetRegionRequest, GetRegionResponse,
    GetStoreRequest, ProblemRequests, PutStoreRequest, ReportBatchSplitRequest, RequestHeader,
    SplitId, StoreHeartbeatRequest, StoreHeartbeatResponse, StoreStats, Timestamp, TsoRequest,
};
use proto::scheduler_calls::SchedulerCall;
use security::{Security, host_port};
use tokio::runtime::Handle;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};
use transport::{Resolve, ResolveError, ResolveFuture};
use txn::TimeStamp;

use crate::config::ConfigError;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Retry = Retry::Never(CALL_TIMEOUT);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct SchedulerClient {
    pub(crate) members: Scheduler,
    /// Connections to other stores use these settings too.
    pub(crate) security: Security,
    store_id: StoreId,
    /// The highest id that was allocated for a split of this store.
    split_id_max: AtomicU64,
}

impl SchedulerClient {
    /// Connects at the first call.
    pub(crate) fn new(
        addresses: &[String],
        security: &Security,
    ) -> Result<SchedulerClient, ConfigError> {
        let invalid = |reason| ConfigError { field: "schedulers", reason };
        for address in addresses {
            let parsed = Endpoint::from_shared(format!("http://{}", host_port(address)));
            parsed.map_err(|error| invalid(format!("has no address in {address:?}: {error}")))?;
        }
        let configure = |endpoint| ConnectionKind::Server.mark(endpoint);
        let members = Scheduler::new(addresses, security, configure)
            .map_err(|_| invalid("must have at least one address".to_owned()))?;
        Ok(SchedulerClient {
            members: members.with_retry(RETRY),
            security: security.clone(),
            store_id: StoreId::default(),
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
        self.members.failed_calls() == 0
    }

    pub(crate) async fn cluster_id(&self) -> Result<u64, SchedulerError> {
        let response = self.members.send(RETRY, get_members).await?;
        self.learn(&response);
        match response.header.unwrap_or_default().cluster_id {
            0 => Err(refused("its cluster has no id")),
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

    /// Registers this store.
    pub(crate) async fn put_store(&self, store: metapb::Store) -> Result<(), SchedulerError> {
        let request = PutStoreRequest { store: Some(store), ..Default::default() };
        self.members.call(request).await.map(drop)
    }

    /// The initial regions that have a peer on this store, if they are planned yet.
    pub(crate) async fn initial_regions(&self) -> Result<InitialRegionsResponse, SchedulerError> {
        let store_id = self.store_id.get();
        let request = InitialRegionsRequest { store_id, ..Default::default() };
        self.members.call(request).await
    }

    /// Whether this store may start from a data directory that knows these starts.
    pub(crate) async fn check_directory(
        &self,
        incarnations: Vec<u64>,
    ) -> Result<CheckDirectoryResponse, SchedulerError> {
        let store_id = self.store_id.get();
        let request = CheckDirectoryRequest { store_id, incarnations, ..Default::default() };
        self.members.call(request).await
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
        let rpc =
            |channel| ExchangeCheckpointRequest::send(version.attach_to(request.clone()), channel);
        let checkpoint = self.members.send(RETRY, rpc).await?.checkpoint;
        checkpoint.ok_or_else(|| refused("it sent no checkpoint"))
    }

    /// Whether the last heartbeat of a store has reported any region.
    pub(crate) async fn has_regions(&self, id: StoreId) -> Result<bool, SchedulerError> {
        let request = GetStoreRequest { store_id: id.get(), ..Default::default() };
        Ok(self.members.call(request).await?.stats.is_some_and(|stats| stats.region_count > 0))
    }

    pub(crate) async fn store(&self, id: StoreId) -> Result<metapb::Store, SchedulerError> {
        let store = self.members.store(id).await?;
        store.ok_or_else(|| refused(format!("store {id} is unknown")))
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

    /// Sends a store heartbeat.
    pub(crate) async fn heartbeat(
        &self,
        stats: StoreStats,
        problem_requests: Vec<ProblemRequests>,
    ) -> Result<StoreHeartbeatResponse, SchedulerError> {
        let request = StoreHeartbeatRequest { header: None, stats: Some(stats), problem_requests };
        self.members.call(request).await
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
        let response = self.members.call(request).await?;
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
        self.members.call(request).await.map(drop)
    }

    /// Looks up the region that contains a key, and its leader.
    pub(crate) async fn region_by_key(
        &self,
        region_key: Bytes,
    ) -> Result<GetRegionResponse, SchedulerError> {
        let request = GetRegionRequest { region_key, ..Default::default() };
        self.members.call(request).await
    }

    /// A timestamp greater than all allocated before this call.
    pub(crate) async fn timestamp(&self) -> Result<TimeStamp, SchedulerError> {
        let rpc = |channel| async move {
            // The support saves the leader its ping, while a command waits for this call.
            let node = self.security.own_node();
            let support_ids = node.map(|node| node.scheduler_support.all()).unwrap_or_default();
            let header = self.header();
            let request = TsoRequest { header, count: 1, support_ids, ..TsoRequest::default() };
            // Both directions must end: dropping the responses does not close the requests.
            let responses = PdClient::new(channel).tso(stream::iter([request])).await?.into_inner();
            let mut responses: Vec<_> = responses.try_collect().await?;
            responses
                .pop()
                .map(Response::new)
                .ok_or_else(|| Status::unavailable("the stream ended without a timestamp"))
        };
        // The first timestamps of a new leader are checked with this call, while clients wait.
        let outcome = self.members.send(Retry::AtNewLeader(CALL_TIMEOUT), rpc).await;
        let timestamp = outcome?.timestamp.unwrap_or_default();
        compose_timestamp(&timestamp)
            .ok_or_else(|| refused(format!("it returned an invalid timestamp: {timestamp:?}")))
    }

    /// Changes the state of garbage collection, and returns it.
    pub(crate) async fn gc(
        &self,
        change: gc_request::Change,
    ) -> Result<GcResponse, SchedulerError> {
        self.members.call(GcRequest { change: Some(change), ..Default::default() }).await
    }

    /// The state of garbage collection, and the last safe point that an operator has asked for.
    pub(crate) async fn gc_state(&self) -> Result<(GcResponse, u64), SchedulerError> {
        let request = GcRequest { header: self.header(), ..Default::default() };
        let requested = AtomicU64::new(0);
        let rpc = |channel| async {
            let response = GcRequest::send(Request::new(request.clone()), channel).await?;
            let value = response.metadata().get(proto::REQUESTED_SAFE_POINT_KEY);
            let value = value.and_then(|value| value.to_str().ok()?.parse().ok());
            requested.store(value.unwrap_or(0), Ordering::Relaxed);
            Ok(response)
        };
        let response = self.members.send(RETRY, rpc).await?;
        Ok((response, requested.into_inner()))
    }

    /// Opens or closes a break in history.
    pub(crate) async fn report_break(&self, request: HistoryRequest) -> Result<(), SchedulerError> {
        self.members.call(request).await.map(drop)
    }

    pub(crate) async fn registrations(&self) -> Result<Registrations, SchedulerError> {
        let records = self.members.call(HistoryRequest::default()).await?;
        Ok(records.registrations.unwrap_or_default())
    }

    pub(crate) fn header(&self) -> Option<RequestHeader> {
        self.members.header()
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

fn refused(reason: impl Into<String>) -> SchedulerError {
    SchedulerError::refused(ErrorType::Unknown, reason)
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
    fn an_empty_list_and_an_invalid_address_are_rejected() {
        let reason = |addresses: &[String]| {
            SchedulerClient::new(addresses, &Security::default()).err().unwrap().reason
        };
        assert_eq!(reason(&[]), "must have at least one address");
        assert!(reason(&["not valid".to_owned()]).contains("\"not valid\": "));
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
