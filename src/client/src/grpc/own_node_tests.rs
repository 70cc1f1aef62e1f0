//! A client within a node: its calls pass no socket, and carry the support of that moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use proto::channel::Channel;
use proto::ids::StoreId;
use proto::kvrpcpb::RawGetResponse;
use proto::metapb::{Peer, Region, Store};
use proto::pdpb::{
    GetAllStoresRequest, GetAllStoresResponse, GetMembersRequest, GetMembersResponse,
    GetRegionRequest, GetRegionResponse, ResponseHeader, Timestamp, TsoRequest, TsoResponse,
};
use proto::support_ids::SupportIds;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::Response;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use security::{OwnNode, Principal, Security};

use crate::test_server::{Call, Reply, listen, not_served, streaming, unary};
use crate::{Client, Database, Settings};

const STORE: u64 = 1;

/// A scheduler and a store, which note the support ids of each request.
#[derive(Clone)]
struct Servers {
    address: String,
    received: Arc<Mutex<Vec<Vec<u64>>>>,
}

impl Servers {
    fn route(self, call: Call) -> Reply {
        let header = || Some(ResponseHeader { cluster_id: 7, error: None });
        match call.uri().path() {
            "/pdpb.PD/GetMembers" => unary(call, move |_: GetMembersRequest| {
                Ok(GetMembersResponse { header: header(), ..Default::default() })
            }),
            "/pdpb.PD/GetAllStores" => unary(call, move |_: GetAllStoresRequest| {
                let store = Store { id: STORE, address: self.address.clone(), ..Store::default() };
                Ok(GetAllStoresResponse { header: header(), stores: vec![store] })
            }),
            "/pdpb.PD/GetRegion" => unary(call, move |_: GetRegionRequest| {
                let peer = Peer { id: 3, store_id: STORE, ..Peer::default() };
                let region_epoch = Some(Default::default());
                let peers = vec![peer];
                let region = Some(Region { id: 2, region_epoch, peers, ..Region::default() });
                let leader = Some(peer);
                Ok(GetRegionResponse { header: header(), region, leader, ..Default::default() })
            }),
            "/pdpb.PD/Tso" => streaming(call, move |requests| {
                let servers = self.clone();
                requests.map(move |request| Ok(servers.timestamp(request?)))
            }),
            "/tikvpb.Tikv/BatchCommands" => streaming(call, move |batches| {
                let servers = self.clone();
                // The first message is the greeting.
                batches.skip(1).map(move |batch| Ok(servers.get(batch?)))
            }),
            _ => not_served(&call),
        }
    }

    fn timestamp(&self, request: TsoRequest) -> TsoResponse {
        let mut received = self.received.lock();
        received.push(request.support_ids);
        let timestamp = Timestamp { physical: received.len() as i64, ..Timestamp::default() };
        TsoResponse { count: 1, timestamp: Some(timestamp), ..TsoResponse::default() }
    }

    fn get(&self, mut batch: BatchCommandsRequest) -> BatchCommandsResponse {
        let Some(RequestCmd::RawGet(get)) = batch.requests.remove(0).cmd else { panic!("no get") };
        self.received.lock().push(Vec::from_iter(get.context.unwrap().support_id));
        let responses =
            vec![Response { cmd: Some(ResponseCmd::RawGet(RawGetResponse::default())) }];
        BatchCommandsResponse { responses, request_ids: batch.request_ids, ..Default::default() }
    }
}

/// Makes a call with each of three states of the support that `choose` picks.
async fn check_support(choose: fn(&OwnNode) -> &SupportIds, call: impl AsyncFn(&Client)) {
    let (_never_accepting, address) = listen().await;
    let servers = Servers { address: address.clone(), received: Arc::default() };
    let received = Arc::clone(&servers.received);
    let channel =
        Channel::InProcess(Arc::new(move |call| servers.clone().route(call).map(Ok).boxed()));
    let node = Arc::new(OwnNode {
        address: address.clone(),
        connect: Box::new(move |_| channel.clone()),
        store_support: SupportIds::default(),
        scheduler_support: SupportIds::default(),
    });
    let security =
        Security::default().in_node(Arc::clone(&node)).on_behalf_of(Principal::OwnClient);
    let client = Client::connect_with(&[address], Settings::default(), &security).await.unwrap();

    let states = [vec![11], vec![], vec![12]];
    for ids in &states {
        choose(&node).replace(BTreeMap::from_iter(ids.iter().map(|id| (StoreId::new(STORE), *id))));
        call(&client).await;
    }
    assert_eq!(*received.lock(), states);
}

#[tokio::test]
async fn a_read_carries_the_support_that_is_given_after_it_has_begun() {
    let get = async |client: &Client| {
        Database::from(client.clone()).raw().get("key").await.unwrap();
    };
    check_support(|node| &node.store_support, get).await;
}

#[tokio::test]
async fn a_timestamp_carries_the_support_that_is_given_after_it_was_asked_for() {
    let timestamp = async |client: &Client| {
        client.timestamp().await.unwrap();
    };
    check_support(|node| &node.scheduler_support, timestamp).await;
}
