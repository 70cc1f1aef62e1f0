//! Reads the body of a request as whole messages that are within the limits.

use std::future::poll_fn;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::StreamExt;
use futures::stream::try_unfold;
use parking_lot::Mutex;
use proto::limits::GRPC_REQUEST_BYTES_MAX;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;

use super::call::Call;
use super::exceeded::Exceeded;
use super::memory::{Fraction, LARGE_BYTES, Reservation};
use super::message_body::{BatchMessages, Message, MessageBody, PREFIX_BYTES};
use super::progress::{CHECK_INTERVAL, Progress};
use super::schema::{Framing, Method, Rejected};
use super::traffic::CountedBody;

/// What a message needs in queues, however small it is.
const MESSAGE_BYTES: usize = 512;
/// Of a message that is not one of `BatchCommands`.
const SINGLE_BYTES_MAX: usize = 64 << 20;
/// Of a body that is not gRPC.
const OPAQUE_BYTES_MAX: usize = 4 << 20;
/// A stream tries to get memory this often, for 30 seconds.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const RETRIES_MAX: u32 = 1500;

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
        progress: Progress::default(),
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
    progress: Progress,
    next_check: Option<Instant>,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Message>, Status> {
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
            self.reserve_encoded(&mut memory, self.rest.len()).await?;
            std::mem::take(&mut self.rest)
        } else {
            let data = self.read_message(&mut memory).await?;
            self.admit(&data[PREFIX_BYTES..], &mut memory).await?;
            data
        };
        self.delivered_bytes += data.len();
        let memory = Arc::new(memory);
        if self.method.framing != Framing::Batches {
            self.call.keep_if_largest(&memory);
        }
        Ok(Some(Message { data, memory }))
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
            if self.progress.is_too_slow(pending, self.call.account.shared.is_memory_short()) {
                return Err(self.call.refuse(Exceeded::SlowRequest));
            }
        }
    }

    async fn read_message(&mut self, memory: &mut Reservation) -> Result<Bytes, Status> {
        let broken = || Status::internal("the request ends within a message");
        let [flag, length @ ..] = loop {
            if let Some(prefix) = self.rest.first_chunk::<PREFIX_BYTES>() {
                break *prefix;
            }
            let more = self.receive(PREFIX_BYTES).await?.ok_or_else(broken)?;
            self.rest = [&self.rest[..], &more[..]].concat().into();
        };
        if flag > self.is_gzip.into() {
            return Err(Status::internal("the flag for compression does not match grpc-encoding"));
        }
        let length = u32::from_be_bytes(length) as usize;
        self.reserve_encoded(memory, length).await?;
        let bytes = PREFIX_BYTES + length;
        let data = if bytes <= self.rest.len() {
            self.rest.split_to(bytes)
        } else {
            let mut data = Vec::with_capacity(bytes);
            loop {
                data.put_slice(&self.rest.split_to(self.rest.len().min(bytes - data.len())));
                if data.len() == bytes {
                    break data.into();
                }
                self.rest = self.receive(bytes).await?.ok_or_else(broken)?;
            }
        };
        if flag == 0 {
            return Ok(data);
        }
        // gzip ends with the length of its content.
        let length = data[PREFIX_BYTES..].last_chunk().map_or(0, |end| u32::from_le_bytes(*end));
        let compressed = memory.bytes();
        self.reserve_encoded(memory, length as usize).await?;
        memory.resize(memory.bytes() - compressed);
        decompress(&data[PREFIX_BYTES..], length)
            .ok_or_else(|| Status::internal("the request is not valid gzip"))
    }

    /// Reserves the memory of the decoded message, and waits for the rate.
    async fn admit(&mut self, message: &[u8], memory: &mut Reservation) -> Result<(), Status> {
        let decoded = self.method.measure(message).map_err(|rejected| match rejected {
            Rejected::Malformed => Status::internal("the request is not valid protobuf"),
            Rejected::Exceeded(exceeded) => self.call.refuse(exceeded),
        })?;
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

    async fn reserve_encoded(
        &mut self,
        memory: &mut Reservation,
        bytes: usize,
    ) -> Result<(), Status> {
        self.check_size(bytes)?;
        // tonic copies what it decodes.
        let copies = if self.method.framing == Framing::Batches { 1 } else { 2 };
        let begins_large = bytes >= LARGE_BYTES && memory.bytes() < LARGE_BYTES;
        let fraction = if begins_large { Fraction::Large } else { Fraction::Small };
        self.reserve(memory, copies * bytes + MESSAGE_BYTES, fraction).await
    }

    async fn reserve(
        &mut self,
        memory: &mut Reservation,
        more: usize,
        fraction: Fraction,
    ) -> Result<(), Status> {
        let (shared, mut retries) = (&self.call.account.shared, 0);
        let max = shared.limits.decoded_bytes_max();
        if memory.bytes() + more > max {
            return Err(self.call.refuse(Exceeded::DecodedSize { max }));
        }
        while !memory.try_add(more, fraction) {
            if !self.is_stream() || retries == RETRIES_MAX {
                return Err(self.call.refuse(Exceeded::Memory));
            }
            if retries == 0 {
                shared.count_delay();
            }
            retries += 1;
            shared.note_memory_short();
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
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
