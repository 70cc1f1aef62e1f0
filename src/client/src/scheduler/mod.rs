//! The client of the scheduler. Its members are tried in order until one responds, starting with
//! the one that responded last.
//!
//! A member that is not the leader either forwards the request or refuses it; then the next member
//! is tried. If all fail, the member list is refreshed and all are tried once more: members may
//! have a new address or a new leader. Further retries are up to the caller and its time budget.
//! Members that join are learned in the background.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::join_all;
use parking_lot::Mutex;
use proto::ids::{RegionId, StoreId};
use proto::limits::KEY_BYTES_MAX;
use proto::metapb::{Peer, Region, Store};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AllocIdRequest, GetAllStoresRequest, GetClusterInfoRequest, GetMembersRequest,
    GetMembersResponse, GetRegionByIdRequest, GetRegionRequest, GetStoreRequest, Member,
    RequestHeader, ResponseHeader, ScanRegionsRequest, ScanRegionsResponse, TsoRequest,
    TsoResponse,
};
use security::{Security, host_port};
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use crate::core::{LookupRange, RouteKey};
use crate::error::{Error, Result};
use crate::link::{RESPONSE_BYTES_MAX, connect, describe};

/// Timeout of one request to one member.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval of asking for new members. Shorter than the time for which the scheduler keeps its
/// members after one has joined.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(3);

/// Regions per request when all regions are read.
const PAGE_REGIONS: u32 = 1_024;

/// A region and its leader, or `None` if the scheduler knows no such region.
pub(crate) type RegionAndLeader = Option<(Region, Option<Peer>)>;

/// The two halves of a timestamp stream.
pub(crate) type TimestampStream = (mpsc::UnboundedSender<TsoRequest>, Streaming<TsoResponse>);

/// A client of the scheduler, which uses any of its members.
#[derive(Debug)]
pub(crate) struct Scheduler {
    cluster_id: u64,
    /// Also for the connections to stores.
    pub(crate) security: Security,
    state: Mutex<Endpoints>,
}

#[derive(Debug)]
struct Endpoints {
    /// Addresses (host:port) in the order in which they are tried.
    order: Vec<String>,
    channels: BTreeMap<String, Channel>,
}

impl Endpoints {
    /// Puts addresses at the front, in the given order.
    fn add(&mut self, mut addresses: Vec<String>) {
        addresses.append(&mut self.order);
        for address in addresses {
            if !self.order.contains(&address) {
                self.order.push(address);
            }
        }
    }
}

/// Why a request to a member failed.
enum Failure {
    /// The member does not respond or is not the leader: try the next one.
    Unavailable(String),
    /// The scheduler returned an error: the other members would return the same.
    Rejected(String),
}

impl Scheduler {
    /// Connects to the first member in `endpoints` that responds, and gets the addresses of the
    /// others from it.
    pub(crate) async fn connect(endpoints: &[String], security: &Security) -> Result<Scheduler> {
        let mut failures = Vec::new();
        for endpoint in endpoints {
            match members_of(endpoint, security).await {
                Ok((members, channel)) => {
                    return Scheduler::from_members(
                        endpoint, endpoints, &members, channel, security,
                    );
                }
                Err(reason) => failures.push(reason),
            }
        }
        if failures.is_empty() {
            failures.push("no endpoint given".to_owned());
        }
        Err(Error::Unreachable(failures.join("; ")))
    }

    fn from_members(
        endpoint: &str,
        endpoints: &[String],
        members: &GetMembersResponse,
        channel: Channel,
        security: &Security,
    ) -> Result<Scheduler> {
        let header = members.header.as_ref();
        let header =
            header.ok_or_else(|| Error::Malformed("GetMembers without a header".to_owned()))?;
        if let Some(error) = &header.error {
            return Err(Error::Refused(error.message.clone()));
        }
        let mut order = vec![endpoint.to_owned()];
        order.extend(addresses(members));
        order.extend(endpoints.iter().cloned());
        let channels = BTreeMap::from([(endpoint.to_owned(), channel)]);
        let mut state = Endpoints { order: Vec::new(), channels };
        state.add(order);
        Ok(Scheduler {
            cluster_id: header.cluster_id,
            security: security.clone(),
            state: Mutex::new(state),
        })
    }

