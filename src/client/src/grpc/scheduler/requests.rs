//! The look-ups of regions, stores, ids and members. Retries beyond those of [`Scheduler::call`]
//! are up to the caller and its time budget.
//!
//! The requests that every call may need return boxed futures. An `async fn` would be compiled
//! again in each crate that makes a call.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use proto::REGION_VERSION_KEY;
use proto::boundary::BOUNDARY_BYTES_MAX;
use proto::channel::Channel;
use proto::cluster_version::VersionReport;
use proto::flotillapb::{HistoryRequest, HistoryResponse};
use proto::ids::{RegionId, StoreId};
use proto::metapb::{Region, Store};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AllocIdRequest, ErrorType, GetAllStoresRequest, GetClusterInfoRequest, GetMembersResponse,
    GetRegionByIdRequest, GetRegionRequest, GetStoreRequest, ScanRegionsRequest, TsoRequest,
    TsoResponse,
};
use proto::scheduler_calls::SchedulerCall;
use security::Security;
use tonic::{Request, Streaming};

use super::{Connection, REQUEST_TIMEOUT, Retry, Scheduler, SchedulerError, get_members};
use crate::core::{LookupRange, RouteKey};
use crate::error::Error;
use crate::grpc::link::RESPONSE_BYTES_MAX;
use crate::transport::RegionAndLeader;

/// Interval of asking for new members. It is shorter than the time for which the scheduler keeps
/// its members after one has joined.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(3);

/// A client that ends sooner would gain nothing from a second connection.
const FIRST_MEMBERS_PAUSE: Duration = Duration::from_millis(100);

/// Regions per request when all regions are read.
const PAGE_REGIONS: u32 = 1_024;

/// An open stream for timestamps.
pub(crate) struct TimestampStream {
    pub(crate) member: Arc<Connection>,
    pub(crate) requests: mpsc::UnboundedSender<TsoRequest>,
    pub(crate) responses: Streaming<TsoResponse>,
}

impl Scheduler {
    /// Connects to the first member in `endpoints` that responds, and gets the addresses of the
    /// others from it. Calls move to the leader when [`Scheduler::follow_members`] has reached it.
    pub(crate) async fn connect(
        endpoints: &[String],
        security: &Security,
        patience: Duration,
    ) -> Result<Scheduler, Error> {
        let reached = Scheduler::reach(endpoints, security, |endpoint| endpoint, patience);
        let (scheduler, members) = reached.await?;
        match members.header {
            Some(header) => Ok(scheduler.identified(header.cluster_id, 0)),
            None => Err(Error::Malformed("GetMembers without a header".to_owned())),
        }
    }

