//! Reads the body of a request as messages that are within the limits.

use std::future::poll_fn;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::StreamExt;
use futures::stream::try_unfold;
use parking_lot::Mutex;
use proto::limits::GRPC_REQUEST_BYTES_MAX;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;

use super::call::{Call, UNARY_CHECKS_MAX};
use super::exceeded::Exceeded;
use super::memory::{Fraction, LARGE_BYTES, Reservation};
use super::message_body::{BatchMessages, Extent, Message, MessageBody, PREFIX_BYTES};
use super::progress::{CHECK_INTERVAL, RequestProgress};
use super::retries::{Fingerprint, Place, START_BYTES};
use super::schema::{FIELD_START_BYTES, Framing, Method, field_bytes, malformed};
use super::traffic::CountedBody;

/// What a message needs in queues, however small it is.
const MESSAGE_BYTES: usize = 512;
/// Of a message that is not one of `BatchCommands`.
const SINGLE_BYTES_MAX: usize = 64 << 20;
/// Of a body that is not gRPC.
const OPAQUE_BYTES_MAX: usize = 4 << 20;
/// A larger message of `BatchCommands` is passed on field by field, unless it is compressed.
const WHOLE_BYTES_MAX: usize = 32 << 20;
/// Counted for the log entries of a batch. Under load a stream has one large write under way.
const ENTRY_BYTES_MAX: usize = 4 << 20;
/// A check of progress that runs later does not count: the thread is too busy to read.
const CHECK_DELAY_MAX: Duration = Duration::from_millis(250);
/// Seconds for which a stream waits for memory.
const STREAM_CHECKS_MAX: u32 = 30;

/// Replaces the body of a request by one that is limited.
pub(crate) fn limit_body(request: &mut Request<Body>, call: &Arc<Call>, method: Method) {
    if http_body::Body::is_end_stream(request.body()) {
        return call.traffic.forget_unclaimed();
    }
    let reader = Box::new(Reader {
        body: CountedBody::new(std::mem::take(request.body_mut()), call.traffic.clone()),
        call: call.clone(),
        method,
        is_gzip: request.headers().get("grpc-encoding").is_some_and(|name| name == "gzip"),
        rest: Bytes::new(),
        delivered_bytes: 0,
        split_length: 0,
        split_left: 0,
        progress: RequestProgress::default(),
        next_check: None,
    });
    let messages = try_unfold(reader, |mut reader| async move {
        Ok(reader.next().await?.map(|message| (message, reader)))
    });
    let messages = messages.boxed();
    if method.framing == Framing::Batches {
        let batches = BatchMessages { messages, queued: call.account.memory.count(0) };
        request.extensions_mut().insert(Arc::new(Mutex::new(Some(batches))));
    } else {
        *request.body_mut() = Body::new(MessageBody::new(messages));
    }
}

struct Reader {
    body: CountedBody,
    call: Arc<Call>,
    method: Method,
    is_gzip: bool,
    /// Received, and not yet part of a message.
    rest: Bytes,
    delivered_bytes: usize,
    /// The length of the message that is passed on field by field, and what is left of it.
    split_length: usize,
    split_left: usize,
    progress: RequestProgress,
    next_check: Option<Instant>,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Message>, Status> {
        if self.split_left > 0 {
            return Box::pin(self.next_field()).await.map(Some);
        }
        (self.progress, self.next_check) = Default::default();
        while self.rest.is_empty() {
            // Only a stream may be idle.
            let Some(data) = self.receive(usize::from(!self.is_stream())).await? else {
                return Ok(None);
            };
            self.rest = data;
        }
        let mut memory = self.call.account.memory.count(0);
        let data = if self.method.framing == Framing::Opaque {
            self.check_size(self.delivered_bytes + self.rest.len())?;
            let (more, fraction) = self.need(&memory, self.rest.len())?;
            self.reserve(&mut memory, more, fraction).await?;
            std::mem::take(&mut self.rest)
        } else {
            let (is_compressed, length) = self.read_prefix().await?;
            if self.method.framing == Framing::Batches && !is_compressed && length > WHOLE_BYTES_MAX
            {
                self.begin_fields(length)?;
                return Box::pin(self.next_field()).await.map(Some);
            }
            let mut data = self.read_message(&mut memory, length).await?;
            if is_compressed {
                data = Box::pin(self.expand(&mut memory, &data[PREFIX_BYTES..])).await?;
            }
            self.admit(&data[PREFIX_BYTES..], &mut memory).await?;
            data
        };
        self.delivered_bytes += data.len();
        let memory = Arc::new(memory);
        if self.method.framing != Framing::Batches {
            self.call.keep_if_largest(&memory);
        }
        Ok(Some(Message { data, memory, extent: Extent::Whole }))
    }

