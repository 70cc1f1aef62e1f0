//! A connection to one store. All requests share one `BatchCommands` stream.
//!
//! There is no task and no timer per request: callers put requests into the outbox. Whenever the
//! stream can send a message, it takes all waiting requests as one message. So batches grow under
//! load, and a single request is sent at once. Responses arrive in any order and are matched by id.
//! Stores that do not implement the stream get unary calls.
//!
//! Invariants:
//! 1. A request is either *waiting* (the stream has not taken it, so it was not sent) or *in
//!    flight* (it may have been sent). When the link breaks, the caller is told which.
//! 2. A broken link stays broken; the next request opens a new one.
//! 3. Requests wait until the store has accepted the stream. The port of a store that starts or
//!    stops takes connections that are never served, and a write on one would be in doubt.
//! 4. A store that stops answers what it has read, and says so. The other requests in flight then
//!    count as not sent.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt, stream};
use parking_lot::Mutex;
use proto::flotillapb::kv_client::KvClient;
use proto::limits::BATCH_COMMANDS_MAX;
use proto::tikvpb::batch_commands_request::Request;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use proto::{CLIENT_METADATA_KEY, UNANSWERED_NOT_EXECUTED_KEY};
use queue::Queue;
use security::{Security, host_port};
use tokio::sync::oneshot;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status, Streaming};

/// Requests are merged into messages up to this size; a single one may be larger.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Size of the largest response, which must exceed that of the largest value.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The id of the first request of a stream ([`greeting`]).
const GREETING_ID: u64 = 0;

const UNKNOWN_COMMAND: &str = "an empty response: the store may be of an earlier version";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
const WINDOW_BYTES: u32 = 8 << 20;

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkError {
    /// Whether the request may have reached the store.
    pub(crate) sent: bool,
    /// Cause for the error message.
    pub(crate) reason: String,
}

pub(crate) type LinkResult = Result<ResponseCmd, LinkError>;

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
    in_flight: BTreeMap<u64, oneshot::Sender<LinkResult>>,
    next_id: u64,
    /// Why the link is broken.
    broken: Option<String>,
}

#[derive(Debug)]
struct WaitingRequest {
    id: u64,
    cmd: RequestCmd,
    reply: oneshot::Sender<LinkResult>,
}

impl Link {
    /// Connects to `address` (host:port) in the background. Must be called within a tokio runtime.
    pub(crate) fn open(address: &str, security: &Security) -> Link {
        let shared = Shared(Arc::new(Mutex::new(Outbox {
            waiting: Queue::unbounded(MESSAGE_BYTES_MAX),
            in_flight: BTreeMap::new(),
            next_id: GREETING_ID + 1,
            broken: None,
        })));
        let task = shared.clone();
        let (address, security) = (address.to_owned(), security.clone());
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
        let (reply, response) = oneshot::channel();
        let shared = &self.0.0;
        let id = shared.push(cmd, bytes, reply)?;
        match tokio::time::timeout(timeout, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(LinkError { sent: true, reason: "the link was dropped".to_owned() }),
            Err(_) => {
                let reason = format!("no answer within {timeout:?}");
                Err(LinkError { sent: shared.cancel(id), reason })
            }
        }
    }

    /// Whether the link is broken, so that a new one is needed.
    pub(crate) fn is_broken(&self) -> bool {
        self.0.0.0.lock().broken.is_some()
    }
}

impl Shared {
    fn push(
        &self,
        cmd: RequestCmd,
        bytes: usize,
        reply: oneshot::Sender<LinkResult>,
    ) -> Result<u64, LinkError> {
        let mut outbox = self.0.lock();
        let id = outbox.next_id;
        outbox.next_id += 1;
        if outbox.waiting.push(WaitingRequest { id, cmd, reply }, bytes).is_err() {
            let reason = outbox.broken.clone().unwrap_or_default();
            return Err(LinkError { sent: false, reason });
        }
        let wakeup = outbox.waiting.take_wakeup();
        drop(outbox);
        wakeup.wake();
        Ok(id)
    }

    /// Removes a request whose caller has stopped waiting. Returns whether it may have been sent.
    fn cancel(&self, id: u64) -> bool {
        let mut outbox = self.0.lock();
        outbox.in_flight.remove(&id);
        outbox.waiting.remove(|request| request.id == id).is_none()
    }

