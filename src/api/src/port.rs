//! Takes the calls from the port of a real server, in gRPC and in JSON.

use std::sync::Arc;
use std::time::Duration;

use admission::{Caller, Deadline, ResultMemory, UnaryCall, is_grpc};
use bytes::Bytes;
use client::{Client, RawCf};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use relay::{Api, Cluster, frame, streaming_response, unary_response};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use crate::call::{Server, WatchMemory};
use crate::commit::commit;
use crate::gateway_prefixes::GatewayPrefixes;
use crate::json;
use crate::read::read;
use crate::watch::watch;

/// Creates the API of one server.
pub fn mount(cluster: Arc<Cluster>) -> Api {
    let prefixes = GatewayPrefixes::new(Arc::clone(&cluster));
    Arc::new(move |caller, request| {
        let admitted = Admitted {
            cluster: Arc::clone(&cluster),
            prefixes: Arc::clone(&prefixes),
            memory: Arc::new(ResultMemory::new(caller.reservation())),
            deadline: request.extensions().get().copied(),
            caller,
        };
        Box::pin(serve(admitted, request))
    })
}

async fn serve(call: Admitted, request: Request<Body>) -> Response<Body> {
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

async fn serve_grpc(call: &Admitted, request: Request<Body>) -> Result<Response<Body>, Status> {
    let request = UnaryCall::read(request).await?;
    Ok(match request.parts.uri.path() {
        "/flotilla.v1.Keys/Read" => unary_response(&read(call, request.decode()?).await?),
        "/flotilla.v1.Keys/Commit" => unary_response(&commit(call, request.decode()?).await?),
        "/flotilla.v1.Keys/Watch" => {
            let messages = Box::pin(watch(call, request.decode()?)).await?;
            streaming_response(messages.map_ok(|message| frame(&message)).boxed())
        }
        other => return Err(Status::invalid_argument(format!("{other} takes JSON, not gRPC"))),
    })
}

async fn serve_json(call: &Admitted, request: Request<Body>) -> Result<Response<Body>, Status> {
    let uri = request.uri().clone();
    let text = json::body_of(request).await?;
    Ok(match uri.path() {
        "/v1/read" => json::page(&read(call, json::read_request(&text)?).await?),
        "/v1/commit" => json::committed(&commit(call, json::commit_request(&text)?).await?),
        "/v1/watch" => json::changes(watch(call, json::watch_request(&text)?).await?),
        other => return Err(Status::invalid_argument(format!("{other} takes gRPC, not JSON"))),
    })
}

/// A call that has passed the checks of its port.
struct Admitted {
    cluster: Arc<Cluster>,
    prefixes: Arc<GatewayPrefixes>,
    caller: Caller,
    memory: Arc<ResultMemory>,
    deadline: Option<Deadline>,
}

impl Server for Admitted {
    fn client(&self) -> impl Future<Output = client::Result<Client>> + Send {
        self.cluster.client_for(&self.caller, RawCf::Default)
    }

    fn check_cluster_id(&self) {
        let cluster = Arc::clone(&self.cluster);
        tokio::spawn(async move { cluster.drop_outdated_clients().await });
    }

    fn gateway_prefixes(&self) -> impl Future<Output = client::Result<Vec<Bytes>>> + Send {
        self.prefixes.get()
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|Deadline(end)| end - Instant::now())
    }

    fn try_cover_result(&self, bytes: usize) -> bool {
        self.memory.try_cover(bytes)
    }

    fn reserve_result(&self, bytes: usize) -> impl Future<Output = ()> + Send {
        self.memory.restart_with(self.caller.reserve_result(bytes))
    }

    fn hold_result_memory(&self) -> Box<dyn Send> {
        Box::new(Arc::clone(&self.memory))
    }

    fn watch_memory(&self) -> WatchMemory {
        let mut memory = self.caller.lasting_memory();
        Box::new(move |bytes| memory.try_resize(bytes))
    }

    fn stopping(&self) -> BoxFuture<'static, ()> {
        (self.cluster.server_stopping)()
    }
}