    fn begin_fields(&mut self, bytes: usize) -> Result<(), Status> {
        let max = self.call.account.shared.limits.split_bytes_max;
        if bytes > max {
            return Err(self.call.refuse(Exceeded::Size { bytes, max }));
        }
        self.rest.advance(PREFIX_BYTES);
        (self.split_length, self.split_left) = (bytes, bytes);
        Ok(())
    }

    async fn next_field(&mut self) -> Result<Message, Status> {
        self.fill(self.split_left.min(FIELD_START_BYTES), self.split_length).await?;
        let bytes = field_bytes(&self.rest).filter(|bytes| *bytes <= self.split_left);
        let bytes = bytes.ok_or_else(malformed)?;
        let mut memory = self.call.account.memory.count(0);
        let (more, fraction) = self.need(&memory, bytes)?;
        self.reserve(&mut memory, more, fraction).await?;
        let data = self.collect(&[0; PREFIX_BYTES], bytes, self.split_length).await?;
        self.admit(&data[PREFIX_BYTES..], &mut memory).await?;
        self.split_left -= bytes;
        let extent = if self.split_left == 0 { Extent::LastField } else { Extent::Field };
        Ok(Message { data, memory: Arc::new(memory), extent })
    }

    fn is_stream(&self) -> bool {
        matches!(self.method.framing, Framing::Stream | Framing::Batches)
    }