    /// Connects and serves requests until the connection fails. Returns the reason.
    async fn run(&self, address: &str, security: &Security) -> String {
        let channel = match connect(address, security).await {
            Ok(channel) => channel,
            Err(reason) => return reason,
        };
        let mut client = TikvClient::with_interceptor(channel.clone(), identify)
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        let (accept, accepted) = oneshot::channel::<Requests>();
        let requests = accepted.into_stream().flat_map(stream::iter).flatten();
        match client.batch_commands(stream::iter([greeting()]).chain(requests)).await {
            Ok(responses) => {
                // Sending fails only if the stream has ended, which `receive` reports.
                let _ = accept.send(Requests(self.clone()));
                self.receive(responses.into_inner()).await
            }
            Err(status) if status.code() == Code::Unimplemented => {
                drop(accept);
                self.serve_unary(&channel).await
            }
            Err(status) => describe(&status),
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
            let Some(reply) = outbox.in_flight.remove(&id) else { continue };
            let empty = || LinkError { sent: true, reason: UNKNOWN_COMMAND.to_owned() };
            let _ = reply.send(response.cmd.ok_or_else(empty));
        }
    }

    /// Breaks a link whose store has promised that it has executed none of the requests in flight.
    fn fail_as_unsent(&self, reason: &str) {
        let in_flight = self.close(reason);
        fail(in_flight, &LinkError { sent: false, reason: reason.to_owned() });
    }

    /// Serves requests with unary calls, for stores that do not implement the stream.
    async fn serve_unary(&self, channel: &Channel) -> String {
        loop {
            let Some(taken) = std::future::poll_fn(|cx| self.poll_take_batch(cx)).await else {
                return "closed".to_owned();
            };
            for WaitingRequest { cmd, reply, .. } in taken {
                let channel = channel.clone();
                tokio::spawn(async move {
                    let _ = reply.send(call_unary(channel, cmd).await);
                });
            }
        }
    }

    /// Takes all waiting requests, up to the limits of one message. `None` once the link is broken.
    fn poll_take_batch(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<WaitingRequest>>> {
        let waiting = &mut self.0.lock().waiting;
        waiting.poll_batch(cx, BATCH_COMMANDS_MAX).map(|batch| batch.map(Iterator::collect))
    }

    fn fail_all(&self, reason: &str) {
        let in_flight = self.close(reason);
        fail(in_flight, &LinkError { sent: true, reason: reason.to_owned() });
    }

    /// Marks the link as broken, and fails the waiting requests. Returns those in flight.
    fn close(&self, reason: &str) -> impl Iterator<Item = oneshot::Sender<LinkResult>> {
        let mut outbox = self.0.lock();
        outbox.broken.get_or_insert_with(|| reason.to_owned());
        let wakeup = outbox.waiting.close();
        let waiting = outbox.waiting.take_all();
        let in_flight = std::mem::take(&mut outbox.in_flight);
        drop(outbox);
        wakeup.wake();
        let unsent = LinkError { sent: false, reason: reason.to_owned() };
        fail(waiting.into_iter().map(|request| request.reply), &unsent);
        in_flight.into_values()
    }
}

fn fail(replies: impl Iterator<Item = oneshot::Sender<LinkResult>>, error: &LinkError) {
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
        for WaitingRequest { id, cmd, reply } in taken {
            batch.requests.push(Request { cmd: Some(cmd) });
            batch.request_ids.push(id);
            outbox.in_flight.insert(id, reply);
        }
        Poll::Ready(Some(batch))
    }
}

/// Tells the store that the call comes from this library.
pub(crate) fn identify(mut call: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
    call.metadata_mut().insert(CLIENT_METADATA_KEY, MetadataValue::from_static("1"));
    Ok(call)
}

/// Connects to host:port.
pub(crate) async fn connect(address: &str, security: &Security) -> Result<Channel, String> {
    let endpoint = endpoint(address)?;
    security.connect(&endpoint).await.map_err(|error| format!("{address}: {}", root_cause(&error)))
}

/// Connection settings, the same for stores and schedulers.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, String> {
    let uri = format!("http://{}", host_port(address));
    let endpoint = Endpoint::from_shared(uri).map_err(|error| format!("{address}: {error}"))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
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
        if source.downcast_ref().map(std::io::Error::kind) == Some(std::io::ErrorKind::TimedOut) {
            return format!("no answer within {CONNECT_TIMEOUT:?}");
        }
        cause = source;
    }
    cause.to_string()
}

