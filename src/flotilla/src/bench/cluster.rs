//! A client of a Flotilla cluster for the benchmark: regions, stores, operators, counters, and
//! single requests.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Settings};
use proto::flotillapb::add_operator_request::Wish as OperatorRequest;
use proto::flotillapb::operations_client::OperationsClient;
use proto::kvrpcpb;
use proto::pdpb::{self, pd_client::PdClient};
use proto::tikvpb::tikv_client::TikvClient;
use proto::{flotillapb, metapb};
use security::Security;
use tonic::transport::Channel;

use super::connections::endpoint;
use super::data::{DataGenerator, key};
use super::error::BenchError;

/// A cluster, by the address of its scheduler.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    /// `host:port`.
    scheduler: String,
    cluster_id: u64,
    security: Security,
}

/// A region and its leader.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) region: metapb::Region,
    pub(super) leader: metapb::Peer,
}

impl Route {
    /// The context of a request to the leader.
    pub(super) fn context(&self) -> kvrpcpb::Context {
        kvrpcpb::Context {
            region_id: self.region.id,
            region_epoch: self.region.region_epoch,
            peer: Some(self.leader),
            ..Default::default()
        }
    }
}

impl Cluster {
    /// Asks the scheduler at `host:port` for the id of its cluster.
    pub(super) async fn connect(scheduler: &str, security: Security) -> Result<Self, BenchError> {
        let mut pd = PdClient::new(security.connect(&endpoint(scheduler)?).await?);
        let members = pd.get_members(pdpb::GetMembersRequest::default()).await?.into_inner();
        let cluster_id = members.header.map_or(0, |header| header.cluster_id);
        Ok(Self { scheduler: scheduler.to_owned(), cluster_id, security })
    }

    /// Connects to a store or scheduler of the cluster.
    pub(super) async fn channel(&self, address: &str) -> Result<Channel, BenchError> {
        Ok(self.security.connect(&endpoint(address)?).await?)
    }

    /// The header of every request to the scheduler.
    pub(super) fn header(&self) -> Option<pdpb::RequestHeader> {
        Some(pdpb::RequestHeader { cluster_id: self.cluster_id, ..Default::default() })
    }

    /// Store ids and addresses.
    pub(super) async fn stores(&self) -> Result<BTreeMap<u64, String>, BenchError> {
        let mut pd = PdClient::new(self.channel(&self.scheduler).await?);
        let request =
            pdpb::GetAllStoresRequest { header: self.header(), exclude_tombstone_stores: true };
        let stores = pd.get_all_stores(request).await?.into_inner().stores;
        let present = stores.into_iter().filter(|store| !store.physically_destroyed);
        Ok(present.map(|store| (store.id, store.address)).collect())
    }

    /// The scheduler's admin service.
    pub(super) async fn operations(&self) -> Result<OperationsClient<Channel>, BenchError> {
        Ok(OperationsClient::new(self.channel(&self.scheduler).await?))
    }

    pub(super) fn add_operator_request(
        &self,
        operator: OperatorRequest,
    ) -> flotillapb::AddOperatorRequest {
        flotillapb::AddOperatorRequest { header: self.header(), wish: Some(operator) }
    }

    /// All regions in key order, with their leaders.
    pub(super) async fn routes(&self) -> Result<Vec<Route>, BenchError> {
        const PAGE: i32 = 1024;
        let mut pd = PdClient::new(self.channel(&self.scheduler).await?);
        let mut routes: Vec<Route> = Vec::new();
        loop {
            let start_key = routes.last().map_or(Bytes::new(), |r| r.region.end_key.clone());
            if !routes.is_empty() && start_key.is_empty() {
                return Ok(routes);
            }
            let (header, limit) = (self.header(), PAGE);
            let request =
                pdpb::ScanRegionsRequest { header, start_key, limit, end_key: Bytes::new() };
            let page = pd.scan_regions(request).await?.into_inner().regions;
            if page.is_empty() {
                return Err(BenchError::NotReady("some keys have no region".to_owned()));
            }
            routes.extend(page.into_iter().map(|found| Route {
                region: found.region.unwrap_or_default(),
                leader: found.leader.unwrap_or_default(),
            }));
        }
    }

