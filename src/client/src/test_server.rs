//! A gRPC server for tests, whose methods are closures. The generated service traits would need
//! every method of their service. The tests in `tests/library` include this file too.

use std::convert::Infallible;
use std::future::ready;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::Grpc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tonic_prost::prost::Message;

pub(crate) type Call = http::Request<Body>;
pub(crate) type Reply = BoxFuture<'static, http::Response<Body>>;

/// Binds a free port, and returns its address too.
pub(crate) async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    (listener, address)
}

/// Passes each call to `route`, until the runtime ends or the task is aborted.
pub(crate) fn serve(
    listener: TcpListener,
    route: impl Fn(Call) -> Reply + Clone + Send + Sync + 'static,
) -> JoinHandle<()> {
    let service = FnService(move |call| route(call).map(Ok::<_, Infallible>));
    let server = Server::builder().serve_with_incoming(service, TcpIncoming::from(listener));
    tokio::spawn(server.map(drop))
}

pub(crate) fn unary<Q: Message + Default + 'static, A: Message + 'static>(
    call: Call,
    respond: impl Fn(Q) -> Result<A, Status> + Send + 'static,
) -> Reply {
    let method = move |request: Request<Q>| ready(respond(request.into_inner()).map(Response::new));
    Box::pin(async {
        Grpc::new(ProstCodec::<A, Q>::default()).unary(FnService(method), call).await
    })
}

pub(crate) fn streaming<Q: Message + Default + 'static, A: Message + 'static, S>(
    call: Call,
    respond: impl Fn(Streaming<Q>) -> S + Send + 'static,
) -> Reply
where
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let method = move |request: Request<Streaming<Q>>| {
        ready(Ok::<_, Status>(Response::new(respond(request.into_inner()))))
    };
    let mut grpc = Grpc::new(ProstCodec::<A, Q>::default());
    Box::pin(async move { grpc.streaming(FnService(method), call).await })
}

pub(crate) fn not_served(call: &Call) -> Reply {
    Box::pin(ready(Status::unimplemented(call.uri().path().to_owned()).into_http()))
}

#[derive(Clone)]
struct FnService<F>(F);

impl<F: FnMut(R) -> O, R, O: Future<Output = Result<T, E>>, T, E> Service<R> for FnService<F> {
    type Response = T;
    type Error = E;
    type Future = O;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), E>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> O {
        self.0(request)
    }
}