    /// The next bytes of a transfer of `pending` bytes. Without a time limit if that is 0.
    async fn receive(&mut self, pending: usize) -> Result<Option<Bytes>, Status> {
        let mut data = poll_fn(|context| self.body.poll_data(context.waker()));
        if pending == 0 {
            return data.await;
        }
        // Usually the data are there, and no timer is needed.
        let mut polled = poll_fn(|context| Poll::Ready(Pin::new(&mut data).poll(context))).await?;
        loop {
            if let Poll::Ready(data) = polled {
                self.progress.add(data.as_ref().map_or(0, Bytes::len));
                return Ok(data);
            }
            let check = *self.next_check.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);
            if let Ok(data) = tokio::time::timeout_at(check, &mut data).await {
                polled = Poll::Ready(data?);
                continue;
            }
            self.next_check = None;
            if check.elapsed() > CHECK_DELAY_MAX {
                continue;
            }
            let is_short = self.call.account.shared.is_memory_short();
            if self.progress.is_too_slow(pending, self.call.traffic.read_bytes(), is_short) {
                return Err(self.call.refuse(Exceeded::SlowRequest));
            }
        }
    }

    /// Receives until `rest` has this many bytes.
    async fn fill(&mut self, bytes: usize, pending: usize) -> Result<(), Status> {
        while self.rest.len() < bytes {
            let more = self.receive(pending).await?.ok_or_else(truncated)?;
            self.rest = [&self.rest[..], &more[..]].concat().into();
        }
        Ok(())
    }

    /// A copy of `start` and of the next `bytes`.
    async fn collect(
        &mut self,
        start: &[u8],
        bytes: usize,
        pending: usize,
    ) -> Result<Bytes, Status> {
        let end = start.len() + bytes;
        let mut data = Vec::with_capacity(end);
        data.put_slice(start);
        loop {
            data.put_slice(&self.rest.split_to(self.rest.len().min(end - data.len())));
            if data.len() == end {
                return Ok(data.into());
            }
            self.rest = self.receive(pending).await?.ok_or_else(truncated)?;
        }
    }

    /// Whether the next message is compressed, and its length. The prefix stays in `rest`.
    async fn read_prefix(&mut self) -> Result<(bool, usize), Status> {
        self.fill(PREFIX_BYTES, PREFIX_BYTES).await?;
        let [flag, length @ ..] = *self.rest.first_chunk::<PREFIX_BYTES>().ok_or_else(truncated)?;
        if flag > self.is_gzip.into() {
            return Err(Status::internal("the flag for compression does not match grpc-encoding"));
        }
        Ok((flag == 1, u32::from_be_bytes(length) as usize))
    }

    async fn read_message(
        &mut self,
        memory: &mut Reservation,
        length: usize,
    ) -> Result<Bytes, Status> {
        let (bytes, (more, fraction)) = (PREFIX_BYTES + length, self.need(memory, length)?);
        if self.is_stream() || fraction == Fraction::Small {
            self.reserve(memory, more, fraction).await?;
        } else {
            self.fill(PREFIX_BYTES + START_BYTES, bytes).await?;
            Box::pin(self.reserve_or_discard(memory, more, length)).await?;
        }
        if bytes <= self.rest.len() {
            return Ok(self.rest.split_to(bytes));
        }
        self.collect(&[], bytes, bytes).await
    }

    /// For the large request of a unary call, whose start is in `rest`.
    async fn reserve_or_discard(
        &mut self,
        memory: &mut Reservation,
        more: usize,
        length: usize,
    ) -> Result<(), Status> {
        self.check_memory(more)?;
        let request = Fingerprint::of(&self.rest[PREFIX_BYTES..], length);
        let account = &self.call.account;
        let place = match account.retries.take(&request) {
            Some(Place::Granted(kept)) => {
                *memory = kept;
                memory.resize(more);
                return Ok(());
            }
            Some(waiting) => Some(waiting),
            None if account.queue.try_add(memory, more, Fraction::Large) => return Ok(()),
            None => account.queue.join(memory, more, Fraction::Large).map(Place::Waiting),
        };
        *self.call.discarded.lock().await = place.map(|place| (request, place));
        Err(self.call.refuse(Exceeded::Memory))
    }

    async fn expand(&mut self, memory: &mut Reservation, gzip: &[u8]) -> Result<Bytes, Status> {
        // gzip ends with the length of its content.
        let length = gzip.last_chunk().map_or(0, |end| u32::from_le_bytes(*end));
        let (more, fraction) = self.need(memory, length as usize)?;
        self.reserve(memory, more, fraction).await?;
        let data = decompress(gzip, length);
        memory.resize(more);
        data.ok_or_else(|| Status::internal("the request is not valid gzip"))
    }

    /// Reserves the memory of the decoded message, and waits for the rate.
    async fn admit(&mut self, message: &[u8], memory: &mut Reservation) -> Result<(), Status> {
        let decoded = self.method.measure(message);
        let decoded = decoded.map_err(|rejected| rejected.status(|why| self.call.refuse(why)))?;
        if decoded.bytes > 0 {
            self.reserve(memory, decoded.bytes, Fraction::Small).await?;
        }
        let requests = match self.method.framing {
            Framing::Batches => decoded.outer_elements.max(1),
            // The call itself was counted.
            _ if self.delivered_bytes == 0 => return Ok(()),
            _ => 1,
        };
        let paced = self.call.account.pace(requests, Duration::MAX).await;
        paced.map_err(|exceeded| self.call.refuse(exceeded))
    }

    fn check_size(&self, bytes: usize) -> Result<(), Status> {
        let of_server = self.call.account.shared.limits.message_bytes_max;
        let max = match self.method.framing {
            _ if self.method.is_raft => GRPC_REQUEST_BYTES_MAX,
            Framing::Batches => of_server,
            Framing::Unary | Framing::Stream => of_server.min(SINGLE_BYTES_MAX),
            Framing::Opaque => OPAQUE_BYTES_MAX,
        };
        if bytes > max { Err(self.call.refuse(Exceeded::Size { bytes, max })) } else { Ok(()) }
    }

    fn check_memory(&self, bytes: usize) -> Result<(), Status> {
        let max = self.call.account.shared.limits.decoded_bytes_max();
        if bytes > max { Err(self.call.refuse(Exceeded::DecodedSize { max })) } else { Ok(()) }
    }

    /// What must be added to `memory` for these encoded bytes.
    fn need(&self, memory: &Reservation, bytes: usize) -> Result<(usize, Fraction), Status> {
        self.check_size(bytes)?;
        let copy = match self.method.framing {
            Framing::Batches if self.is_gzip || self.split_left > 0 => 0,
            Framing::Batches => bytes.min(ENTRY_BYTES_MAX),
            // tonic copies what it decodes.
            _ => bytes,
        };
        let begins_large = bytes >= LARGE_BYTES && memory.bytes() < LARGE_BYTES;
        let fraction = if begins_large { Fraction::Large } else { Fraction::Small };
        Ok((bytes + copy + MESSAGE_BYTES, fraction))
    }

    /// Only a stream waits, and a large request that has been received.
    async fn reserve(
        &mut self,
        memory: &mut Reservation,
        more: usize,
        fraction: Fraction,
    ) -> Result<(), Status> {
        self.check_memory(memory.bytes() + more)?;
        let checks = if self.is_stream() { STREAM_CHECKS_MAX } else { UNARY_CHECKS_MAX };
        let expands = self.method.framing == Framing::Unary && fraction == Fraction::Large;
        let may_wait = self.is_stream() || expands || memory.bytes() >= LARGE_BYTES;
        let account = &self.call.account;
        let is_reserved = account.queue.try_add(memory, more, fraction)
            || (may_wait
                && Box::pin(account.wait_for_memory(memory, more, fraction, checks)).await);
        if is_reserved { Ok(()) } else { Err(self.call.refuse(Exceeded::Memory)) }
    }
}

fn truncated() -> Status {
    Status::internal("the request ends within a message")
}

/// The message with its prefix; `None` unless the content has exactly `length` bytes.
fn decompress(compressed: &[u8], length: u32) -> Option<Bytes> {
    let mut data = vec![0; PREFIX_BYTES + length as usize];
    data[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    let mut content = flate2::bufread::GzDecoder::new(compressed);
    content.read_exact(&mut data[PREFIX_BYTES..]).ok()?;
    // Reading the end verifies the checksum.
    (content.read(&mut [0]).ok()? == 0).then(|| data.into())
}
