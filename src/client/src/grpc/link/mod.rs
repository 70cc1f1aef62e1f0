//! A connection to one store. All requests share one `BatchCommands` stream.
//!
//! There is no task per request: callers put requests into the outbox. Whenever the
//! stream can send a message, it takes all waiting requests as one message. So batches grow under
//! load, and a single request is sent at once. Responses arrive in any order and are matched by id.
//!
//! Invariants:
//! 1. A request is either *waiting* (the stream has not taken it, so it was not sent) or *in
//!    flight* (it may have been sent). When the link breaks, the caller is told which.
//! 2. A broken link stays broken; the next request opens a new one.
//! 3. Requests wait until the store has accepted the stream. The port of a store that starts or
//!    stops takes connections that are never served, and a write on one would be in doubt.
//! 4. A store that stops answers what it has read, and says so. The other requests in flight then
//!    count as not sent.
//! 5. A request that is dropped while it waits is never sent.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt, stream};
use parking_lot::Mutex;
use proto::channel::Channel;
use proto::limits::BATCH_COMMANDS_MAX;
use proto::tikvpb::batch_commands_request::Request;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use proto::{CLIENT_METADATA_KEY, UNANSWERED_NOT_EXECUTED_KEY};
use queue::Queue;
use security::{Security, host_port};
use tokio::sync::{oneshot, watch};
use tonic::metadata::MetadataValue;
use tonic::transport::Endpoint;
use tonic::{Status, Streaming};

use super::clock::Clock;
use crate::core::silence::{Silence, is_dead};

/// Requests are merged into messages up to this size; a single one may be larger.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Size of the largest response, which must exceed that of the largest value.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The id of the first request of a stream ([`greeting`]).
const GREETING_ID: u64 = 0;

const UNKNOWN_COMMAND: &str = "an empty response: the store may be of an earlier version";

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// On a link, a ping may wait behind megabytes, so its own time limit is only a last resort. Its
/// answer keeps an idle link from counting as dead ([`is_dead`]).
const LINK_PING_INTERVAL: Duration = Duration::from_secs(4);
const LINK_PING_TIMEOUT: Duration = Duration::from_secs(120);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const WINDOW_BYTES: u32 = 8 << 20;

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NoResponse {
    /// Whether the request may have reached the store.
    pub(crate) sent: bool,
    pub(crate) reason: String,
}

pub(crate) type LinkResult = Result<ResponseCmd, NoResponse>;

/// A handle to the connection, which closes when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Link(Arc<Handle>);

#[derive(Debug)]
struct Handle(Shared);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.fail_all("closed");
    }
}

/// State that the handles share with the task that serves the connection.
#[derive(Clone, Debug)]
struct Shared(Arc<Mutex<Outbox>>);

#[derive(Debug)]
struct Outbox {
    /// The requests that were not sent yet. The queue is closed and empty when the link is broken.
    waiting: Queue<WaitingRequest>,
    in_flight: BTreeMap<u64, RequestInFlight>,
    next_id: u64,
    /// The last request that was taken from the queue, which is in the order of the ids.
    last_taken_id: u64,
    /// Why the link is broken.
    broken: Option<String>,
    /// The connection, once the store has accepted the stream. A broken link has no sender.
    channel: Option<watch::Sender<Option<Channel>>>,
    clock: Clock,
    silence: Silence,
}

impl Outbox {
    fn note_request(&mut self) {
        self.silence.on_request(self.clock.now());
    }

    fn note_answer(&mut self) {
        let are_more_due = !self.in_flight.is_empty() || !self.waiting.is_empty();
        self.silence.on_answer(self.clock.now(), are_more_due);
    }
}

#[derive(Debug)]
struct WaitingRequest {
    id: u64,
    cmd: RequestCmd,
    bytes: usize,
    reply: oneshot::Sender<LinkResult>,
}

#[derive(Debug)]
struct RequestInFlight {
    bytes: usize,
    reply: oneshot::Sender<LinkResult>,
}