    /// The region that contains the keys of the benchmark (`bench-…`).
    async fn route(&self) -> Result<Route, BenchError> {
        let mut pd = PdClient::new(self.channel(&self.scheduler).await?);
        let request = pdpb::GetRegionRequest {
            header: self.header(),
            region_key: key(0),
            need_buckets: false,
        };
        let found = pd.get_region(request).await?.into_inner();
        match (found.region, found.leader) {
            (Some(region), Some(leader)) if leader.store_id != 0 => Ok(Route { region, leader }),
            _ => Err(BenchError::NotReady("the region of the keys has no leader".to_owned())),
        }
    }

    /// The context of a request to the leader of that region, and the address of its store.
    pub(super) async fn leader(&self) -> Result<(kvrpcpb::Context, String), BenchError> {
        let route = self.route().await?;
        let mut stores = self.stores().await?;
        let address = stores
            .remove(&route.leader.store_id)
            .ok_or_else(|| BenchError::NotReady("the leader's store is unknown".to_owned()))?;
        Ok((route.context(), address))
    }

    /// The value of a counter on each store.
    pub(super) async fn counters(&self, name: &str) -> Result<Vec<u64>, BenchError> {
        let mut counts = Vec::new();
        for address in self.stores().await?.into_values() {
            let channel = self.channel(&address).await?;
            let mut client = flotillapb::diagnostics_client::DiagnosticsClient::new(channel);
            let status = client.store_status(flotillapb::StoreStatusRequest {}).await?.into_inner();
            let counter = status.counters.into_iter().find(|counter| counter.name == name);
            let counter = counter.ok_or_else(|| {
                BenchError::NotReady(format!("store {address} has no counter {name}"))
            })?;
            counts.push(counter.value);
        }
        Ok(counts)
    }

    /// Writes one key, to test whether the cluster accepts writes.
    pub(super) async fn test_write(&self) -> Result<(), BenchError> {
        let (context, address) = self.leader().await?;
        let mut client = TikvClient::new(self.channel(&address).await?);
        let data = DataGenerator::new(0, 1_000);
        match try_put(&mut client, &context, &data, Duration::from_secs(1)).await {
            Ok(()) => Ok(()),
            Err(_) => Err(BenchError::NotReady("a put failed".to_owned())),
        }
    }

    /// Writes every key once.
    pub(super) async fn preload(&self, data: &DataGenerator) -> Result<(), BenchError> {
        const PAIRS: u64 = 256;
        let endpoints = std::slice::from_ref(&self.scheduler);
        let client = Client::connect_with(endpoints, Settings::default(), &self.security).await?;
        for first in (0..data.keys()).step_by(PAIRS as usize) {
            let numbers = first..(first + PAIRS).min(data.keys());
            client
                .batch_put(numbers.map(|number| (key(number), data.value())).collect::<Vec<_>>())
                .await?;
        }
        Ok(())
    }
}

/// Puts a random key at one store, which may not be the leader. The error is the leader, if the
/// store knows it.
pub(super) async fn try_put(
    client: &mut TikvClient<Channel>,
    context: &kvrpcpb::Context,
    data: &DataGenerator,
    timeout: Duration,
) -> Result<(), Option<metapb::Peer>> {
    let put = kvrpcpb::RawPutRequest {
        context: Some(context.clone()),
        key: data.key(),
        value: data.value(),
        ..Default::default()
    };
    match tokio::time::timeout(timeout, client.raw_put(put)).await {
        Ok(Ok(answer)) => match answer.into_inner().region_error {
            None => Ok(()),
            Some(error) => Err(error.not_leader.and_then(|not_leader| not_leader.leader)),
        },
        Ok(Err(_)) | Err(_) => Err(None),
    }
}
