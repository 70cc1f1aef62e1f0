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

use proto::errorpb;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::access::{DataAccess, check, restricted_caller};
use super::client_kind::ClientKind;
use super::sent_memory::keep_until_sent;
use crate::limits::InvalidRequest;
use crate::request_times::Timed;
use crate::response_memory::ReservedMemory;

/// Takes the response to one request.
pub(crate) trait ResponseSink<R>: Sized + Send + 'static {
    fn client(&self) -> ClientKind;

    /// Whether the client has ended the call or the connection.
    fn is_abandoned(&self) -> bool {
        false
    }

    fn send(self, response: R);

    /// Sends the response to a long read, which keeps its memory until it is sent.
    fn send_large(self, response: R, memory: ReservedMemory);

    /// Ends the call with a status. A stream has none for one request, so all of its requests fail.
    fn end_call(self, status: Status);

    /// Runs `work` on the network thread of the request.
    fn defer(self, work: impl FnOnce(Self) + Send + 'static);
}

/// The size of a response on the wire.
pub(crate) trait EncodedLen {
    fn encoded_len(&self) -> usize;
}

impl<M: prost::Message> EncodedLen for M {
    fn encoded_len(&self) -> usize {
        prost::Message::encoded_len(self)
    }
}

/// A response message that can carry errors.
pub(crate) trait KvResponse: EncodedLen + Timed + Sized + Send + 'static {
    fn from_region_error(error: errorpb::Error) -> Self;

    /// A final error: clients must not retry.
    fn from_invalid_request(invalid: InvalidRequest) -> Self;
}

pub(crate) struct UnaryReply<R> {
    sender: oneshot::Sender<Outcome<R>>,
    client: ClientKind,
}

enum Outcome<R> {
    Response(R, Option<ReservedMemory>),
    Status(Status),
    Deferred(Box<dyn FnOnce(UnaryReply<R>) + Send>),
}

impl<R: KvResponse> ResponseSink<R> for UnaryReply<R> {
    fn client(&self) -> ClientKind {
        self.client
    }

    fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }

    fn send(self, response: R) {
        // Fails only if the caller has gone.
        let _ = self.sender.send(Outcome::Response(response, None));
    }

    fn send_large(self, response: R, mut memory: ReservedMemory) {
        memory.complete(response.encoded_len());
        let _ = self.sender.send(Outcome::Response(response, Some(memory)));
    }

    fn end_call(self, status: Status) {
        let _ = self.sender.send(Outcome::Status(status));
    }

    fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        let _ = self.sender.send(Outcome::Deferred(Box::new(work)));
    }
}

/// Runs a unary call: passes a sink to `start` and waits for the response.
pub(crate) async fn unary<Q: DataAccess, R: KvResponse>(
    mut call: Request<Q>,
    start: impl FnOnce(Q, UnaryReply<R>),
) -> Result<Response<R>, Status> {
    let client = ClientKind::of_call(call.metadata());
    if let Some(caller) = restricted_caller(&call) {
        if client == ClientKind::Tikv {
            call.get_mut().bound_open_scan(caller.rights());
        }
        if let Err(refusal) = check(&caller, call.get_ref()) {
            return Ok(Response::new(R::from_invalid_request(refusal)));
        }
    }
    let (sender, mut receiver) = oneshot::channel();
    start(call.into_inner(), UnaryReply { sender, client });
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
                work(UnaryReply { sender, client });
                receiver = next;
            }
            Err(_) => return Err(Status::unavailable("the store is shutting down")),
        }
    }
}