    /// The cluster's id.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The header of every request.
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, sender_id: 0 })
    }

    /// The region of a route key, and its leader.
    pub(crate) async fn region(
        &self,
        route_key: &RouteKey,
    ) -> std::result::Result<RegionAndLeader, String> {
        match route_key {
            RouteKey::At(key) => self.region_at(key.clone(), false).await,
            RouteKey::Before(end) if end.is_empty() => {
                // The highest possible key.
                self.region_at(Bytes::from(vec![0xff; KEY_BYTES_MAX]), false).await
            }
            RouteKey::Before(end) => match self.region_at(end.clone(), false).await? {
                Some((region, _)) if region.start_key == *end => {
                    self.region_at(end.clone(), true).await
                }
                other => Ok(other),
            },
        }
    }

    async fn region_at(
        &self,
        key: Bytes,
        previous: bool,
    ) -> std::result::Result<RegionAndLeader, String> {
        let request =
            GetRegionRequest { header: self.header(), region_key: key, need_buckets: false };
        let request_fn = |mut client: PdClient<Channel>| {
            let request = request.clone();
            async move {
                match previous {
                    false => check_header(client.get_region(request).await),
                    true => check_header(client.get_prev_region(request).await),
                }
            }
        };
        let response = self.call(request_fn).await?;
        Ok(response.region.map(|region| (region, response.leader)))
    }

    /// A region by its id.
    pub(crate) async fn region_by_id(
        &self,
        id: RegionId,
    ) -> std::result::Result<RegionAndLeader, String> {
        let request = GetRegionByIdRequest {
            header: self.header(),
            region_id: id.get(),
            need_buckets: false,
        };
        let request_fn = |mut client: PdClient<Channel>| async move {
            check_header(client.get_region_by_id(request).await)
        };
        let response = self.call(request_fn).await?;
        Ok(response.region.map(|region| (region, response.leader)))
    }

    /// Allocates an id that is unique in the cluster.
    pub(crate) async fn alloc_id(&self) -> std::result::Result<u64, String> {
        let request = AllocIdRequest { header: self.header() };
        let request_fn = |mut client: PdClient<Channel>| async move {
            check_header(client.alloc_id(request).await)
        };
        let response = self.call(request_fn).await?;
        match response.id {
            0 => Err("the scheduler returned id 0".to_owned()),
            id => Ok(id),
        }
    }

    /// Opens a stream for timestamps.
    pub(crate) async fn timestamps(&self) -> std::result::Result<TimestampStream, String> {
        let request_fn = |mut client: PdClient<Channel>| async move {
            let (requests, sent) = mpsc::unbounded();
            let responses = client.tso(sent).await;
            let responses = responses.map_err(|status| Failure::Unavailable(describe(&status)))?;
            Ok((requests, responses.into_inner()))
        };
        self.call(request_fn).await
    }

    /// The description of a store.
    pub(crate) async fn store(&self, id: StoreId) -> std::result::Result<Option<Store>, String> {
        let request = GetStoreRequest { header: self.header(), store_id: id.get() };
        let request_fn = |mut client: PdClient<Channel>| async move {
            check_header(client.get_store(request).await)
        };
        let response = self.call(request_fn).await?;
        Ok(response.store.map(Store::with_known_address))
    }

    /// All stores that have not been removed.
    pub(crate) async fn stores(&self) -> std::result::Result<Vec<Store>, String> {
        let request = GetAllStoresRequest { header: self.header(), exclude_tombstone_stores: true };
        let request_fn = |mut client: PdClient<Channel>| async move {
            check_header(client.get_all_stores(request).await)
        };
        let response = self.call(request_fn).await?;
        Ok(response.stores.into_iter().map(Store::with_known_address).collect())
    }

    /// The first `limit` regions of a range with their leaders, in key order.
    pub(crate) async fn regions(
        &self,
        wanted: &LookupRange,
        limit: u32,
    ) -> std::result::Result<Vec<(Region, Option<Peer>)>, String> {
        let request = ScanRegionsRequest {
            header: self.header(),
            start_key: wanted.from.clone(),
            limit: i32::try_from(limit).unwrap_or(i32::MAX),
            end_key: wanted.to.clone(),
        };
        let request_fn = |client: PdClient<Channel>| {
            let request = request.clone();
            let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
            async move { check_header(client.scan_regions(request).await) }
        };
        Ok(regions_of(self.call(request_fn).await?))
    }

    /// All regions with their leaders, in key order.
    pub(crate) async fn all_regions(
        &self,
    ) -> std::result::Result<Vec<(Region, Option<Peer>)>, String> {
        let mut all: Vec<(Region, Option<Peer>)> = Vec::new();
        let mut wanted = LookupRange { from: Bytes::new(), to: Bytes::new() };
        loop {
            let page = self.regions(&wanted, PAGE_REGIONS).await?;
            let end = page.last().map_or_else(Bytes::new, |(region, _)| region.end_key.clone());
            all.extend(page);
            // Also stops if a wrong response would repeat the same page.
            if end.is_empty() || end <= wanted.from {
                return Ok(all);
            }
            wanted.from = end;
        }
    }

    /// The members and their leader.
    pub(crate) async fn members(
        &self,
    ) -> std::result::Result<(Vec<Member>, Option<Member>), String> {
        let request = GetMembersRequest { header: self.header() };
        let request_fn = |mut client: PdClient<Channel>| async move {
            check_header(client.get_members(request).await)
        };
        let response = self.call(request_fn).await?;
        Ok((response.members, response.leader))
    }

    /// Learns new members until the client is dropped. A client may need no scheduler for so long
    /// that all members that it knew are replaced.
    pub(crate) async fn follow_members(scheduler: Weak<Scheduler>) {
        loop {
            tokio::time::sleep(MEMBERS_INTERVAL).await;
            let Some(scheduler) = scheduler.upgrade() else { return };
            let cluster_id = scheduler.cluster_id;
            let request_fn = |mut client: PdClient<Channel>| async move {
                let members = check_header(client.get_members(GetMembersRequest::default()).await)?;
                match members.header().is_some_and(|header| header.cluster_id == cluster_id) {
                    true => Ok(addresses(&members)),
                    false => Err(Failure::Unavailable("it is of another cluster".to_owned())),
                }
            };
            if let Ok(Ok(members)) = scheduler.try_each_member(&request_fn).await {
                // The address in use stays first; those of removed members come last.
                let mut state = scheduler.state.lock();
                let in_use = state.order.first().cloned();
                state.add(in_use.into_iter().chain(members).collect());
            }
        }
    }

    /// Tries all members, and once more after a refresh of the member list. The one that responds
    /// is tried first from then on.
    async fn call<R, F>(
        &self,
        request_fn: impl Fn(PdClient<Channel>) -> F,
    ) -> std::result::Result<R, String>
    where
        F: Future<Output = std::result::Result<R, Failure>>,
    {
        let first = match self.try_each_member(&request_fn).await {
            Ok(response) => return response,
            Err(failures) => failures,
        };
        if !self.refresh_members().await {
            return Err(format!("scheduler: {first}"));
        }
        match self.try_each_member(&request_fn).await {
            Ok(response) => response,
            Err(failures) => Err(format!("scheduler: {failures}")),
        }
    }

    /// Tries each member once. Returns the first response or scheduler error, or else why no member
    /// responds.
    async fn try_each_member<R, F>(
        &self,
        request_fn: &impl Fn(PdClient<Channel>) -> F,
    ) -> std::result::Result<std::result::Result<R, String>, String>
    where
        F: Future<Output = std::result::Result<R, Failure>>,
    {
        let order = self.state.lock().order.clone();
        let mut failures = Vec::new();
        for (tried, endpoint) in order.iter().enumerate() {
            let response = match self.channel(endpoint).await {
                Ok(channel) => {
                    self.with_timeout(endpoint, request_fn(PdClient::new(channel))).await
                }
                Err(reason) => Err(Failure::Unavailable(reason)),
            };
            let response = match response {
                Ok(response) => Ok(response),
                Err(Failure::Rejected(reason)) => Err(reason),
                Err(Failure::Unavailable(reason)) => {
                    failures.push(reason);
                    continue;
                }
            };
            if tried > 0 {
                self.prefer(endpoint);
            }
            return Ok(response);
        }
        Err(failures.join("; "))
    }

    /// Refreshes the member list; the leader is tried first from then on. Returns whether a member
    /// knows a leader.
    pub(crate) async fn refresh_members(&self) -> bool {
        let order = self.state.lock().order.clone();
        let responses =
            join_all(order.iter().map(|endpoint| members_of(endpoint, &self.security))).await;
        for (members, _) in responses.into_iter().flatten() {
            let same_cluster =
                members.header.as_ref().is_some_and(|h| h.cluster_id == self.cluster_id);
            if same_cluster && members.leader.is_some() {
                self.state.lock().add(addresses(&members));
                return true;
            }
        }
        false
    }

    async fn channel(&self, endpoint: &str) -> std::result::Result<Channel, String> {
        let known = self.state.lock().channels.get(endpoint).cloned();
        if let Some(channel) = known {
            return Ok(channel);
        }
        let channel = connect(endpoint, &self.security).await?;
        self.state.lock().channels.insert(endpoint.to_owned(), channel.clone());
        Ok(channel)
    }

    async fn with_timeout<R>(
        &self,
        endpoint: &str,
        request_fn: impl Future<Output = std::result::Result<R, Failure>>,
    ) -> std::result::Result<R, Failure> {
        let reason = match tokio::time::timeout(REQUEST_TIMEOUT, request_fn).await {
            Ok(Err(Failure::Unavailable(reason))) => reason,
            Ok(answered) => return answered,
            Err(_) => format!("no answer within {REQUEST_TIMEOUT:?}"),
        };
        self.state.lock().channels.remove(endpoint);
        Err(Failure::Unavailable(format!("{endpoint}: {reason}")))
    }

    fn prefer(&self, endpoint: &str) {
        let mut state = self.state.lock();
        if let Some(at) = state.order.iter().position(|other| other == endpoint) {
            let endpoint = state.order.remove(at);
            state.order.insert(0, endpoint);
        }
    }
}

