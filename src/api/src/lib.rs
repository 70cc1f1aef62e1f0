//! Serves the API for transactional keys (`proto/proto/keys.proto`), in gRPC and in JSON.
//!
//! The client library does the work, with the caller's rights, so that a program in any language
//! needs none of its logic. A server keeps no transaction open between two calls.
//!
//! `calls` has `Read` and `Commit`, and `watch` the stream. `json` translates their messages, and
//! `failure` their errors. `patience` limits their waits for locks.
//!
//! Tests: `tests/processes/keys.rs`; with the clients of other languages in `tests/clients/api`.

mod calls;
mod failure;
mod gateway_prefixes;
mod json;
mod patience;
mod watch;

use std::sync::Arc;

use admission::{Caller, Deadline, ResultMemory, UnaryCall, is_grpc};
use futures::{StreamExt, TryStreamExt};
use relay::{Api, Cluster, frame, streaming_response, unary_response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use self::calls::Call;
use self::gateway_prefixes::GatewayPrefixes;

/// Creates the API of one server.
pub fn mount(cluster: Arc<Cluster>) -> Api {
    let prefixes = GatewayPrefixes::new(Arc::clone(&cluster));
    Arc::new(move |caller, request| {
        Box::pin(serve(cluster.clone(), prefixes.clone(), caller, request))
    })
}

async fn serve(
    cluster: Arc<Cluster>,
    prefixes: Arc<GatewayPrefixes>,
    caller: Caller,
    request: Request<Body>,
) -> Response<Body> {
    let memory = ResultMemory::new(caller.reservation());
    let deadline = request.extensions().get::<Deadline>().copied();
    let call = Call { cluster, prefixes, caller, memory, deadline };
    let mut response = match is_grpc(request.headers()) {
        true => serve_grpc(&call, request).await.unwrap_or_else(Status::into_http),
        false => Box::pin(serve_json(&call, request)).await.unwrap_or_else(json::refusal),
    };
    if let Some(memory) = call.memory.take() {
        // Admission keeps this extension until the response is sent.
        response.extensions_mut().insert(Arc::new(memory));
    }
    response
}

async fn serve_grpc(call: &Call, request: Request<Body>) -> Result<Response<Body>, Status> {
    let request = UnaryCall::read(request).await?;
    Ok(match request.parts.uri.path() {
        "/flotilla.v1.Keys/Read" => unary_response(&call.read(request.decode()?).await?),
        "/flotilla.v1.Keys/Commit" => unary_response(&call.commit(request.decode()?).await?),
        "/flotilla.v1.Keys/Watch" => {
            let messages = Box::pin(watch::start(call, request.decode()?)).await?;
            streaming_response(messages.map_ok(|message| frame(&message)).boxed())
        }
        other => return Err(Status::invalid_argument(format!("{other} takes JSON, not gRPC"))),
    })
}

async fn serve_json(call: &Call, request: Request<Body>) -> Result<Response<Body>, Status> {
    let uri = request.uri().clone();
    let text = json::body_of(request).await?;
    Ok(match uri.path() {
        "/v1/read" => json::page(&call.read(json::read_request(&text)?).await?),
        "/v1/commit" => json::committed(&call.commit(json::commit_request(&text)?).await?),
        "/v1/watch" => json::changes(watch::start(call, json::watch_request(&text)?).await?),
        other => return Err(Status::invalid_argument(format!("{other} takes gRPC, not JSON"))),
    })
}
