//! A Flotilla cluster: its client, and the administration that the procedures need.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, RegionRow, Security, Settings, StoreRow, WriteMode};
use proto::flotillapb::add_operator_request::{Split, Wish as OperatorRequest};
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{self as pb, balance_request::Action};
use proto::kvrpcpb::Context;
use proto::pdpb::{RequestHeader, ResponseHeader};
use tonic::transport::{Channel, Endpoint};

use crate::error::{Result, failed};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);
const SPLIT_TIMEOUT: Duration = Duration::from_secs(240);
/// Most boundaries in one request: the split becomes one log entry.
const BOUNDARIES_MAX: usize = 128;

/// Settings of connections for unary calls, the same for all systems.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{}", security::host_port(address)))?;
    Ok(endpoint.tcp_nodelay(true).connect_timeout(Duration::from_secs(1)).timeout(CALL_TIMEOUT))
}

/// Repeats `attempt` until it succeeds. After the timeout, returns its error.
pub(crate) async fn retry<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < timeout => {}
            outcome => return outcome,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[derive(Clone)]
pub(crate) struct Cluster {
    /// Writes without a session: like those to etcd, they are not deduplicated.
    pub(crate) client: Client,
    pub(crate) scheduler: String,
    security: Security,
}

pub(crate) struct Leader {
    pub(crate) address: String,
    pub(crate) context: Context,
    /// The range of its region.
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
}

impl Cluster {
    pub(crate) async fn connect(scheduler: &str, security: Security) -> Result<Self> {
        let settings = Settings { write_mode: WriteMode::Plain, ..Settings::default() };
        let client = Client::connect_with(&[scheduler.to_owned()], settings, &security).await?;
        Ok(Self { client, scheduler: scheduler.to_owned(), security })
    }

    /// The same cluster, through new connections.
    pub(crate) async fn reconnect(&self) -> Result<Self> {
        Self::connect(&self.scheduler, self.security.clone()).await
    }

    pub(crate) fn channel(&self, address: &str) -> Result<Channel> {
        Ok(self.security.connect_lazy(&endpoint(address)?))
    }

    /// The leader of the region of a raw key.
    pub(crate) async fn leader(&self, key: &[u8]) -> Result<Leader> {
        let status = self.client.status().await?;
        let missing = || failed("the region of the keys has no leader");
        let row = status.regions.iter().rfind(|row| row.region.start_key <= key);
        let Some(RegionRow { region, leader: Some(peer), .. }) = row else { return Err(missing()) };
        let store = status.stores.iter().find(|row| row.store.id == peer.store_id);
        let region_id = region.id;
        let region_epoch = region.region_epoch;
        let context = Context { region_id, region_epoch, peer: Some(*peer), ..Default::default() };
        let address = store.ok_or_else(missing)?.store.address.clone();
        Ok(Leader {
            address,
            context,
            start: region.start_key.clone(),
            end: region.end_key.clone(),
        })
    }

    /// The log syncs of each store so far; `None` if one does not respond.
    pub(crate) async fn log_syncs(&self) -> Option<Vec<u64>> {
        let syncs = |row: StoreRow| {
            Some(
                row.answer.ok()?.counters.iter().find(|counter| counter.name == "log_syncs")?.value,
            )
        };
        let stores = self.client.status().await.ok()?.stores.into_iter();
        stores.filter(|row| !row.store.physically_destroyed).map(syncs).collect()
    }

    fn operations(&self) -> Result<OperationsClient<Channel>> {
        Ok(OperationsClient::new(self.channel(&self.scheduler)?))
    }

    fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.client.cluster_id(), sender_id: 0 })
    }

    pub(crate) async fn configure(&self, name: &str, value: u64) -> Result {
        let name = name.to_owned();
        let value = value.to_string();
        let set = vec![pb::ConfigItem { name, value, ..Default::default() }];
        let request = pb::ConfigRequest { header: self.header(), set };
        accepted(self.operations()?.config(request).await?.into_inner().header)
    }

    pub(crate) async fn add_operator(&self, operator: OperatorRequest) -> Result {
        let request = pb::AddOperatorRequest { header: self.header(), wish: Some(operator) };
        accepted(self.operations()?.add_operator(request).await?.into_inner().header)
    }

    pub(crate) async fn balance(&self, action: Action) -> Result {
        let header = self.header();
        let action = action.into();
        let request = pb::BalanceRequest { header, action, ..Default::default() };
        accepted(self.operations()?.balance(request).await?.into_inner().header)
    }

    /// Fails while operators are running.
    pub(crate) async fn operators_ended(&self) -> Result {
        let request = pb::ListOperatorsRequest { header: self.header(), ..Default::default() };
        match self.operations()?.list_operators(request).await?.into_inner().operators.len() {
            0 => Ok(()),
            count => Err(failed(format!("{count} operators have not ended"))),
        }
    }

    /// Stops balancing and merging, splits after the first eight bytes of each key, and waits until
    /// every region has a leader.
    pub(crate) async fn split(&self, keys: impl Iterator<Item = Bytes>) -> Result {
        self.balance(Action::Pause).await?;
        self.configure("merge_schedule_limit", 0).await?;
        let boundaries = keys.map(|key| proto::codec::encode(&key[..8])).collect();
        retry(SPLIT_TIMEOUT, async || self.request_splits(&boundaries).await).await
    }

    /// Requests the missing splits. Succeeds only when all regions exist and have leaders.
    async fn request_splits(&self, boundaries: &BTreeSet<Bytes>) -> Result {
        let regions = self.client.regions().await?;
        for (region, _) in &regions {
            let inside: Vec<&Bytes> = boundaries
                .range(region.start_key.clone()..)
                .filter(|key| **key != region.start_key)
                .take_while(|key| region.end_key.is_empty() || **key < region.end_key)
                .collect();
            if !inside.is_empty() {
                let step = inside.len().div_ceil(BOUNDARIES_MAX);
                let keys = inside.into_iter().skip(step / 2).step_by(step).cloned().collect();
                let split = OperatorRequest::Split(Split { region_id: region.id, keys });
                // The request is refused while an earlier split of the region is running.
                let _ = self.add_operator(split).await;
            }
        }
        let led = regions.iter().filter(|(_, peer)| peer.is_some_and(|peer| peer.store_id != 0));
        match regions.len().max(boundaries.len() + 1) - led.count() {
            0 => self.operators_ended().await,
            count => Err(failed(format!("{count} regions are missing or have no leader"))),
        }
    }
}

fn accepted(header: Option<ResponseHeader>) -> Result {
    header.and_then(|header| header.error).map_or(Ok(()), |error| Err(failed(error.message)))
}
