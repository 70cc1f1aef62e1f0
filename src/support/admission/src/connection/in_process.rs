//! Connections without a socket, on which a node's relay and gateway call the node's other roles.
//!
//! Only TCP, TLS and HTTP/2 are left out. Such a connection has a [`Caller`] and a place in the
//! registry, so it is refused, counted and closed like one that another node makes on behalf of the
//! same principal. Its calls pass the same checks, and run on a network thread.
//!
//! A handler reads the request directly from its caller. The frames of the response pass through a
//! short queue, and keep their memory reserved until the caller has taken them.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::Frame;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use proto::USER_AGENT;
use proto::channel::Channel;
use security::{Principal, connection_refusal};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::uri::Scheme;
use tonic::codegen::http::{HeaderValue, Request, Response, Uri, header};

use super::accept::Acceptor;
use super::caller::Caller;
use super::registry::Registration;

/// A handler goes on while this many frames of its response wait for a caller on another thread.
const QUEUED_FRAMES_MAX: usize = 4;

/// The routes of a server, behind [`crate::Limit`] and [`crate::Authorize`].
pub(crate) type Handler = dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

/// A server, as callers in its own process reach it.
pub struct InProcessPort {
    /// The address that calls name as the one which their client has used.
    pub(crate) advertised: String,
    pub(crate) listening: SocketAddr,
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) handler: Arc<Handler>,
    /// The runtimes of the network threads; at least one.
    pub(crate) runtimes: Vec<Handle>,
}

struct Call {
    request: Request<Body>,
    reply: oneshot::Sender<Response<Body>>,
}

impl InProcessPort {
    /// Like tonic's channels, this one connects at its first call, and again after it was closed.
    pub fn channel(self: &Arc<Self>, principal: Principal) -> Channel {
        let port = Arc::clone(self);
        let connection = Mutex::new(mpsc::unbounded_channel().0);
        Channel::InProcess(Arc::new(move |request| {
            let (reply, response) = oneshot::channel();
            let mut connection = connection.lock();
            if let Err(unsent) = connection.send(Call { request, reply }) {
                *connection = port.connect(principal.clone(), unsent.0);
            }
            response.map(|response| response.map_err(|_| closed())).boxed()
        }))
    }

    /// A caller on a network thread is served there, which saves waking another thread.
    fn connect(self: &Arc<Self>, principal: Principal, first: Call) -> mpsc::UnboundedSender<Call> {
        // The task takes each call at once, and the limits of the caller then apply.
        let (connection, calls) = mpsc::unbounded_channel();
        connection.send(first).expect("the receiver exists");
        let current = Handle::current().id();
        let runtime = self.runtimes.iter().find(|runtime| runtime.id() == current);
        runtime.unwrap_or(&self.runtimes[0]).spawn(Arc::clone(self).serve(principal, calls));
        connection
    }

    /// Ends with the last call of a channel that was dropped, or when the acceptor closes it.
    async fn serve(
        self: Arc<Self>,
        principal: Principal,
        mut calls: mpsc::UnboundedReceiver<Call>,
    ) {
        let connection = match self.acceptor.admit_in_process(principal, self.listening).await {
            Ok((caller, registration)) => Arc::new(Admitted { port: self, caller, registration }),
            Err(reason) => {
                calls.close();
                while let Some(Call { reply, .. }) = calls.recv().await {
                    // The caller may have gone.
                    let _ = reply.send(connection_refusal(&reason).into_http());
                }
                return;
            }
        };
        let mut running = JoinSet::new();
        let serving = async {
            loop {
                tokio::select! {
                    Some(call) = calls.recv() => drop(running.spawn(connection.clone().answer(call))),
                    Some(_) = running.join_next() => {}
                    else => break,
                }
            }
        };
        tokio::select! {
            biased;
            () = connection.registration.activity.until_closing() => {}
            () = serving => {}
        }
    }
}

struct Admitted {
    port: Arc<InProcessPort>,
    caller: Caller,
    registration: Registration,
}

impl Admitted {
    /// Runs one call, until its response has ended or its caller has dropped it.
    async fn answer(self: Arc<Self>, Call { request, mut reply }: Call) {
        let response = match self.as_received(request) {
            Ok(request) => tokio::select! {
                biased;
                response = (self.port.handler)(request) => response,
                () = reply.closed() => return,
            },
            Err(status) => status.into_http(),
        };
        let (mut head, body) = response.into_parts();
        head.extensions.clear();
        let (frames, queue) = mpsc::channel(QUEUED_FRAMES_MAX);
        if reply.send(Response::from_parts(head, Body::new(QueuedBody(Some(queue))))).is_ok() {
            tokio::select! {
                biased;
                () = self.pass_frames(body, &frames) => {}
                () = frames.closed() => {}
            }
        }
    }

    /// Gives a request what a connection of the client library would have added.
    fn as_received(&self, mut request: Request<Body>) -> Result<Request<Body>, Status> {
        let path = request.uri().path();
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(&*self.port.advertised);
        let uri = uri.path_and_query(path).build();
        *request.uri_mut() = uri.map_err(|error| Status::internal(error.to_string()))?;
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        request.extensions_mut().clear();
        request.extensions_mut().insert(self.caller.clone());
        Ok(request)
    }

    async fn pass_frames(&self, mut body: Body, frames: &mpsc::Sender<NextFrame>) {
        while let Ok(place) = frames.reserve().await {
            let Some(frame) = body.frame().await else { return place.send(None) };
            let bytes = frame.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len);
            self.registration.count(bytes);
            self.caller.0.traffic.count_written(bytes);
            let has_failed = frame.is_err();
            place.send(Some(frame));
            if has_failed {
                return;
            }
        }
    }
}

