//! Where a response goes: to the task of a unary call, or into the queue of a `BatchCommands`
//! stream.
//!
//! Handlers are written in continuation style: the thread that has the result sends the response,
//! which is the network thread for a lease read and the apply thread for a write. Requests on a
//! batched stream have no task of their own.
//!
//! A read whose permit was granted by the store loop is deferred: it runs on the thread that sends
//! the response, so that the store's threads never read for a client.
//!
//! Tests: `kv/tests/mod.rs`, through the services.

use admission::{Reservation, keep_until_sent};
use proto::errorpb;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::access::{DataAccess, check};
use super::origin::{ClientKind, Origin};
use super::response_queue::{ResponseCmd, Started};
use crate::counters::Timed;
use crate::limits::InvalidRequest;

/// A response as its handler builds it: a protobuf message, or rows that are encoded already.
pub(crate) trait Encoded: Sized {
    type Message: 'static;

    /// Returns the size on the wire.
    fn encoded_len(&self) -> usize;

    /// Converts the response for a stream, where it is a part of another message.
    fn into_message(self) -> Self::Message;

    fn into_unary(response: Response<Self>) -> Result<Response<Self::Message>, Status>;
}

impl<M: prost::Message + 'static> Encoded for M {
    type Message = M;

    fn encoded_len(&self) -> usize {
        prost::Message::encoded_len(self)
    }

    fn into_message(self) -> M {
        self
    }

    fn into_unary(response: Response<M>) -> Result<Response<M>, Status> {
        Ok(response)
    }
}

/// A response message that can carry errors.
pub(crate) trait KvResponse: Encoded + Timed + Send + 'static {
    fn from_region_error(error: errorpb::Error) -> Self;

    /// A final error: clients must not retry.
    fn from_invalid_request(invalid: InvalidRequest) -> Self;
}

/// Takes the response to one request. It is one type for calls and streams, so that each handler is
/// compiled once.
pub(crate) struct ResponseSink<R: Encoded>(Destination<R>);

enum Destination<R: Encoded> {
    Call { sender: oneshot::Sender<Outcome<R>>, origin: Origin },
    Stream { request: Started, wrap: fn(R::Message) -> ResponseCmd },
}

enum Outcome<R> {
    Response(R, Option<Reservation>),
    Status(Status),
    Deferred(Box<dyn FnOnce(oneshot::Sender<Outcome<R>>) + Send>),
}

impl<R: KvResponse> ResponseSink<R> {
    /// The sink for a request of a stream, whose response `wrap` turns into a command.
    pub(super) fn of_stream(request: Started, wrap: fn(R::Message) -> ResponseCmd) -> Self {
        ResponseSink(Destination::Stream { request, wrap })
    }

    pub(crate) fn origin(&self) -> &Origin {
        match &self.0 {
            Destination::Call { origin, .. } => origin,
            Destination::Stream { request, .. } => &request.batch.queue.origin,
        }
    }

    pub(crate) fn client(&self) -> ClientKind {
        self.origin().client
    }

    /// Whether the client has ended the call or the connection.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.0 {
            Destination::Call { sender, .. } => sender.is_closed(),
            Destination::Stream { request, .. } => request.batch.queue.is_closed(),
        }
    }

    pub(crate) fn send(self, response: R) {
        self.send_counted(response, None);
    }

    /// Sends a response, and keeps the memory of its result until it is written to the socket.
    pub(crate) fn send_counted(self, response: R, memory: Option<Reservation>) {
        match self.0 {
            // This fails only if the caller has gone.
            Destination::Call { sender, .. } => {
                let _ = sender.send(Outcome::Response(response, memory));
            }
            Destination::Stream { request, wrap } => {
                request.batch.queue.times().record::<R>(request.batch.received_us);
                let bytes = response.encoded_len();
                request.answer(|| Some(wrap(response.into_message())), bytes, memory);
            }
        }
    }

    /// Ends the call with a status. A stream has none for one request, so all of its requests fail.
    pub(crate) fn end_call(self, status: Status) {
        match self.0 {
            Destination::Call { sender, .. } => {
                let _ = sender.send(Outcome::Status(status));
            }
            Destination::Stream { request, .. } => request.batch.queue.fail(status),
        }
    }

    /// Runs `work` on the network thread of the request.
    pub(crate) fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        match self.0 {
            Destination::Call { sender, origin } => {
                let work = move |sender| work(ResponseSink(Destination::Call { sender, origin }));
                let _ = sender.send(Outcome::Deferred(Box::new(work)));
            }
            Destination::Stream { request, wrap } => {
                let queue = request.batch.queue.clone();
                queue.defer(Box::new(move || work(ResponseSink::of_stream(request, wrap))));
            }
        }
    }
}

/// Starts a unary call by passing a sink to `start`. The future does not hold the request, which
/// would be copied with it.
pub(crate) fn unary<Q: DataAccess, R: KvResponse, F: FnOnce(Q, ResponseSink<R>)>(
    mut call: Request<Q>,
    start: F,
) -> impl Future<Output = Result<Response<R>, Status>> + use<Q, R, F> {
    let (sink, response) = unary_reply(Origin::of(&call));
    match check_unary_access(sink.origin(), call.get_mut()) {
        Ok(()) => start(call.into_inner(), sink),
        Err(refusal) => sink.send(R::from_invalid_request(refusal)),
    }
    response
}

/// Checks the request of a restricted client. A scan without an end may first get one.
fn check_unary_access(
    origin: &Origin,
    request: &mut impl DataAccess,
) -> Result<(), InvalidRequest> {
    let Some(caller) = origin.restricted() else { return Ok(()) };
    if origin.client == ClientKind::Tikv {
        request.bound_open_scan(caller.rights());
    }
    check(caller, request)
}

/// A sink, and the future of its response.
pub(super) fn unary_reply<R: KvResponse>(
    origin: Origin,
) -> (ResponseSink<R>, impl Future<Output = Result<Response<R>, Status>>) {
    let (sender, receiver) = oneshot::channel();
    (ResponseSink(Destination::Call { sender, origin }), response_of(receiver))
}

async fn response_of<R>(
    mut receiver: oneshot::Receiver<Outcome<R>>,
) -> Result<Response<R>, Status> {
    loop {
        match receiver.await {
            Ok(Outcome::Response(response, memory)) => {
                let mut response = Response::new(response);
                if let Some(memory) = memory {
                    keep_until_sent(&mut response, memory);
                }
                return Ok(response);
            }
            Ok(Outcome::Status(status)) => return Err(status),
            Ok(Outcome::Deferred(work)) => {
                let (sender, next) = oneshot::channel();
                work(sender);
                receiver = next;
            }
            Err(_) => return Err(Status::unavailable("the store is shutting down")),
        }
    }
}
