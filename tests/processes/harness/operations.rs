//! Admin requests to the scheduler: splits, merges, moves, leader transfers, drains.

use std::time::Duration;

use client::Client;
use proto::flotillapb::add_operator_request::Wish as OperatorRequest;
use proto::flotillapb::change_store_request::Change;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{
    AddOperatorRequest, BalanceRequest, ChangeStoreRequest, ConfigItem, ConfigRequest,
    ListOperatorsRequest, ListStoresRequest, Operator, StoreView, add_operator_request as request,
    balance_request, change_store_request as change,
};
use proto::metapb::Region;
use proto::pdpb::RequestHeader;
use proto::scheduler_calls::HasHeader;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::random::SeededRng;
use super::wait_for_async;

pub(crate) struct Operations {
    client: Client,
    endpoints: Vec<String>,
}

/// The error is the message of the scheduler.
type Answer<T> = Result<T, String>;

impl Operations {
    pub(crate) fn new(client: &Client, endpoints: &[String]) -> Operations {
        Operations { client: client.clone(), endpoints: endpoints.to_vec() }
    }

    #[expect(clippy::unnecessary_wraps, reason = "the type of the request field")]
    fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.client.cluster_id(), sender_id: 0 })
    }

    /// Calls the schedulers in turn until one succeeds; only the leader does. Otherwise returns the
    /// last error.
    async fn call<Q: Clone, T: HasHeader>(
        &self,
        method: impl AsyncFn(&mut OperationsClient<Channel>, Q) -> Result<Response<T>, Status>,
        request: Q,
    ) -> Answer<T> {
        let mut last = String::new();
        for endpoint in &self.endpoints {
            let answer = async {
                let connected = OperationsClient::connect(format!("http://{endpoint}")).await;
                let client = connected.map_err(|error| error.to_string())?;
                let mut client = client.max_decoding_message_size(64 << 20);
                method(&mut client, request.clone()).await.map_err(|status| status.to_string())
            };
            match tokio::time::timeout(Duration::from_secs(5), answer).await {
                Ok(Ok(answer)) => return accepted(answer.into_inner()),
                Ok(Err(reason)) => last = reason,
                Err(_) => last = format!("{endpoint}: no answer"),
            }
        }
        Err(last)
    }

    /// Requests a change of regions.
    pub(crate) async fn add_operator(&self, operator: OperatorRequest) -> Answer<Vec<Operator>> {
        let request = AddOperatorRequest { header: self.header(), wish: Some(operator) };
        Ok(self.call(OperationsClient::add_operator, request).await?.operators)
    }

    /// Requests a change of a store.
    pub(crate) async fn change_store(&self, store_id: u64, change: Change) -> Answer<()> {
        let request = ChangeStoreRequest { header: self.header(), store_id, change: Some(change) };
        self.call(OperationsClient::change_store, request).await.map(drop)
    }

    /// Starts to drain a store.
    pub(crate) async fn drain(&self, store_id: u64) -> Answer<()> {
        self.change_store(store_id, Change::Drain(change::Drain { cancel: false })).await
    }

    /// The stores as known by the scheduler.
    pub(crate) async fn stores(&self) -> Answer<Vec<StoreView>> {
        let request = ListStoresRequest { header: self.header(), store_id: 0 };
        Ok(self.call(OperationsClient::list_stores, request).await?.stores)
    }

    /// The running operators.
    pub(crate) async fn running(&self) -> Answer<Vec<Operator>> {
        let request = ListOperatorsRequest { header: self.header(), history: false, limit: 0 };
        Ok(self.call(OperationsClient::list_operators, request).await?.operators)
    }

    /// Pauses or resumes all balancers.
    pub(crate) async fn balance(&self, action: balance_request::Action) -> Answer<()> {
        let header = self.header();
        let action = action.into();
        let request = BalanceRequest { header, action, ..BalanceRequest::default() };
        self.call(OperationsClient::balance, request).await.map(drop)
    }

    /// Changes a setting of the running cluster.
    pub(crate) async fn configure(&self, name: &str, value: &str) -> Answer<()> {
        let item =
            ConfigItem { name: name.to_owned(), value: value.to_owned(), ..ConfigItem::default() };
        let request = ConfigRequest { header: self.header(), set: vec![item] };
        self.call(OperationsClient::config, request).await.map(drop)
    }

    /// Splits regions at random keys until there are `count`. Panics after a timeout.
    pub(crate) async fn split_until(&self, count: usize) {
        let mut rng = SeededRng::new(7);
        wait_for_async("enough regions", async || {
            let regions = self.client.regions().await.ok()?;
            if regions.len() >= count {
                return Some(());
            }
            for (region, _) in regions {
                let region_id = region.id;
                let keys = vec![random_boundary(&mut rng, &region)?];
                // The request is refused if the region is already being split.
                let _ = self
                    .add_operator(OperatorRequest::Split(request::Split { region_id, keys }))
                    .await;
            }
            None
        })
        .await;
    }

    /// Requests a random change of a random region. Returns whether the scheduler accepted it.
    pub(crate) async fn change_random_region(&self, rng: &mut SeededRng) -> bool {
        match self.random_operator(rng).await {
            Some(operator) => self.add_operator(operator).await.is_ok(),
            None => false,
        }
    }

    async fn random_operator(&self, rng: &mut SeededRng) -> Option<OperatorRequest> {
        let regions = self.client.regions().await.ok()?;
        let at = rng.index(regions.len());
        let region = &regions[at].0;
        let region_id = region.id;
        let stores: Vec<u64> =
            self.stores().await.ok()?.iter().filter_map(|s| Some(s.store.as_ref()?.id)).collect();
        let random_store = stores[rng.index(stores.len())];
        let store_with_peer = region.peers[rng.index(region.peers.len())].store_id;
        Some(match rng.next_u64() % 8 {
            0 | 1 => OperatorRequest::Split(request::Split {
                region_id,
                keys: vec![random_boundary(rng, region)?],
            }),
            2..=4 => {
                let other = regions.get(at + 1).or_else(|| regions.get(at.checked_sub(1)?))?;
                let neighbour_region_id = other.0.id;
                OperatorRequest::Merge(request::Merge { region_id, neighbour_region_id })
            }
            5 | 6 => {
                let from_store_id = store_with_peer;
                let to_store_id = random_store;
                OperatorRequest::MovePeer(request::MovePeer {
                    region_id,
                    from_store_id,
                    to_store_id,
                })
            }
            _ => OperatorRequest::TransferLeader(request::TransferLeader {
                region_id,
                to_store_id: store_with_peer,
            }),
        })
    }
}

/// A random boundary inside the region: the encoding of eight hex digits. `None` if 200 attempts
/// have found none.
fn random_boundary(rng: &mut SeededRng, region: &Region) -> Option<bytes::Bytes> {
    let boundaries = (0..200).map(|_| {
        let digits = format!("{:08x}", rng.next_u64() >> 32);
        proto::codec::encode(digits.as_bytes())
    });
    let inside = |key: &bytes::Bytes| {
        *key > region.start_key && (region.end_key.is_empty() || *key < region.end_key)
    };
    boundaries.into_iter().find(inside)
}

fn accepted<T: HasHeader>(answer: T) -> Answer<T> {
    let error = answer.header().and_then(|header| header.error.clone());
    error.map_or(Ok(answer), |error| Err(error.message))
}
