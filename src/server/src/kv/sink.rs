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
use crate::counters::Timed;
use crate::limits::InvalidRequest;

/// Takes the response to one request.
pub(crate) trait ResponseSink<R>: Sized + Send + 'static {
    fn origin(&self) -> &Origin;

    fn client(&self) -> ClientKind {
        self.origin().client
    }

    /// Whether the client has ended the call or the connection.
    fn is_abandoned(&self) -> bool {
        false
    }

    fn send(self, response: R) {
        self.send_counted(response, None);
    }

    /// Sends a response, and keeps the memory of its result until it is written to the socket.
    fn send_counted(self, response: R, memory: Option<Reservation>);

    /// Ends the call with a status. A stream has none for one request, so all of its requests fail.
    fn end_call(self, status: Status);

    /// Runs `work` on the network thread of the request.
    fn defer(self, work: impl FnOnce(Self) + Send + 'static);
}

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

pub(crate) struct UnaryReply<R> {
    sender: oneshot::Sender<Outcome<R>>,
    origin: Origin,
}

enum Outcome<R> {
    Response(R, Option<Reservation>),
    Status(Status),
    Deferred(Box<dyn FnOnce(oneshot::Sender<Outcome<R>>) + Send>),
}

impl<R: KvResponse> ResponseSink<R> for UnaryReply<R> {
    fn origin(&self) -> &Origin {
        &self.origin
    }

    fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }

    fn send_counted(self, response: R, memory: Option<Reservation>) {
        // Fails only if the caller has gone.
        let _ = self.sender.send(Outcome::Response(response, memory));
    }

    fn end_call(self, status: Status) {
        let _ = self.sender.send(Outcome::Status(status));
    }

    fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        let UnaryReply { sender, origin } = self;
        let work = move |sender| work(UnaryReply { sender, origin });
        let _ = sender.send(Outcome::Deferred(Box::new(work)));
    }
}

/// Starts a unary call by passing a sink to `start`. The future does not hold the request, which
/// would be copied with it.
pub(crate) fn unary<Q: DataAccess, R: KvResponse, F: FnOnce(Q, UnaryReply<R>)>(
    mut call: Request<Q>,
    start: F,
) -> impl Future<Output = Result<Response<R>, Status>> + use<Q, R, F> {
    let (sink, response) = unary_reply(Origin::of(&call));
    match check_unary_access(&sink.origin, call.get_mut()) {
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
) -> (UnaryReply<R>, impl Future<Output = Result<Response<R>, Status>>) {
    let (sender, receiver) = oneshot::channel();
    (UnaryReply { sender, origin }, response_of(receiver))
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
