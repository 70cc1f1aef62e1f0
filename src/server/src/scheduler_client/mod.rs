//! Calls from a store to the scheduler: ids, first regions, store addresses, split ids, timestamps.
//!
//! Calls go to the scheduler's leader ([`endpoints`]). Each has a timeout and is not retried here;
//! callers decide how long to try.

mod endpoints;

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use proto::flotillapb::bootstrap_client::BootstrapClient;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{
    CheckDirectoryRequest, CheckDirectoryResponse, CheckpointReport, ExchangeCheckpointRequest,
    GcRequest, GcResponse, InitialRegionsRequest, InitialRegionsResponse, SchedulerCheckpoint,
    gc_request,
};
use proto::ids::StoreId;
use proto::metapb;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AllocIdRequest, AskBatchSplitRequest, ErrorType, GetAllStoresRequest, GetMembersRequest,
    GetRegionRequest, GetStoreRequest, GetStoreResponse, PutStoreRequest, ReportBatchSplitRequest,
    RequestHeader, ResponseHeader, SplitId, StoreHeartbeatRequest, StoreHeartbeatResponse,
    StoreStats, Timestamp, TsoRequest,
};
use security::Security;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use transport::{Resolve, ResolveError, ResolveFuture};
use txn::TimeStamp;

pub(crate) use self::endpoints::ChosenEndpoint;
use self::endpoints::Endpoints;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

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
    endpoints: Endpoints,
    /// Also for connections to other stores.
    pub(crate) security: Security,
    cluster_id: u64,
    store_id: StoreId,
    /// Consecutive failed calls.
    failed_calls: AtomicU64,
    /// The highest id that was allocated for a split of this store.
    split_id_max: AtomicU64,
}

impl SchedulerClient {
    /// Prepares connections; must be called within a runtime. Connects at the first call.
    pub(crate) fn new(
        addresses: &[String],
        security: &Security,
    ) -> Result<SchedulerClient, SchedulerError> {
        let (endpoints, store_id) = (Endpoints::new(addresses, security)?, StoreId::default());
        let (failed_calls, split_id_max) = Default::default();
        Ok(SchedulerClient {
            endpoints,
            security: security.clone(),
            cluster_id: 0,
            store_id,
            failed_calls,
            split_id_max,
        })
    }

    /// Sets the identity that every request carries.
    pub(crate) fn identified(self, cluster_id: u64, store_id: StoreId) -> SchedulerClient {
        SchedulerClient { cluster_id, store_id, ..self }
    }

    /// Whether the last call succeeded.
    pub(crate) fn is_reachable(&self) -> bool {
        self.failed_calls() == 0
    }

    /// Consecutive failed calls.
    pub(crate) fn failed_calls(&self) -> u64 {
        self.failed_calls.load(Ordering::Relaxed)
    }

    pub(crate) async fn cluster_id(&self) -> Result<u64, SchedulerError> {
        let rpc = |channel| async move {
            PdClient::new(channel).get_members(GetMembersRequest::default()).await
        };
        let members = self.call(rpc).await?;
        let header = self.check(members.header.clone())?;
        self.endpoints.learn(&members);
        match header.cluster_id {
            0 => Err(SchedulerError::Refused("its cluster has no id".to_owned())),
            id => Ok(id),
        }
    }

    /// Learns the current members and returns their addresses.
    pub(crate) async fn refresh_members(&self) -> Option<Vec<String>> {
        self.endpoints.refresh_members(self.cluster_id).await
    }

    /// Takes the members that an earlier run has learned. Returns whether one is new.
    pub(crate) fn set_members(&mut self, addresses: &[String]) -> bool {
        self.endpoints.set_members(addresses)
    }

