//! Passes the calls of etcd's API from a scheduler on to a gateway.
//!
//! Only clients behind a forwarded port need that. The scheduler tells all others the gateway's
//! address.

use std::time::Duration;

use admission::{Caller, UnaryCall, is_unimplemented, reads_safe_point};
use futures::StreamExt;
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use proto::flotillapb::GatewayRegistration;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::cluster::{Cluster, gateway_addresses};
use crate::upstream::{Failure, Upstream};

/// How long a call waits for a gateway. etcd's clients repeat no write that fails here, and open a
/// failed stream again without a pause.
const GATEWAY_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// `scheduler` answers the reads of TiKV's clients: that of the safe point always, and the others
/// unless a gateway has the keys.
pub(crate) async fn relay(
    cluster: &Cluster,
    caller: &Caller,
    mut request: Request<Body>,
    mut scheduler: Routes,
) -> Result<Response<Body>, Status> {
    let reads_keys = request.uri().path() == "/etcdserverpb.KV/Range";
    if reads_keys {
        let call = UnaryCall::read(request).await?;
        if reads_safe_point(&call) {
            let Ok(response) = scheduler.call(call.into_request()).await;
            return Ok(response);
        }
        request = call.into_request();
    }
    match connect(cluster, caller).await {
        Ok(gateway) => Ok(gateway.send(request).await?.map(unavailable_if_broken)),
        // The scheduler would say that a key does not exist.
        Err(reason) if reads_keys && reason.code() == Code::Unavailable => Err(reason),
        Err(reason) => {
            let Ok(response) = scheduler.call(request).await;
            if is_unimplemented(&response) { Err(reason) } else { Ok(response) }
        }
    }
}

/// etcd's clients resume a watch after `UNAVAILABLE`, but may give it up after a reset.
fn unavailable_if_broken(body: Body) -> Body {
    if http_body::Body::is_end_stream(&body) {
        return body;
    }
    let as_trailers = |error: Status| {
        let reason = format!("the connection to the gateway has failed: {}", error.message());
        let mut trailers = HeaderMap::new();
        Status::unavailable(reason).add_header(&mut trailers).map(|()| Frame::trailers(trailers))
    };
    Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| frame.or_else(as_trailers))))
}

async fn connect(cluster: &Cluster, caller: &Caller) -> Result<Upstream, Status> {
    let deadline = Instant::now() + GATEWAY_WAIT;
    loop {
        match connect_once(cluster, caller).await {
            Err(status) if status.code() == Code::Unavailable && Instant::now() < deadline => {
                cluster.forget_gateways();
                sleep(RETRY_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

async fn connect_once(cluster: &Cluster, caller: &Caller) -> Result<Upstream, Status> {
    let registrations = cluster.gateways().await;
    let registrations = registrations.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut failure = Failure::NotSent("no gateway runs: `flotilla etcd` starts one".to_owned());
    let mut addresses = gateway_addresses(only_prefix(&registrations)?);
    let last = cluster.last_gateway.lock().clone();
    addresses.sort_by_key(|address| *address != last);
    for address in addresses {
        match Upstream::to(&address, caller, &cluster.security).await {
            Ok(gateway) => {
                *cluster.last_gateway.lock() = address;
                return Ok(gateway);
            }
            Err(unreachable) => failure = unreachable,
        }
    }
    Err(failure.into())
}

/// Each prefix is an etcd of its own, and a call does not say which it means.
fn only_prefix(registrations: &[GatewayRegistration]) -> Result<&GatewayRegistration, Status> {
    match registrations {
        [only] => Ok(only),
        [] => Err(Status::unimplemented(
            "this cluster has no gateway for etcd's API: `flotilla etcd` starts one",
        )),
        _ => Err(Status::failed_precondition(
            "this cluster has gateways for several prefixes: forward the port of one of them",
        )),
    }
}
