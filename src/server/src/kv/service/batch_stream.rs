//! `BatchCommands`: one stream that carries many requests and responses.
//!
//! There is no task per request or stream. Polling the response stream first reads and starts the
//! requests that have arrived (lease reads are answered at once), then sends the finished responses
//! as one message. Responses that the store's threads produce later go into the same queue and wake
//! the stream once. There is no batching delay: under load messages grow with the backlog; a single
//! request is answered at once.
//!
//! # Invariants
//! 1. Every request is answered exactly once, under its id, which the client chooses, unless the
//!    stream ends with a status. A command that this store does not know gets an empty response,
//!    as from TiKV.
//! 2. At most [`IN_FLIGHT_MAX`] requests of a stream are unanswered, and it starts none while
//!    [`WRITING_BYTES_MAX`] are being written. Clients see back-pressure by flow control, not an
//!    error, because `server_is_busy` is final to some.
//! 3. No requests are read from a client that does not read responses: one poll drives both
//!    directions.
//! 4. After [`STARTED_PER_TURN`] requests, [`UNSENT_BYTES_MAX`] of responses or a [`TimeSlice`],
//!    the other streams of the thread get their turn, even within a message. So do connections on
//!    which data has just arrived. A single request uses no more than a slice
//!    ([`crate::kv::long_reads`]).
//! 5. Within a turn, finished responses are sent after [`STARTED_PER_MESSAGE`] requests. So the
//!    client works on them while the store reads on; otherwise each would wait for the other.
//!
//! Tests: `kv/tests/stream.rs`.

use std::iter::Zip;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::vec;

use admission::{BatchMessages, LARGE_BYTES, Reservation, with_memory};
use bytes::{BufMut, Bytes};
use futures::Stream;
use http_body::Frame;
use prost::Message as _;
use proto::tikvpb::BatchCommandsResponse;
use proto::tikvpb::batch_commands_request::Request;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;

use super::batch_requests::{BatchRequests, Received};
use super::requests::{dispatch, is_short, write_bytes};
use crate::counters::now_us;
use crate::kv::KvHandlers;
use crate::kv::origin::Origin;
use crate::kv::response_queue::{Batch, Message, ResponseQueue, Started};
use crate::kv::time_slice::{NextTurn, TimeSlice};

/// Maximum number of unanswered requests of one stream.
pub(crate) const IN_FLIGHT_MAX: usize = 16 * 1024;
/// The reservation of a message has room for the copies of about this many bytes of its writes.
const WRITING_BYTES_MAX: usize = 6 << 20;
/// Requests started before other streams get their turn.
const STARTED_PER_TURN: usize = 512;
/// Requests started before their responses are sent. With fewer, system calls cost more than the
/// overlap gains; with more, fewer clients than twice this number do not overlap.
const STARTED_PER_MESSAGE: usize = 32;
/// Bytes of unsent responses at which no more requests are started.
const UNSENT_BYTES_MAX: usize = 4 << 20;

/// After a message of this size other tasks run: encoding it takes long.
const LARGE_MESSAGE_BYTES: usize = 256 << 10;

type RequestsById = Zip<vec::IntoIter<u64>, vec::IntoIter<Request>>;

/// Serves a call of `BatchCommands`, and returns the body of its response.
pub(super) fn open<Q>(handlers: &KvHandlers, call: &tonic::Request<Q>) -> Result<Body, Status> {
    let messages = BatchMessages::take_from(call.extensions());
    let messages = messages.ok_or_else(|| Status::internal("the call has not been admitted"))?;
    let requests = BatchRequests::new(messages, &handlers.shutdown);
    let stream = BatchStream::new(handlers.clone(), Origin::of(call), requests);
    Ok(Body::new(BatchBody(Some(stream))))
}

/// The response stream of a `BatchCommands` call; polling it also reads the requests.
pub(crate) struct BatchStream<I> {
    handlers: KvHandlers,
    requests: I,
    /// The rest of the last message: requests that have not been started.
    waiting: Option<(Arc<Batch>, RequestsById)>,
    queue: Arc<ResponseQueue>,
    in_flight: usize,
    writing_bytes: usize,
    slice: TimeSlice,
    /// Counts the small responses that wait.
    queued: Reservation,
    /// The memory of the last message, until it is taken or the next one is polled.
    sending: Option<Reservation>,
    /// Requests started since the stream last gave up its thread.
    started_in_turn: usize,
    /// Why the last poll stopped. Unless it was blocked, the next one only lets other tasks run.
    stopped: Stopped,
    /// This is set while the stream lets other tasks run.
    next_turn: Option<Arc<NextTurn>>,
    /// `Ok` once the client has closed its side, or the status that ends the call.
    ended: Option<Result<(), Status>>,
}