impl Link {
    /// Connects to `address` (host:port) in the background. Must be called within a tokio runtime.
    pub(crate) fn open(address: &str, security: &Security) -> Link {
        let shared = Shared(Arc::new(Mutex::new(Outbox {
            waiting: Queue::unbounded(MESSAGE_BYTES_MAX),
            in_flight: BTreeMap::new(),
            next_id: GREETING_ID + 1,
            last_taken_id: GREETING_ID,
            broken: None,
            channel: Some(watch::Sender::new(None)),
            clock: Clock::start(),
            silence: Silence::default(),
        })));
        let task = shared.clone();
        let address = address.to_owned();
        let security = security.clone();
        tokio::spawn(async move {
            let reason = task.run(&address, &security).await;
            task.fail_all(&reason);
        });
        Link(Arc::new(Handle(shared)))
    }

    /// Sends a request and waits for its response.
    pub(crate) async fn send(
        &self,
        cmd: RequestCmd,
        bytes: usize,
        timeout: Duration,
    ) -> LinkResult {
        let mut sent = self.clone().start(cmd, bytes)?;
        match tokio::time::timeout(timeout, poll_fn(|context| sent.poll_response(context))).await {
            Ok(response) => response,
            Err(_) => Err(NoResponse {
                sent: sent.give_up(),
                reason: format!("no answer within {timeout:?}"),
            }),
        }
    }

    /// Queues a request.
    pub(crate) fn start(self, cmd: RequestCmd, bytes: usize) -> Result<Pending, NoResponse> {
        let (reply, response) = oneshot::channel();
        let (id, time_to_silence) = self.shared().push(cmd, bytes, reply)?;
        Ok(Pending { link: self, id, response, time_to_silence })
    }

    /// Makes a call beside the stream. Returns `None` if the link breaks before it has a
    /// connection. The wait counts as silence, like that for a request of the stream.
    pub(crate) async fn call<F: Future>(
        &self,
        call: impl FnOnce(Channel) -> F,
    ) -> Option<F::Output> {
        let Shared(outbox) = self.shared();
        let mut connection = outbox.lock().channel.as_ref()?.subscribe();
        let channel = connection.wait_for(Option::is_some).await.ok()?.clone()?;
        outbox.lock().note_request();
        let answer = call(channel).await;
        outbox.lock().note_answer();
        Some(answer)
    }

    /// Breaks the link, and fails its requests.
    pub(crate) fn close(&self, reason: &str) {
        self.shared().fail_all(reason);
    }

    /// Whether the link is broken, so that a new one is needed.
    pub(crate) fn is_broken(&self) -> bool {
        self.shared().0.lock().broken.is_some()
    }

    fn shared(&self) -> &Shared {
        &self.0.0
    }
}

/// A request that waits for its response.
pub(crate) struct Pending {
    link: Link,
    id: u64,
    response: oneshot::Receiver<LinkResult>,
    /// The earliest time after the start of the request at which the store can count as silent.
    pub(crate) time_to_silence: Duration,
}

impl Pending {
    pub(crate) fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<LinkResult> {
        let dropped = |_| NoResponse { sent: true, reason: "the link was dropped".to_owned() };
        Poll::Ready(ready!(self.response.poll_unpin(context)).map_err(dropped)?)
    }

    pub(crate) fn until_silent(&self) -> BoxFuture<'static, ()> {
        let shared = self.link.shared().clone();
        Box::pin(async move {
            loop {
                let time_left = shared.time_to_silence();
                if time_left.is_zero() {
                    return;
                }
                tokio::time::sleep(time_left).await;
            }
        })
    }

    pub(crate) fn is_unsent(&self) -> bool {
        self.id > self.link.shared().0.lock().last_taken_id
    }

    /// Returns whether the request may have been sent.
    pub(crate) fn give_up(self) -> bool {
        self.link.shared().cancel(self.id)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !self.response.is_terminated() {
            self.link.shared().withdraw(self.id);
        }
    }
}

impl Shared {
    fn time_to_silence(&self) -> Duration {
        let outbox = self.0.lock();
        outbox.silence.time_left(outbox.clock.now())
    }