    /// The region of a route key, and its leader.
    pub(crate) fn region<'a>(
        &'a self,
        route_key: &'a RouteKey,
    ) -> BoxFuture<'a, Result<Option<RegionAndLeader>, SchedulerError>> {
        Box::pin(async move {
            match route_key {
                RouteKey::At(key) => self.region_at(key.clone(), false).await,
                RouteKey::Before(end) if end.is_empty() => {
                    // No boundary is above this key, so it lies in the last region.
                    self.region_at(Bytes::from(vec![0xff; BOUNDARY_BYTES_MAX]), false).await
                }
                RouteKey::Before(end) => match self.region_at(end.clone(), false).await? {
                    Some((region, _)) if region.start_key == *end => {
                        self.region_at(end.clone(), true).await
                    }
                    other => Ok(other),
                },
            }
        })
    }

    async fn region_at(
        &self,
        key: Bytes,
        previous: bool,
    ) -> Result<Option<RegionAndLeader>, SchedulerError> {
        let request =
            GetRegionRequest { header: self.header(), region_key: key, ..Default::default() };
        let response = if previous {
            // Two methods take this request, so the table has only the first.
            let request = &request;
            self.send(self.retry, |channel| async move {
                pd(channel).get_prev_region(request.clone()).await
            })
            .await?
        } else {
            self.call(request).await?
        };
        Ok(response.region.map(|region| (region, response.leader)))
    }

    /// A region by its id.
    pub(crate) async fn region_by_id(
        &self,
        id: RegionId,
    ) -> Result<Option<RegionAndLeader>, SchedulerError> {
        let request = GetRegionByIdRequest { region_id: id.get(), ..Default::default() };
        let response = self.call(request).await?;
        Ok(response.region.map(|region| (region, response.leader)))
    }

    /// The range that a region had at a version; `None` if the scheduler does not know it.
    pub async fn region_at_version(
        &self,
        id: RegionId,
        version: u64,
    ) -> Result<Option<Region>, SchedulerError> {
        let header = self.header();
        let rpc = |channel| {
            let message = GetRegionByIdRequest { header, region_id: id.get(), need_buckets: false };
            let mut request = Request::new(message);
            request.metadata_mut().insert(REGION_VERSION_KEY, version.into());
            GetRegionByIdRequest::send(request, channel)
        };
        Ok(self.send(self.retry, rpc).await?.region)
    }

    /// Allocates an id that is unique in the cluster.
    pub fn alloc_id(&self) -> BoxFuture<'_, Result<u64, SchedulerError>> {
        Box::pin(async move {
            match self.call(AllocIdRequest::default()).await?.id {
                0 => Err(SchedulerError::refused(ErrorType::Unknown, "it allocated the id 0")),
                id => Ok(id),
            }
        })
    }

    /// Makes the call of [`crate::Client::history`] with the request's own header, within `budget`.
    pub fn history(
        &self,
        request: HistoryRequest,
        budget: Duration,
    ) -> BoxFuture<'_, Result<HistoryResponse, SchedulerError>> {
        Box::pin(async move {
            let request = &request;
            let rpc = |channel| async move {
                let request = VersionReport::own(None).attach_to(request.clone());
                HistoryRequest::send(request, channel).await
            };
            self.send(Retry::Within(budget), rpc).await
        })
    }

    /// Opens a stream for timestamps.
    pub(crate) async fn timestamps(&self) -> Result<TimestampStream, SchedulerError> {
        let rpc = |channel| async move {
            let (requests, sent) = mpsc::unbounded();
            Ok(pd(channel).tso(sent).await?.map(|responses| (requests, responses)))
        };
        let (member, (requests, responses)) = self.first_response(REQUEST_TIMEOUT, &rpc).await?;
        Ok(TimestampStream { member, requests, responses })
    }

    /// The description of a store.
    pub async fn store(&self, id: StoreId) -> Result<Option<Store>, SchedulerError> {
        let request = GetStoreRequest { store_id: id.get(), ..Default::default() };
        let response = self.call(request).await?;
        Ok(response.store.map(Store::with_known_address))
    }

    /// All stores that have not been removed.
    pub fn stores(&self) -> BoxFuture<'_, Result<Vec<Store>, SchedulerError>> {
        Box::pin(async move {
            let request =
                GetAllStoresRequest { exclude_tombstone_stores: true, ..Default::default() };
            let response = self.call(request).await?;
            Ok(response.stores.into_iter().map(Store::with_known_address).collect())
        })
    }

    /// The first `limit` regions of a range with their leaders, in key order.
    pub(crate) fn regions<'a>(
        &'a self,
        wanted: &'a LookupRange,
        limit: u32,
    ) -> BoxFuture<'a, Result<Vec<RegionAndLeader>, SchedulerError>> {
        Box::pin(async move {
            let request = ScanRegionsRequest {
                start_key: wanted.from.clone(),
                limit: i32::try_from(limit).unwrap_or(i32::MAX),
                end_key: wanted.to.clone(),
                ..Default::default()
            };
            let found = self.call(request).await?.regions.into_iter();
            Ok(found.filter_map(|one| Some((one.region?, one.leader))).collect())
        })
    }

    /// All regions with their leaders, in key order.
    pub(crate) async fn all_regions(&self) -> Result<Vec<RegionAndLeader>, SchedulerError> {
        let mut all: Vec<RegionAndLeader> = Vec::new();
        let mut wanted = LookupRange { from: Bytes::new(), to: Bytes::new() };
        loop {
            let page = self.regions(&wanted, PAGE_REGIONS).await?;
            let end = page.last().map_or_else(Bytes::new, |(region, _)| region.end_key.clone());
            all.extend(page);
            // The second condition ends the loop if a wrong response would repeat the same page.
            if end.is_empty() || end <= wanted.from {
                return Ok(all);
            }
            wanted.from = end;
        }
    }

    /// The members and their leader.
    pub(crate) async fn member_list(&self) -> Result<GetMembersResponse, SchedulerError> {
        self.send(self.retry, get_members).await
    }

    /// Learns new members until the client is dropped. A client may need no scheduler for so long
    /// that all members that it knew are replaced.
    pub(crate) async fn follow_members(scheduler: Weak<Scheduler>) {
        let mut pause = FIRST_MEMBERS_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            pause = MEMBERS_INTERVAL;
            let Some(scheduler) = scheduler.upgrade() else { return };
            // After a failure the known members stay.
            if let Ok(members) = scheduler.members(REQUEST_TIMEOUT).await {
                scheduler.prefer_leader(&members).await;
            }
        }
    }
}

fn pd(channel: Channel) -> PdClient<Channel> {
    PdClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Why a member responds at none of its addresses; `None` if it does respond. Uses a request that
/// every member answers without the leader.
pub(crate) async fn unreachable_reason(urls: &[String], security: &Security) -> Option<String> {
    let mut reason = "it has no address".to_owned();
    let rpc = |channel| async move {
        pd(channel).get_cluster_info(GetClusterInfoRequest::default()).await
    };
    for url in urls {
        let member = Connection::new(url, security, |endpoint| endpoint);
        security::await_any_name(std::slice::from_ref(&member.address)).await;
        reason = member.call(0, REQUEST_TIMEOUT, rpc).await.err()?.to_string();
    }
    Some(reason)
}