/// Why no more requests are started in this poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stopped {
    /// No request has arrived, or responses must be sent first. The task is woken when that
    /// changes.
    Blocked,
    /// The connection writes the finished responses first.
    ResponsesDue,
    /// Other streams get their turn first.
    UsedUp,
}

impl<I> BatchStream<I> {
    pub(crate) fn new(handlers: KvHandlers, origin: Origin, requests: I) -> BatchStream<I> {
        let account = handlers.memory_for(&origin);
        BatchStream {
            queued: account.another(),
            queue: Arc::new(ResponseQueue::new(origin, account, handlers.counters.clone())),
            handlers,
            requests,
            waiting: None,
            in_flight: 0,
            writing_bytes: 0,
            slice: TimeSlice::default(),
            sending: None,
            started_in_turn: 0,
            stopped: Stopped::Blocked,
            next_turn: None,
            ended: None,
        }
    }

    /// Takes the memory of the last message, resized to its encoded `bytes`; `None` if it is small.
    fn take_memory(&mut self, bytes: usize) -> Option<Reservation> {
        let sending = self.sending.take();
        if bytes < LARGE_BYTES {
            return None;
        }
        let mut memory = sending.unwrap_or_else(|| self.queued.another());
        memory.resize(bytes);
        Some(memory)
    }

    fn receive(&mut self, received: Received) -> Result<(), Status> {
        let Received { batch: message, memory } = received;
        let ids = message.request_ids;
        let requests = message.requests;
        if requests.len() != ids.len() {
            return Err(Status::invalid_argument(format!(
                "request_ids has {} entries for {} requests",
                ids.len(),
                requests.len()
            )));
        }
        if !ids.is_empty() {
            let batch = Batch { queue: self.queue.clone(), received_us: now_us(), _memory: memory };
            self.waiting = Some((Arc::new(batch), ids.into_iter().zip(requests)));
        }
        Ok(())
    }

    /// Starts the next request of the last message. Returns false if there is none.
    fn start_next(&mut self) -> bool {
        let Some((batch, rest)) = &mut self.waiting else { return false };
        let Some((id, Request { cmd })) = rest.next() else { return false };
        let write_bytes = cmd.as_ref().map_or(0, write_bytes);
        let request = Started { batch: batch.clone(), id, write_bytes };
        if rest.len() == 0 {
            self.waiting = None;
        }
        self.in_flight += 1;
        self.writing_bytes += write_bytes;
        match cmd {
            None => request.answer(|| None, 0, None),
            Some(cmd) => {
                if !is_short(&cmd) {
                    self.slice.start();
                }
                dispatch(&self.handlers, request, cmd);
            }
        }
        true
    }

    fn is_full(&self) -> bool {
        self.in_flight >= IN_FLIGHT_MAX
            || self.writing_bytes >= WRITING_BYTES_MAX
            || self.queue.unsent_bytes() >= UNSENT_BYTES_MAX
            || (self.queue.unsent_bytes() >= LARGE_BYTES && self.queued.is_used_up())
    }
}