/// Sends a request as a unary call. After an error status it is unknown whether the store has
/// processed the request.
async fn call_unary(channel: Channel, cmd: RequestCmd) -> LinkResult {
    let mut tikv = TikvClient::with_interceptor(channel.clone(), identify)
        .max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut kv = KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let response = match cmd {
        RequestCmd::RawGet(r) => wrap(tikv.raw_get(r).await, ResponseCmd::RawGet),
        RequestCmd::RawBatchGet(r) => wrap(tikv.raw_batch_get(r).await, ResponseCmd::RawBatchGet),
        RequestCmd::RawScan(r) => wrap(tikv.raw_scan(r).await, ResponseCmd::RawScan),
        RequestCmd::RawPut(r) => wrap(tikv.raw_put(r).await, ResponseCmd::RawPut),
        RequestCmd::RawDelete(r) => wrap(tikv.raw_delete(r).await, ResponseCmd::RawDelete),
        RequestCmd::RawBatchPut(r) => wrap(tikv.raw_batch_put(r).await, ResponseCmd::RawBatchPut),
        RequestCmd::RawDeleteRange(r) => {
            wrap(tikv.raw_delete_range(r).await, ResponseCmd::RawDeleteRange)
        }
        RequestCmd::Get(r) => wrap(tikv.kv_get(r).await, ResponseCmd::Get),
        RequestCmd::BatchGet(r) => wrap(tikv.kv_batch_get(r).await, ResponseCmd::BatchGet),
        RequestCmd::Scan(r) => wrap(tikv.kv_scan(r).await, ResponseCmd::Scan),
        RequestCmd::Prewrite(r) => wrap(tikv.kv_prewrite(r).await, ResponseCmd::Prewrite),
        RequestCmd::Commit(r) => wrap(tikv.kv_commit(r).await, ResponseCmd::Commit),
        RequestCmd::BatchRollback(r) => {
            wrap(tikv.kv_batch_rollback(r).await, ResponseCmd::BatchRollback)
        }
        RequestCmd::PessimisticLock(r) => {
            wrap(tikv.kv_pessimistic_lock(r).await, ResponseCmd::PessimisticLock)
        }
        RequestCmd::PessimisticRollback(r) => {
            wrap(tikv.kv_pessimistic_rollback(r).await, ResponseCmd::PessimisticRollback)
        }
        RequestCmd::TxnHeartBeat(r) => {
            wrap(tikv.kv_txn_heart_beat(r).await, ResponseCmd::TxnHeartBeat)
        }
        RequestCmd::CheckTxnStatus(r) => {
            wrap(tikv.kv_check_txn_status(r).await, ResponseCmd::CheckTxnStatus)
        }
        RequestCmd::CheckSecondaryLocks(r) => {
            wrap(tikv.kv_check_secondary_locks(r).await, ResponseCmd::CheckSecondaryLocks)
        }
        RequestCmd::ResolveLock(r) => wrap(tikv.kv_resolve_lock(r).await, ResponseCmd::ResolveLock),
        RequestCmd::MvccGetByKey(r) => {
            wrap(tikv.mvcc_get_by_key(r).await, ResponseCmd::MvccGetByKey)
        }
        RequestCmd::Write(r) => wrap(kv.write(r).await, ResponseCmd::Write),
        RequestCmd::Append(r) => wrap(kv.append(r).await, ResponseCmd::Append),
        RequestCmd::OpenSession(r) => wrap(kv.open_session(r).await, ResponseCmd::OpenSession),
        RequestCmd::Changes(r) => wrap(kv.changes(r).await, ResponseCmd::Changes),
        RequestCmd::WaitForWrite(r) => wrap(kv.wait_for_write(r).await, ResponseCmd::WaitForWrite),
        other => {
            let reason = format!("no unary call is implemented for {other:?}");
            return Err(LinkError { sent: false, reason });
        }
    };
    response.map_err(|status| LinkError { sent: true, reason: describe(&status) })
}