    /// The configured and the learned addresses.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.endpoints.addresses()
    }

    pub(crate) async fn alloc_id(&self) -> Result<u64, SchedulerError> {
        let request = AllocIdRequest { header: self.header() };
        let rpc = |channel| async move { PdClient::new(channel).alloc_id(request).await };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        match response.id {
            0 => Err(SchedulerError::Refused("it allocated the id 0".to_owned())),
            id => Ok(id),
        }
    }

    /// Registers this store.
    pub(crate) async fn put_store(&self, store: metapb::Store) -> Result<(), SchedulerError> {
        let request = PutStoreRequest { header: self.header(), store: Some(store) };
        let rpc = |channel| async move { PdClient::new(channel).put_store(request).await };
        self.check(self.call(rpc).await?.header).map(drop)
    }

    /// The initial regions that have a peer on this store, if they are planned yet.
    pub(crate) async fn initial_regions(&self) -> Result<InitialRegionsResponse, SchedulerError> {
        let store_id = self.store_id.get();
        let request = InitialRegionsRequest { header: self.header(), store_id };
        let rpc =
            |channel| async move { BootstrapClient::new(channel).initial_regions(request).await };
        let mut response = self.call(rpc).await?;
        self.check(response.header.take())?;
        Ok(response)
    }

    /// Whether this store may start from a data directory that knows these starts.
    pub(crate) async fn check_directory(
        &self,
        incarnations: Vec<u64>,
    ) -> Result<CheckDirectoryResponse, SchedulerError> {
        let (header, store_id) = (self.header(), self.store_id.get());
        let request = CheckDirectoryRequest { header, store_id, incarnations };
        let rpc =
            |channel| async move { BootstrapClient::new(channel).check_directory(request).await };
        let mut response = self.call(rpc).await?;
        self.check(response.header.take())?;
        Ok(response)
    }

    /// Reports this store's checkpoint and returns the current one; `None` from a scheduler of an
    /// earlier version.
    pub(crate) async fn exchange_checkpoint(
        &self,
        mut report: CheckpointReport,
    ) -> Result<Option<SchedulerCheckpoint>, SchedulerError> {
        report.id_max = report.id_max.max(self.split_id_max.load(Ordering::Relaxed));
        let request = ExchangeCheckpointRequest { header: self.header(), report: Some(report) };
        let rpc = |channel| async move {
            match BootstrapClient::new(channel).exchange_checkpoint(request).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    Ok(Response::new(Default::default()))
                }
                response => response,
            }
        };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        Ok(response.checkpoint)
    }

    async fn get_store(&self, id: StoreId) -> Result<GetStoreResponse, SchedulerError> {
        let request = GetStoreRequest { header: self.header(), store_id: id.get() };
        let rpc = |channel| async move { PdClient::new(channel).get_store(request).await };
        let mut response = self.call(rpc).await?;
        self.check(response.header.take())?;
        Ok(response)
    }

    /// Whether the last heartbeat of a store has reported any region.
    pub(crate) async fn has_regions(&self, id: StoreId) -> Result<bool, SchedulerError> {
        Ok(self.get_store(id).await?.stats.is_some_and(|stats| stats.region_count > 0))
    }

    pub(crate) async fn store(&self, id: StoreId) -> Result<metapb::Store, SchedulerError> {
        let store = self.get_store(id).await?.store.map(metapb::Store::with_known_address);
        store.ok_or_else(|| SchedulerError::Refused(format!("store {id} is unknown")))
    }

    /// All stores but tombstones.
    pub(crate) async fn stores(&self) -> Result<Vec<metapb::Store>, SchedulerError> {
        let request = GetAllStoresRequest { header: self.header(), exclude_tombstone_stores: true };
        let rpc = |channel| async move { PdClient::new(channel).get_all_stores(request).await };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        Ok(response.stores.into_iter().map(metapb::Store::with_known_address).collect())
    }

    /// Sends a store heartbeat.
    pub(crate) async fn heartbeat(
        &self,
        stats: StoreStats,
    ) -> Result<StoreHeartbeatResponse, SchedulerError> {
        let request = StoreHeartbeatRequest { header: self.header(), stats: Some(stats) };
        let rpc = |channel| async move { PdClient::new(channel).store_heartbeat(request).await };
        let mut response = self.call(rpc).await?;
        self.check(response.header.take())?;
        Ok(response)
    }

    /// Allocates ids for the `parts` new regions of a split of `region`.
    pub(crate) async fn ask_split(
        &self,
        region: metapb::Region,
        parts: u32,
    ) -> Result<Vec<SplitId>, SchedulerError> {
        let header = self.header();
        let request = AskBatchSplitRequest { header, region: Some(region), split_count: parts };
        let rpc = |channel| async move { PdClient::new(channel).ask_batch_split(request).await };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        let peer_ids = response.ids.iter().flat_map(|split| &split.new_peer_ids);
        self.split_id_max.fetch_max(peer_ids.copied().max().unwrap_or(0), Ordering::Relaxed);
        Ok(response.ids)
    }

    /// Reports a split: all resulting regions together.
    pub(crate) async fn report_split(
        &self,
        regions: Vec<metapb::Region>,
    ) -> Result<(), SchedulerError> {
        let request = ReportBatchSplitRequest { header: self.header(), regions };
        let rpc = |channel| async move { PdClient::new(channel).report_batch_split(request).await };
        self.check(self.call(rpc).await?.header).map(drop)
    }

    /// The region that contains a key.
    pub(crate) async fn region_by_key(
        &self,
        region_key: Bytes,
    ) -> Result<Option<metapb::Region>, SchedulerError> {
        let request = GetRegionRequest { header: self.header(), region_key, need_buckets: false };
        let rpc = |channel| async move { PdClient::new(channel).get_region(request).await };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        Ok(response.region)
    }

    /// The leader of the region that contains a key, if the scheduler knows it.
    pub(crate) async fn leader_by_key(
        &self,
        region_key: Bytes,
    ) -> Result<Option<metapb::Peer>, SchedulerError> {
        let request = GetRegionRequest { header: self.header(), region_key, need_buckets: false };
        let rpc = |channel| async move { PdClient::new(channel).get_region(request).await };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        Ok(response.leader)
    }

    /// A timestamp greater than all allocated before this call.
    pub(crate) async fn timestamp(&self) -> Result<TimeStamp, SchedulerError> {
        let request = TsoRequest { header: self.header(), count: 1, ..TsoRequest::default() };
        let rpc = |channel| async move {
            // Both directions must end: dropping the responses does not close the requests.
            let responses = PdClient::new(channel).tso(stream::iter([request])).await?.into_inner();
            let mut responses: Vec<_> = responses.try_collect().await?;
            responses
                .pop()
                .map(Response::new)
                .ok_or_else(|| Status::unavailable("the stream ended without a timestamp"))
        };
        let response = self.call(rpc).await?;
        self.check(response.header)?;
        let timestamp = response.timestamp.unwrap_or_default();
        compose_timestamp(&timestamp).ok_or_else(|| {
            SchedulerError::Refused(format!("it returned an invalid timestamp: {timestamp:?}"))
        })
    }

    /// Applies a change to the garbage collection state, if given, and returns the state. `idle`:
    /// this store has no version that a later safe point would remove.
    pub(crate) async fn gc(
        &self,
        change: Option<gc_request::Change>,
        idle: bool,
    ) -> Result<GcResponse, SchedulerError> {
        let request = GcRequest { header: self.header(), change, idle };
        let rpc = |channel| async move { OperationsClient::new(channel).gc(request).await };
        let mut response = self.call(rpc).await?;
        self.check(response.header.take())?;
        Ok(response)
    }

    pub(crate) fn header(&self) -> Option<RequestHeader> {
        let (cluster_id, sender_id) = (self.cluster_id, self.store_id.get());
        Some(RequestHeader { cluster_id, sender_id })
    }

    /// The endpoint for a long-lived stream.
    pub(crate) async fn leader_endpoint(&self) -> ChosenEndpoint {
        self.endpoints.leader_endpoint().await
    }

    /// Must be called when a long-lived stream has failed, so that the leader is looked up again.
    pub(crate) fn report_failure(&self, chosen: &ChosenEndpoint) {
        self.endpoints.report_failure(chosen);
    }

    /// Like [`check_header`]. A scheduler of another cluster, such as one that was started with an
    /// empty directory, has no say about this store: it counts as unreachable.
    fn check(&self, header: Option<ResponseHeader>) -> Result<ResponseHeader, SchedulerError> {
        let (ours, theirs) =
            (self.cluster_id, header.as_ref().map_or(0, |header| header.cluster_id));
        if ours == 0 || theirs == 0 || ours == theirs {
            return check_header(header);
        }
        let chosen = self.endpoints.current();
        self.failed_calls.fetch_add(1, Ordering::Relaxed);
        self.endpoints.report_failure(&chosen);
        let reason = foreign_cluster(ours, theirs);
        Err(SchedulerError::Unreachable { endpoint: chosen.address, reason })
    }

    async fn call<R, F>(&self, rpc: impl FnOnce(Channel) -> F) -> Result<R, SchedulerError>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let chosen = self.endpoints.leader_endpoint().await;
        let response = tokio::time::timeout(CALL_TIMEOUT, rpc(chosen.channel.clone())).await;
        let reason = match response {
            Ok(Ok(response)) => {
                self.failed_calls.store(0, Ordering::Relaxed);
                return Ok(response.into_inner());
            }
            Ok(Err(status)) => {
                let cause = self.security.diagnose(&chosen.address, &status).await;
                cause.unwrap_or_else(|| format!("{}: {}", status.code(), status.message()))
            }
            Err(_) => "timed out".to_owned(),
        };
        self.failed_calls.fetch_add(1, Ordering::Relaxed);
        self.endpoints.report_failure(&chosen);
        Err(SchedulerError::Unreachable { endpoint: chosen.address, reason })
    }
}

