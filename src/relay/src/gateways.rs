//! Passes the calls of etcd's API from a scheduler on to a gateway.
//!
//! Only clients behind a forwarded port need that. The scheduler tells all others the gateway's
//! address.

use admission::{Caller, UnaryCall, is_unimplemented, reads_safe_point};
use futures::StreamExt;
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use proto::flotillapb::GatewayRegistration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::service::Routes;

use crate::cluster::{Cluster, gateway_addresses};
use crate::upstream::{Failure, Upstream};

/// `scheduler` answers the reads of TiKV's clients: that of the safe point always, and the others
/// while no gateway does.
pub(crate) async fn relay(
    cluster: &Cluster,
    caller: &Caller,
    mut request: Request<Body>,
    mut scheduler: Routes,
) -> Result<Response<Body>, Status> {
    if request.uri().path() == "/etcdserverpb.KV/Range" {
        let call = UnaryCall::read(request).await?;
        if reads_safe_point(&call) {
            let Ok(response) = scheduler.call(call.into_request()).await;
            return Ok(response);
        }
        request = call.into_request();
    }
    match connect(cluster, caller).await {
        Ok(gateway) => Ok(gateway.send(request).await?.map(unavailable_if_broken)),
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
    let registrations = cluster.gateways().await;
    let registrations = registrations.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut failure = Failure::NotSent("no gateway runs: `flotilla etcd` starts one".to_owned());
    for address in gateway_addresses(only_prefix(&registrations)?) {
        match Upstream::to(&address, caller, &cluster.security).await {
            Ok(gateway) => return Ok(gateway),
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