fn wrap<R>(
    response: Result<Response<R>, Status>,
    cmd: fn(R) -> ResponseCmd,
) -> Result<ResponseCmd, Status> {
    response.map(|response| cmd(response.into_inner()))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use proto::kvrpcpb::{RawGetRequest, RawGetResponse};
    use proto::tikvpb::batch_commands_response::Response as BatchedResponse;

    use super::*;
    use crate::test_server::{self, Call, listen, not_served, streaming, unary};

    /// How the server handles the stream.
    #[derive(Clone, Copy, PartialEq)]
    enum Behavior {
        /// Returns the key of each request as the value, in reverse order.
        Echo,
        /// Ends the stream after the first message.
        HangUp,
        /// Reads requests and never responds.
        NoResponse,
        /// Only implements unary calls.
        NoStream,
    }

    fn echo(get: RawGetRequest) -> RawGetResponse {
        RawGetResponse { value: get.key, ..RawGetResponse::default() }
    }

    fn echo_batch(batch: BatchCommandsRequest) -> BatchCommandsResponse {
        let responses = batch.requests.into_iter().map(|request| {
            let Some(RequestCmd::RawGet(get)) = request.cmd else {
                panic!("only gets are sent here")
            };
            BatchedResponse { cmd: Some(ResponseCmd::RawGet(echo(get))) }
        });
        let request_ids = batch.request_ids.into_iter().rev().collect();
        BatchCommandsResponse {
            responses: responses.rev().collect(),
            request_ids,
            ..Default::default()
        }
    }

    /// Starts a server that runs as long as the runtime. Returns its address and the number of
    /// stream messages it has read.
    async fn serve(behavior: Behavior) -> (String, Arc<AtomicUsize>) {
        let (messages, (listener, address)) = (Arc::new(AtomicUsize::new(0)), listen().await);
        let counted = Arc::clone(&messages);
        let respond = move |batch: Result<BatchCommandsRequest, Status>| {
            counted.fetch_add(1, Ordering::SeqCst);
            std::future::ready(match behavior {
                Behavior::Echo | Behavior::NoStream => Some(batch.map(echo_batch)),
                Behavior::HangUp => Some(Err(Status::unavailable("enough"))),
                Behavior::NoResponse => None,
            })
        };
        test_server::serve(listener, move |call: Call| match call.uri().path() {
            "/tikvpb.Tikv/BatchCommands" if behavior != Behavior::NoStream => {
                assert!(
                    call.headers().contains_key(CLIENT_METADATA_KEY),
                    "the library names itself"
                );
                let respond = respond.clone();
                // The first message is the greeting.
                streaming(call, move |batches| batches.skip(1).filter_map(respond.clone()))
            }
            "/tikvpb.Tikv/RawGet" => unary(call, |get| Ok(echo(get))),
            _ => not_served(&call),
        });
        (address, messages)
    }

    const TIMEOUT: Duration = Duration::from_secs(120);

    async fn get(link: &Link, key: String, timeout: Duration) -> Result<String, LinkError> {
        let request = RawGetRequest { key: key.into(), ..RawGetRequest::default() };
        match link.send(RequestCmd::RawGet(request), 64, timeout).await? {
            ResponseCmd::RawGet(r) => Ok(String::from_utf8(r.value.to_vec()).expect("ours")),
            other => panic!("unexpected response {other:?}"),
        }
    }

    #[tokio::test]
    async fn concurrent_requests_share_messages() {
        let (address, messages) = serve(Behavior::Echo).await;
        let link = Link::open(&address, &Security::default());
        let gets = (0..1_000).map(|n| get(&link, format!("key{n}"), TIMEOUT));
        let answers = futures::future::join_all(gets).await;
        for (n, answer) in answers.into_iter().enumerate() {
            assert_eq!(answer, Ok(format!("key{n}")));
        }
        let messages = messages.load(Ordering::SeqCst);
        assert!(messages < 100, "{messages} messages for a thousand requests");
        assert!(!link.is_broken());
    }

    #[tokio::test]
    async fn stores_without_the_stream_get_unary_calls() {
        let (address, messages) = serve(Behavior::NoStream).await;
        let link = Link::open(&address, &Security::default());
        for n in 0..3 {
            assert_eq!(get(&link, format!("key{n}"), TIMEOUT).await, Ok(format!("key{n}")));
        }
        assert!(!link.is_broken());
        assert_eq!(messages.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn a_broken_link_reports_whether_a_request_may_have_been_sent() {
        let (address, _) = serve(Behavior::HangUp).await;
        let link = Link::open(&address, &Security::default());
        let lost = get(&link, "key".to_owned(), TIMEOUT).await.unwrap_err();
        assert!(lost.sent && lost.reason.contains("enough"), "{lost:?}");
        let late = get(&link, "key".to_owned(), TIMEOUT).await.unwrap_err();
        assert!(!late.sent && link.is_broken(), "{late:?}");
    }

    #[tokio::test]
    async fn a_refused_connection_means_that_nothing_was_sent() {
        let (listener, address) = listen().await;
        drop(listener);
        let broken = get(&Link::open(&address, &Security::default()), "key".to_owned(), TIMEOUT)
            .await
            .unwrap_err();
        assert!(!broken.sent && broken.reason.contains("refused"), "{broken:?}");
    }

    #[tokio::test]
    async fn nothing_is_sent_on_a_connection_that_is_never_served() {
        let (listener, address) = listen().await;
        let link = Link::open(&address, &Security::default());
        let silent = get(&link, "key".to_owned(), Duration::from_millis(300)).await.unwrap_err();
        assert!(!silent.sent, "{silent:?}");
        drop(listener);
    }

    #[tokio::test]
    async fn a_timeout_removes_the_request() {
        let (address, messages) = serve(Behavior::NoResponse).await;
        let link = Link::open(&address, &Security::default());
        let silent = get(&link, "key".to_owned(), Duration::from_millis(300)).await.unwrap_err();
        // The server may count a message after the timeout.
        assert!(silent.sent || messages.load(Ordering::SeqCst) == 0);
        let outbox = link.0.0.0.lock();
        assert!(outbox.in_flight.is_empty() && outbox.waiting.is_empty());
    }
}