impl Resolve for SchedulerClient {
    fn resolve(&self, store: StoreId) -> ResolveFuture<'_> {
        Box::pin(async move {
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
    let physical_ms = u64::try_from(timestamp.physical).ok().filter(|ms| *ms > 0)?;
    let logical = u64::try_from(timestamp.logical).ok()?;
    (physical_ms < 1 << 46 && logical < 1 << 18).then(|| TimeStamp::compose(physical_ms, logical))
}

/// Returns the header unless it holds an error.
pub(crate) fn check_header(
    header: Option<ResponseHeader>,
) -> Result<ResponseHeader, SchedulerError> {
    let header = header.unwrap_or_default();
    match header.error {
        Some(error) if error.r#type() == ErrorType::DuplicatedEntry => {
            Err(SchedulerError::AddressTaken(error.message))
        }
        Some(error) if error.r#type() == ErrorType::EntryNotFound => {
            Err(SchedulerError::NotRegistered(error.message))
        }
        Some(error) => Err(SchedulerError::Refused(error.message)),
        None => Ok(header),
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
                    client.cluster_id = client.cluster_id().await.unwrap_or_default();
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(120), timestamps).await.unwrap();
        // An open stream is a task at each end.
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        assert!(tasks < 100, "{tasks} tasks");
    }

    #[test]
    fn an_unknown_store_registers_again() {
        let error = proto::pdpb::Error {
            r#type: ErrorType::EntryNotFound.into(),
            message: "store 5 is not registered".to_owned(),
        };
        let header = ResponseHeader { error: Some(error), ..ResponseHeader::default() };
        assert!(matches!(check_header(Some(header)), Err(SchedulerError::NotRegistered(_))));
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
