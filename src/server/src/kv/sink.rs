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

use std::sync::Arc;

use admission::{Reservation, keep_until_sent};
use proto::errorpb;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::access::{DataAccess, check};
use super::inspection::Inspection;
use super::origin::{ClientKind, Origin};
use super::response_queue::{ResponseCmd, Started};
use super::subject::{Described, Subject};
use crate::attribution::{CallerName, Problem};
use crate::counters::{Counters, Timed, now_us};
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

    /// Passes the fields that can have locks or conflicts to the inspection.
    fn inspect(&mut self, _: &mut Inspection<'_>) {}
}

/// Takes the response to one request. It is one type for calls and streams, so that each handler is
/// compiled once.
pub(crate) struct ResponseSink<R: Encoded> {
    destination: Destination<R>,
    /// `None` if the response is not inspected.
    subject: Option<Subject>,
}

enum Destination<R: Encoded> {
    Call { sender: oneshot::Sender<Outcome<R>>, origin: Origin, arrival: Option<Arrival> },
    Stream { request: Started, wrap: fn(R::Message) -> ResponseCmd },
}

/// When a unary call has arrived, and where it is counted. The store's own requests have none.
struct Arrival {
    received_us: u64,
    counters: Arc<Counters>,
}

enum Outcome<R> {
    Response(R, Option<Reservation>),
    Status(Status),
    Deferred(Box<dyn FnOnce(oneshot::Sender<Outcome<R>>) + Send>),
}

impl<R: KvResponse> ResponseSink<R> {
    /// The sink for a request of a stream, whose response `wrap` turns into a command.
    pub(super) fn of_stream(
        request: Started,
        wrap: fn(R::Message) -> ResponseCmd,
        subject: Option<Subject>,
    ) -> Self {
        ResponseSink { destination: Destination::Stream { request, wrap }, subject }
    }

    pub(crate) fn origin(&self) -> &Origin {
        match &self.destination {
            Destination::Call { origin, .. } => origin,
            Destination::Stream { request, .. } => &request.batch.queue.origin,
        }
    }

    pub(crate) fn client(&self) -> ClientKind {
        self.origin().client
    }

    pub(super) fn caller(&self) -> CallerName {
        self.origin().name(self.subject.as_ref().and_then(|subject| subject.relayed_for))
    }

    /// Notes what the request has waited for within the store.
    pub(super) fn set_wait(&mut self, wait: Option<Box<Problem>>) {
        if let Some(subject) = &mut self.subject {
            subject.wait = wait;
        }
    }

    /// Whether the client has ended the call or the connection.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.destination {
            Destination::Call { sender, .. } => sender.is_closed(),
            Destination::Stream { request, .. } => request.batch.queue.is_closed(),
        }
    }

    pub(crate) fn send(self, response: R) {
        self.send_counted(response, None);
    }

    /// Sends a response, and keeps the memory of its result until it is written to the socket.
    pub(crate) fn send_counted(self, mut response: R, memory: Option<Reservation>) {
        self.record(&mut response);
        match self.destination {
            // This fails only if the caller has gone.
            Destination::Call { sender, .. } => {
                let _ = sender.send(Outcome::Response(response, memory));
            }
            Destination::Stream { request, wrap } => {
                let bytes = response.encoded_len();
                request.answer(|| Some(wrap(response.into_message())), bytes, memory);
            }
        }
    }

    /// Records the time and the problems of a request that is answered now.
    fn record(&self, response: &mut R) {
        let (counters, received_us) = match &self.destination {
            Destination::Call { arrival: None, .. } => return,
            Destination::Call { arrival: Some(call), .. } => (&call.counters, call.received_us),
            Destination::Stream { request: Started { batch, .. }, .. } => {
                (&batch.queue.counters, batch.received_us)
            }
        };
        let now_us = now_us();
        let took_us = now_us.saturating_sub(received_us);
        // The task of a unary call times it, and so also one that is never answered.
        if let Destination::Stream { .. } = self.destination {
            counters.request_times.record::<R>(took_us);
        }
        if let Some(subject) = &self.subject {
            let mut inspection = Inspection::new(counters, self.origin(), subject);
            response.inspect(&mut inspection);
            inspection.record(R::NAME, took_us, now_us);
        }
    }

    /// Ends the call with a status. A stream has none for one request, so all of its requests fail.
    pub(crate) fn end_call(self, status: Status) {
        match self.destination {
            Destination::Call { sender, .. } => {
                let _ = sender.send(Outcome::Status(status));
            }
            Destination::Stream { request, .. } => request.batch.queue.fail(status),
        }
    }

    /// Runs `work` on the network thread of the request.
    pub(crate) fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        let ResponseSink { destination, subject } = self;
        match destination {
            Destination::Call { sender, origin, arrival } => {
                let work = move |sender| {
                    let destination = Destination::Call { sender, origin, arrival };
                    work(ResponseSink { destination, subject });
                };
                let _ = sender.send(Outcome::Deferred(Box::new(work)));
            }
            Destination::Stream { request, wrap } => {
                let queue = request.batch.queue.clone();
                queue
                    .defer(Box::new(move || work(ResponseSink::of_stream(request, wrap, subject))));
            }
        }
    }
}

/// Starts a unary call by passing a sink to `start`. The future does not hold the request, which
/// would be copied with it.
pub(crate) fn unary<Q: DataAccess + Described, R: KvResponse, F: FnOnce(Q, ResponseSink<R>)>(
    mut call: Request<Q>,
    counters: Arc<Counters>,
    start: F,
) -> impl Future<Output = Result<Response<R>, Status>> + use<Q, R, F> {
    let (sender, receiver) = oneshot::channel();
    let arrival = Some(Arrival { received_us: now_us(), counters });
    let destination = Destination::Call { sender, origin: Origin::of(&call), arrival };
    let sink = ResponseSink { destination, subject: Subject::of(call.get_ref()) };
    match check_unary_access(sink.origin(), call.get_mut()) {
        Ok(()) => start(call.into_inner(), sink),
        Err(refusal) => sink.send(R::from_invalid_request(refusal)),
    }
    response_of(receiver)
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

/// A sink for a request that the store makes itself, and the future of its response.
pub(super) fn unary_reply<R: KvResponse>(
    origin: Origin,
) -> (ResponseSink<R>, impl Future<Output = Result<Response<R>, Status>>) {
    let (sender, receiver) = oneshot::channel();
    let destination = Destination::Call { sender, origin, arrival: None };
    (ResponseSink { destination, subject: None }, response_of(receiver))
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