async fn members_of(
    endpoint: &str,
    security: &Security,
) -> std::result::Result<(GetMembersResponse, Channel), String> {
    let channel = connect(endpoint, security).await?;
    let mut client = PdClient::new(channel.clone());
    let request_fn = client.get_members(GetMembersRequest::default());
    match tokio::time::timeout(REQUEST_TIMEOUT, request_fn).await {
        Ok(Ok(response)) => Ok((response.into_inner(), channel)),
        Ok(Err(status)) => {
            let cause = security.diagnose(endpoint, &status).await;
            Err(format!("{endpoint}: {}", cause.unwrap_or_else(|| describe(&status))))
        }
        Err(_) => Err(format!("{endpoint}: no answer within {REQUEST_TIMEOUT:?}")),
    }
}

/// Why a member responds at none of its addresses; `None` if it does respond. Uses a request that
/// every member answers without the leader.
pub(crate) async fn unreachable_reason(urls: &[String], security: &Security) -> Option<String> {
    let mut reason = "it has no address".to_owned();
    for url in urls {
        let request_fn = async {
            let channel = connect(url, security).await?;
            let mut client = PdClient::new(channel);
            let response = client.get_cluster_info(GetClusterInfoRequest::default()).await;
            response.map(drop).map_err(|status| describe(&status))
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, request_fn).await {
            Ok(Ok(())) => return None,
            Ok(Err(error)) => reason = error,
            Err(_) => reason = format!("{url}: no answer within {REQUEST_TIMEOUT:?}"),
        }
    }
    Some(reason)
}