    /// Returns the id of the request, and [`Shared::time_to_silence`].
    fn push(
        &self,
        cmd: RequestCmd,
        bytes: usize,
        reply: oneshot::Sender<LinkResult>,
    ) -> Result<(u64, Duration), NoResponse> {
        let mut outbox = self.0.lock();
        let id = outbox.next_id;
        outbox.next_id += 1;
        if outbox.waiting.push(WaitingRequest { id, cmd, bytes, reply }, bytes).is_err() {
            let reason = outbox.broken.clone().unwrap_or_default();
            return Err(NoResponse { sent: false, reason });
        }
        let now = outbox.clock.now();
        outbox.silence.on_request(now);
        let time_to_silence = outbox.silence.time_left(now);
        let wakeup = outbox.waiting.take_wakeup();
        drop(outbox);
        wakeup.wake();
        Ok((id, time_to_silence))
    }

    /// Removes a request whose caller has stopped waiting. Returns whether it may have been sent.
    fn cancel(&self, id: u64) -> bool {
        self.0.lock().in_flight.remove(&id);
        !self.withdraw(id)
    }

    /// Removes a request if it has not been sent. Returns whether it was removed.
    fn withdraw(&self, id: u64) -> bool {
        let mut outbox = self.0.lock();
        id > outbox.last_taken_id && outbox.waiting.remove(|request| request.id == id).is_some()
    }

    /// Connects and serves requests until the connection fails. Returns the reason.
    async fn run(&self, address: &str, security: &Security) -> String {
        // Without a network, a link cannot die unnoticed.
        if let Some(channel) = security.in_process_channel(address) {
            return self.serve(channel).await;
        }
        let received = Arc::default();
        let channel = match connect(address, security, Arc::clone(&received)).await {
            Ok(channel) => channel,
            Err(reason) => return reason,
        };
        tokio::select! {
            biased;
            reason = self.serve(channel) => reason,
            reason = self.until_dead(&received) => reason,
        }
    }

    /// It counts checks instead of time, so a pause of this process is not held against the store.
    async fn until_dead(&self, received: &AtomicUsize) -> String {
        let mut quiet = Duration::ZERO;
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            if received.swap(0, Ordering::Relaxed) > 0 {
                quiet = Duration::ZERO;
                continue;
            }
            quiet += PROGRESS_INTERVAL;
            let outbox = self.0.lock();
            let awaited = outbox.in_flight.values().filter(|sent| !sent.reply.is_closed());
            if is_dead(quiet, awaited.map(|sent| sent.bytes as u64).sum()) {
                return format!("the connection has been silent for {quiet:?}");
            }
        }
    }

    async fn serve(&self, channel: Channel) -> String {
        let mut client = TikvClient::with_interceptor(channel.clone(), identify)
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        let (accept, accepted) = oneshot::channel::<Requests>();
        let requests = accepted.into_stream().flat_map(stream::iter).flatten();
        match client.batch_commands(stream::iter([greeting()]).chain(requests)).await {
            Ok(responses) => {
                // Sending fails only if the stream has ended, which `receive` reports.
                let _ = accept.send(Requests(self.clone()));
                self.offer_channel(channel);
                self.receive(responses.into_inner()).await
            }
            Err(status) => describe(&status),
        }
    }

    fn offer_channel(&self, channel: Channel) {
        if let Some(sender) = &self.0.lock().channel {
            sender.send_replace(Some(channel));
        }
    }

    async fn receive(&self, mut responses: Streaming<BatchCommandsResponse>) -> String {
        loop {
            match responses.message().await {
                Ok(Some(batch)) => self.complete(batch),
                Ok(None) => return "the store closed the connection".to_owned(),
                Err(status) => {
                    let reason = describe(&status);
                    if status.metadata().contains_key(UNANSWERED_NOT_EXECUTED_KEY) {
                        self.fail_as_unsent(&reason);
                    }
                    return reason;
                }
            }
        }
    }

    fn complete(&self, batch: BatchCommandsResponse) {
        let mut outbox = self.0.lock();
        for (id, response) in batch.request_ids.into_iter().zip(batch.responses) {
            // Without an entry, the caller has stopped waiting.
            let Some(RequestInFlight { reply, .. }) = outbox.in_flight.remove(&id) else {
                continue;
            };
            let empty = || NoResponse { sent: true, reason: UNKNOWN_COMMAND.to_owned() };
            let _ = reply.send(response.cmd.ok_or_else(empty));
        }
        outbox.note_answer();
    }

    /// Breaks a link whose store has promised that it has executed none of the requests in flight.
    fn fail_as_unsent(&self, reason: &str) {
        let in_flight = self.close(reason);
        fail(in_flight, &NoResponse { sent: false, reason: reason.to_owned() });
    }

    fn fail_all(&self, reason: &str) {
        let in_flight = self.close(reason);
        fail(in_flight, &NoResponse { sent: true, reason: reason.to_owned() });
    }

    /// Marks the link as broken, and fails the waiting requests. Returns those in flight.
    fn close(&self, reason: &str) -> impl Iterator<Item = oneshot::Sender<LinkResult>> {
        let mut outbox = self.0.lock();
        outbox.broken.get_or_insert_with(|| reason.to_owned());
        outbox.channel = None;
        let wakeup = outbox.waiting.close();
        let waiting = outbox.waiting.take_all();
        let in_flight = std::mem::take(&mut outbox.in_flight);
        drop(outbox);
        wakeup.wake();
        let unsent = NoResponse { sent: false, reason: reason.to_owned() };
        fail(waiting.into_iter().map(|request| request.reply), &unsent);
        in_flight.into_values().map(|sent| sent.reply)
    }
}

