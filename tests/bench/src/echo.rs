//! The echo: a server that answers reads with constant values, to measure gRPC and the client.
//!
//! It presents itself as a cluster of one store and one region, so that it gets the same messages
//! from the same client code as Flotilla.

use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;

use futures::TryStreamExt as _;
use proto::kvrpcpb::{KvPair, RawGetRequest, RawGetResponse, RawScanRequest, RawScanResponse};
use proto::metapb::{Peer, Region, RegionEpoch, Store};
use proto::pdpb;
use proto::tikvpb::batch_commands_response::{self, response::Cmd};
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::codegen::http;
use tonic::{Request, Response, Status, Streaming, body::Body, server::Grpc};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::driver::SCAN_ROWS;
use crate::error::Result;
use crate::workload::value;

/// Serves until the process is killed.
pub(crate) async fn serve(address: SocketAddr) -> Result {
    let service =
        service_fn(move |call| async move { Ok::<_, Infallible>(route(call, address).await) });
    Ok(tonic::transport::Server::builder().tcp_nodelay(true).serve(address, service).await?)
}

async fn route(call: http::Request<Body>, address: SocketAddr) -> http::Response<Body> {
    match call.uri().path() {
        "/tikvpb.Tikv/RawGet" => unary(call, |_: RawGetRequest| get()).await,
        "/tikvpb.Tikv/RawScan" => unary(call, scan).await,
        "/tikvpb.Tikv/BatchCommands" => {
            let service = service_fn(|batches: Request<Streaming<BatchCommandsRequest>>| {
                ready(Ok(Response::new(batches.into_inner().map_ok(batch_of_gets))))
            });
            Grpc::new(ProstCodec::default()).streaming(service, call).await
        }
        _ => Box::pin(scheduler(call, address)).await,
    }
}

fn get() -> RawGetResponse {
    RawGetResponse { value: value(0), ..Default::default() }
}

fn scan(request: RawScanRequest) -> RawScanResponse {
    let row = KvPair { key: request.start_key, value: value(0), ..Default::default() };
    RawScanResponse { kvs: vec![row; SCAN_ROWS as usize], ..Default::default() }
}

fn batch_of_gets(batch: BatchCommandsRequest) -> BatchCommandsResponse {
    let respond = |_| batch_commands_response::Response { cmd: Some(Cmd::RawGet(get())) };
    let responses = batch.requests.iter().map(respond).collect();
    BatchCommandsResponse { responses, request_ids: batch.request_ids, ..Default::default() }
}

async fn scheduler(call: http::Request<Body>, address: SocketAddr) -> http::Response<Body> {
    let header = Some(pdpb::ResponseHeader { cluster_id: 1, error: None });
    let leader = Some(Peer { id: 1, store_id: 1, ..Default::default() });
    let peers = Vec::from_iter(leader);
    let region_epoch = Some(RegionEpoch::default());
    let region = Some(Region { id: 1, region_epoch, peers, ..Default::default() });
    match call.uri().path() {
        "/pdpb.PD/GetMembers" => {
            constant(call, pdpb::GetMembersResponse { header, ..Default::default() }).await
        }
        "/pdpb.PD/GetAllStores" => {
            let stores = vec![Store { id: 1, address: address.to_string(), ..Default::default() }];
            constant(call, pdpb::GetAllStoresResponse { header, stores }).await
        }
        "/pdpb.PD/GetRegion" => {
            let found = pdpb::GetRegionResponse { header, region, leader, ..Default::default() };
            constant(call, found).await
        }
        "/pdpb.PD/ScanRegions" => {
            let regions = vec![pdpb::Region { region, leader, ..Default::default() }];
            let found = pdpb::ScanRegionsResponse { header, regions, ..Default::default() };
            constant(call, found).await
        }
        _ => Status::unimplemented("the echo only serves reads").into_http(),
    }
}

async fn constant(
    call: http::Request<Body>,
    response: impl prost::Message + Clone + 'static,
) -> http::Response<Body> {
    unary(call, move |(): ()| response.clone()).await
}

async fn unary<Q, R>(call: http::Request<Body>, respond: impl Fn(Q) -> R) -> http::Response<Body>
where
    Q: prost::Message + Default + 'static,
    R: prost::Message + 'static,
{
    let service = service_fn(move |request: Request<Q>| {
        ready(Ok(Response::new(respond(request.into_inner()))))
    });
    Grpc::new(ProstCodec::<R, Q>::default()).unary(service, call).await
}