/// Responses with a header, which may contain an error.
trait HasHeader {
    fn header(&self) -> Option<&ResponseHeader>;
}

macro_rules! impl_has_header {
    ($($response:path),+ $(,)?) => {
        $(impl HasHeader for $response {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        })+
    };
}

impl_has_header!(
    proto::pdpb::AllocIdResponse,
    proto::pdpb::GetAllStoresResponse,
    GetMembersResponse,
    proto::pdpb::GetRegionResponse,
    proto::pdpb::GetStoreResponse,
    ScanRegionsResponse,
);

fn check_header<R: HasHeader>(
    response: std::result::Result<Response<R>, Status>,
) -> std::result::Result<R, Failure> {
    let response = response.map_err(|status| match status.code() {
        Code::InvalidArgument | Code::Unimplemented | Code::NotFound | Code::PermissionDenied => {
            Failure::Rejected(describe(&status))
        }
        _ => Failure::Unavailable(describe(&status)),
    })?;
    let response = response.into_inner();
    let Some(error) = response.header().and_then(|header| header.error.as_ref()) else {
        return Ok(response);
    };
    Err(match &error.message[..] {
        "" => Failure::Rejected(format!("{:?}", error.r#type())),
        message if message.contains(NOT_LEADER) => Failure::Unavailable(message.to_owned()),
        message => Failure::Rejected(message.to_owned()),
    })
}

/// Appears in the error message of a member that is not the leader and does not forward the
/// request.
const NOT_LEADER: &str = "not the leader";

/// Reads the field `regions`, or else the two older fields that it replaces.
fn regions_of(response: ScanRegionsResponse) -> Vec<(Region, Option<Peer>)> {
    let ScanRegionsResponse { header: _, region_metas, leaders, regions } = response;
    if regions.is_empty() {
        let known = leaders.into_iter().map(|leader| (leader.id != 0).then_some(leader));
        return region_metas.into_iter().zip(known.chain(std::iter::repeat(None))).collect();
    }
    regions.into_iter().filter_map(|r| r.region.map(|region| (region, r.leader))).collect()
}

/// Client addresses of the members, the leader first.
fn addresses(members: &GetMembersResponse) -> Vec<String> {
    let leader_first = members.leader.iter().chain(&members.members);
    leader_first.flat_map(|member| &member.client_urls).map(|url| host_port(url)).collect()
}

#[cfg(test)]
mod tests;