fn fail(replies: impl Iterator<Item = oneshot::Sender<LinkResult>>, error: &NoResponse) {
    for reply in replies {
        // Sending fails if the caller has stopped waiting.
        let _ = reply.send(Err(error.clone()));
    }
}

/// A request without an effect. gRPC lets a server hold back the headers that accept a stream until
/// it has a response to send.
fn greeting() -> BatchCommandsRequest {
    let empty = Request { cmd: Some(RequestCmd::Empty(Default::default())) };
    BatchCommandsRequest { requests: vec![empty], request_ids: vec![GREETING_ID] }
}

/// The request half of the stream, polled by the connection whenever it can send.
struct Requests(Shared);

impl Stream for Requests {
    type Item = BatchCommandsRequest;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BatchCommandsRequest>> {
        let outbox = &mut *self.0.0.lock();
        let Some(taken) = ready!(outbox.waiting.poll_batch(cx, BATCH_COMMANDS_MAX)) else {
            return Poll::Ready(None);
        };
        let mut batch = BatchCommandsRequest {
            requests: Vec::with_capacity(taken.len()),
            request_ids: Vec::with_capacity(taken.len()),
        };
        for WaitingRequest { id, cmd, bytes, reply } in taken {
            batch.requests.push(Request { cmd: Some(cmd) });
            batch.request_ids.push(id);
            outbox.in_flight.insert(id, RequestInFlight { bytes, reply });
            outbox.last_taken_id = id;
        }
        Poll::Ready(Some(batch))
    }
}

/// Tells the store that the call comes from this library.
pub(crate) fn identify(mut call: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
    call.metadata_mut().insert(CLIENT_METADATA_KEY, MetadataValue::from_static("1"));
    Ok(call)
}

/// Connects to a store at host:port. The bytes that arrive are added to `received`.
pub(crate) async fn connect(
    address: &str,
    security: &Security,
    received: Arc<AtomicUsize>,
) -> Result<Channel, String> {
    let endpoint = endpoint(address)?
        .http2_keep_alive_interval(LINK_PING_INTERVAL)
        .keep_alive_timeout(LINK_PING_TIMEOUT);
    let connected = security.connect_counted(&endpoint, received).await;
    connected.map(Channel::Network).map_err(|error| format!("{address}: {}", root_cause(&error)))
}

/// Connection settings, the same for stores and schedulers. Pings find a dead connection before a
/// call needs it.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, String> {
    let uri = format!("http://{}", host_port(address));
    let endpoint = Endpoint::from_shared(uri).map_err(|error| format!("{address}: {error}"))?;
    Ok(endpoint
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .tcp_nodelay(true))
}

/// A gRPC status as one line.
pub(crate) fn describe(status: &Status) -> String {
    match status.message() {
        "" => format!("{:?}", status.code()),
        message => format!("{:?}: {message}", status.code()),
    }
}

/// The innermost cause of an error: "connection refused" instead of "transport error".
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests;