impl BatchStream<BatchRequests> {
    /// The next responses that have the ids of the client ([`super::batch_requests`]).
    fn poll_responses(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<BatchCommandsResponse, Status>>> {
        loop {
            let mut polled = Pin::new(&mut *self).poll_next(cx)?;
            // Even without a new message, the real ids of earlier responses may have arrived.
            let mut message = match &mut polled {
                Poll::Ready(Some(message)) => std::mem::take(message),
                Poll::Ready(None) | Poll::Pending => BatchCommandsResponse::default(),
            };
            self.requests.split.restore_ids(&mut message);
            // The large responses beyond this limit have their own memory.
            let unsent = self.queue.unsent_bytes().min(UNSENT_BYTES_MAX);
            let bytes = unsent + self.requests.split.held_bytes();
            self.queued.resize(bytes);
            if !message.request_ids.is_empty() {
                return Poll::Ready(Some(Ok(message)));
            }
            match polled {
                // All responses of this message wait for their real ids, so the next one is polled.
                Poll::Ready(Some(_)) => {}
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl<I, M: Into<Received>> BatchStream<I>
where
    I: Stream<Item = Result<M, Status>> + Unpin,
{
    /// Reads and starts the requests that have arrived, within the limits.
    fn start_requests(&mut self, cx: &mut Context<'_>) -> Stopped {
        let responses_due = self.started_in_turn + STARTED_PER_MESSAGE;
        while self.started_in_turn < STARTED_PER_TURN && !self.slice.is_used_up() {
            if self.is_full() {
                return Stopped::Blocked;
            }
            if self.started_in_turn >= responses_due && self.queue.unsent_bytes() > 0 {
                return Stopped::ResponsesDue;
            }
            self.started_in_turn += 1;
            if self.start_next() {
                continue;
            }
            if self.ended.is_some() {
                return Stopped::Blocked;
            }
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => return Stopped::Blocked,
                Poll::Ready(Some(Ok(batch))) => {
                    if let Err(status) = self.receive(batch.into()) {
                        self.ended = Some(Err(status));
                    }
                }
                Poll::Ready(Some(Err(status))) => self.ended = Some(Err(status)),
                Poll::Ready(None) => self.ended = Some(Ok(())),
            }
        }
        Stopped::UsedUp
    }

    /// Ends the call. Its unanswered requests get no response.
    fn fail<T>(&mut self, status: Status) -> Poll<Option<Result<T, Status>>> {
        self.ended = Some(Ok(()));
        self.in_flight = 0;
        self.waiting = None;
        self.queue.close();
        Poll::Ready(Some(Err(status)))
    }

    fn end_turn(&mut self) {
        self.started_in_turn = 0;
        self.slice.end();
    }

    /// Lets other tasks run, and new requests arrive, before this stream goes on.
    fn give_way<T>(&mut self, cx: &mut Context<'_>) -> Poll<T> {
        self.end_turn();
        if self.next_turn.insert(NextTurn::request()).poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl<I, M: Into<Received>> Stream for BatchStream<I>
where
    I: Stream<Item = Result<M, Status>> + Unpin,
{
    type Item = Result<BatchCommandsResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.sending = None;
        if let Some(turn) = &this.next_turn {
            ready!(turn.poll(cx));
            this.next_turn = None;
        }
        match std::mem::replace(&mut this.stopped, Stopped::Blocked) {
            Stopped::UsedUp => return this.give_way(cx),
            Stopped::ResponsesDue => {
                // The task of the connection runs, but no stream that has given way.
                this.slice.pause();
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Stopped::Blocked => {}
        }

        let stopped = this.start_requests(cx);
        if let Some(Err(status)) = &this.ended {
            return this.fail(status.clone());
        }
        if this.ended.is_some() && this.in_flight == 0 && this.waiting.is_none() {
            return Poll::Ready(None);
        }

        let next = this.queue.poll_next(cx, &mut this.slice);
        if let Some(status) = this.queue.take_failure() {
            return this.fail(status);
        }
        match next {
            Poll::Ready(Message { response, bytes, memory, write_bytes }) => {
                assert!(
                    response.request_ids.len() <= this.in_flight,
                    "more responses than requests"
                );
                this.in_flight -= response.request_ids.len();
                this.writing_bytes -= write_bytes;
                this.sending = memory;
                let is_used_up = this.slice.is_used_up() || bytes >= LARGE_MESSAGE_BYTES;
                this.stopped = if is_used_up { Stopped::UsedUp } else { stopped };
                Poll::Ready(Some(Ok(response)))
            }
            Poll::Pending if stopped != Stopped::Blocked || this.slice.is_used_up() => {
                this.give_way(cx)
            }
            Poll::Pending => {
                this.end_turn();
                Poll::Pending
            }
        }
    }
}

impl<I> Drop for BatchStream<I> {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// The flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// Encodes the responses of a stream, each message in a buffer of its own. tonic has one buffer for
/// a stream, which keeps the size of its largest message: every client that has once scanned would
/// hold megabytes as long as it is connected. The stream is `None` after the trailers.
struct BatchBody(Option<BatchStream<BatchRequests>>);

impl http_body::Body for BatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(stream) = &mut self.0 else { return Poll::Ready(None) };
        let next = stream.poll_responses(cx);
        let status = match ready!(next).map(|message| encode(&message?)) {
            Some(Ok(mut data)) => {
                // A small frame is counted by the body around this one.
                let memory = stream.take_memory(data.len());
                if let Some(memory) = memory {
                    data = with_memory(data, memory);
                }
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            Some(Err(status)) => status,
            None => stream.requests.finish(),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

fn encode(message: &BatchCommandsResponse) -> Result<Bytes, Status> {
    let bytes = message.encoded_len();
    let too_large = |_| Status::resource_exhausted("the response exceeds gRPC's limit of 4 GiB");
    let length = u32::try_from(bytes).map_err(too_large)?;
    let mut data = Vec::with_capacity(PREFIX_BYTES + bytes);
    data.put_u8(0);
    data.put_u32(length);
    // `encode` would compute the length again.
    message.encode_raw(&mut data);
    Ok(data.into())
}