/// `None` is the end of a body. A queue that closes before it has broken off.
type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// The body of a response, as its caller reads it. It has no queue after its end.
struct QueuedBody(Option<mpsc::Receiver<NextFrame>>);

impl http_body::Body for QueuedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let Some(queue) = &mut self.0 else { return Poll::Ready(None) };
        let next = ready!(queue.poll_recv(context)).unwrap_or_else(|| Some(Err(closed())));
        if !matches!(next, Some(Ok(_))) {
            self.0 = None;
        }
        Poll::Ready(next)
    }
}

fn closed() -> Status {
    Status::unavailable("the node has closed the connection within its process")
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream;
    use http_body_util::StreamBody;
    use security::{Role, Security};
    use tonic::codegen::Service;

    use super::*;
    use crate::{CLUSTER_SCHEMA, MemoryLimits, NodeRole, RELAYED, SharedPort};
    use crate::{is_composed_by_server, is_denial};

    const FRAME_BYTES: usize = 1 << 20;
    const FOR_CLIENTS: &str = "/tikvpb.Tikv/RawGet";
    const FOR_SERVERS: &str = "/flotilla.Transport/Raft";

    /// A port whose store answers with frames without end, and tells `callers` of each call.
    fn port(
        callers: mpsc::UnboundedSender<tonic::Request<()>>,
    ) -> (Arc<InProcessPort>, crate::Mount) {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let acceptor =
            Acceptor::start(address, &Security::default(), MemoryLimits::default(), &log);
        let shared = SharedPort::new(address, acceptor);
        let mount =
            shared.mount(NodeRole::Store, Store(callers), Arc::new(|| async { Ok(()) }.boxed()));
        (shared.in_process("node:1", &CLUSTER_SCHEMA, vec![Handle::current()]), mount)
    }

    #[derive(Clone)]
    struct Store(mpsc::UnboundedSender<tonic::Request<()>>);

    impl Service<Request<Body>> for Store {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = std::future::Ready<Result<Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: Request<Body>) -> Self::Future {
            assert_eq!(request.uri().authority().unwrap(), "node:1");
            self.0.send(tonic::Request::from_http(request.map(drop))).unwrap();
            let frame = || Ok::<_, Status>(Frame::data(Bytes::from(vec![0; FRAME_BYTES])));
            let body = StreamBody::new(stream::repeat_with(frame));
            std::future::ready(Ok(Response::new(Body::new(body))))
        }
    }

    fn request(path: &str) -> Request<Body> {
        let request = Request::post(path).header(header::CONTENT_TYPE, "application/grpc");
        request.body(Body::empty()).unwrap()
    }

    async fn until(condition: impl Fn() -> bool) {
        while !condition() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn a_call_has_the_rights_of_its_principal() {
        let (callers, mut calls) = mpsc::unbounded_channel();
        let (port, _mount) = port(callers);
        let mut channel = port.channel(Principal::OwnClient);
        channel.call(request(FOR_CLIENTS)).await.unwrap();
        let call = calls.recv().await.unwrap();
        let caller: &Caller = call.extensions().get().unwrap();
        assert_eq!(caller.rights().role, Role::Client);
        assert_eq!(caller.relayed(), Some(&Principal::OwnClient));

        let refused = channel.call(request(FOR_SERVERS)).await.unwrap();
        let status = Status::from_header_map(refused.headers()).unwrap();
        assert!(is_denial(status.message()), "{status}");
    }

    #[tokio::test]
    async fn an_unread_response_is_bounded_and_counted_until_it_is_dropped() {
        let (callers, _calls) = mpsc::unbounded_channel();
        let (port, _mount) = port(callers);
        let response = port.channel(Principal::OwnClient).call(request(FOR_CLIENTS)).await.unwrap();
        let frames = || port.acceptor.call_memory_bytes() / FRAME_BYTES;
        until(|| frames() >= QUEUED_FRAMES_MAX).await;
        tokio::spawn(async {}).await.unwrap();
        assert_eq!(frames(), QUEUED_FRAMES_MAX);
        drop(response);
        until(|| port.acceptor.call_memory_bytes() == 0).await;
    }

    #[tokio::test]
    async fn closing_a_connection_breaks_its_calls_and_the_next_call_connects_again() {
        let (callers, _calls) = mpsc::unbounded_channel();
        let (port, _mount) = port(callers);
        let mut channel = port.channel(Principal::OwnClient);
        let mut body = channel.call(request(FOR_CLIENTS)).await.unwrap().into_body();
        port.acceptor.close_all();
        while body.frame().await.expect("the body breaks off, and does not end").is_ok() {}
        let mut body = channel.call(request(FOR_CLIENTS)).await.unwrap().into_body();
        assert!(body.frame().await.unwrap().is_ok());
    }

    #[tokio::test]
    async fn only_a_call_that_a_server_has_composed_counts_as_its_own() {
        let (callers, mut calls) = mpsc::unbounded_channel();
        let (port, _mount) = port(callers);
        let mut channel = port.channel(Principal::Anonymous);
        channel.call(request(FOR_CLIENTS)).await.unwrap();
        assert!(is_composed_by_server(&calls.recv().await.unwrap()));

        let mut passed_on = request(FOR_CLIENTS);
        passed_on.headers_mut().insert(RELAYED, HeaderValue::from_static("1"));
        channel.call(passed_on).await.unwrap();
        assert!(!is_composed_by_server(&calls.recv().await.unwrap()));

        let mut direct = tonic::Request::new(());
        direct.extensions_mut().insert(port.acceptor.local_caller().unwrap());
        assert!(!is_composed_by_server(&direct));
    }
}
