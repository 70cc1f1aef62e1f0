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
use proto::limits::{GRPC_REQUEST_BYTES_MAX, WRITE_BYTES_MAX};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;

use super::message_body::{BatchMessages, Extent, Message, MessageBody, PREFIX_BYTES, Postponed};
use super::read_ahead::{ReadAhead, RequestBody};
use super::schema::{FIELD_START_BYTES, Framing, Method, field_bytes, malformed};
use super::{Call, UNARY_CHECKS_MAX};
use crate::account::memory::{LARGE_BYTES, Reservation, is_large};
use crate::account::progress::{CHECK_INTERVAL, RequestProgress};
use crate::account::retries::{Fingerprint, Place, START_BYTES};
use crate::account::traffic::CountedBody;
use crate::refusals::Exceeded;

const ENCODING: &str = "grpc-encoding";
/// A message needs this much in queues, however small it is.
const MESSAGE_BYTES: usize = 512;
/// Limits a message that is not one of `BatchCommands`.
const SINGLE_BYTES_MAX: usize = 64 << 20;
/// Limits a body that is not gRPC.
const OPAQUE_BYTES_MAX: usize = 4 << 20;
/// A larger message of `BatchCommands` is passed on field by field, unless it is compressed.
const WHOLE_BYTES_MAX: usize = 32 << 20;
/// A check of progress that runs later does not count: the thread is too busy to read.
const CHECK_DELAY_MAX: Duration = Duration::from_millis(250);
/// Seconds for which a stream waits for memory.
const STREAM_CHECKS_MAX: u32 = 30;

/// Replaces the body of a request by one that is limited.
pub(crate) fn limit_body(request: &mut Request<Body>, call: &Arc<Call>, method: Method) {
    if http_body::Body::is_end_stream(request.body()) {
        return call.traffic.forget_unclaimed();
    }
    let postponed = (method.framing == Framing::Batches).then(|| {
        Arc::new(Mutex::new(Postponed { memory: call.account.memory.count(0), bytes: 0 }))
    });
    let body = CountedBody::new(std::mem::take(request.body_mut()), call.traffic.clone());
    let body = match method.has_bursts {
        true => RequestBody::ReadAhead(ReadAhead::start(body, call.account.unread.count(0))),
        false => RequestBody::OnDemand(body),
    };
    let is_gzip = request.headers().get(ENCODING).is_some_and(|name| name == "gzip");
    if is_gzip {
        // Services get the expanded messages, so none needs to know gzip.
        request.headers_mut().remove(ENCODING);
    }
    let reader = Box::new(Reader {
        body,
        call: call.clone(),
        method,
        is_gzip,
        rest: Bytes::new(),
        delivered_bytes: 0,
        split_length: 0,
        split_left: 0,
        postponed: postponed.clone(),
        progress: RequestProgress::default(),
        next_check: None,
    });
    let messages = try_unfold(reader, |mut reader| async move {
        Ok(reader.next().await?.map(|message| (message, reader)))
    });
    let messages = messages.boxed();
    if let Some(postponed) = postponed {
        let batches = BatchMessages { messages, postponed };
        request.extensions_mut().insert(Arc::new(Mutex::new(Some(batches))));
    } else {
        let messages = messages.peekable();
        let call = call.clone();
        *request.body_mut() = Body::new(MessageBody { messages, call, framing: method.framing });
    }
}

struct Reader {
    body: RequestBody,
    call: Arc<Call>,
    method: Method,
    is_gzip: bool,
    /// Bytes that were received and are not yet part of a message.
    rest: Bytes,
    delivered_bytes: usize,
    /// The length of the message that is passed on field by field, and what is left of it.
    split_length: usize,
    split_left: usize,
    postponed: Option<Arc<Mutex<Postponed>>>,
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
            let may_idle = self.is_stream() || (self.method.is_json && self.method.may_pause);
            let Some(data) = self.receive(usize::from(!may_idle)).await? else {
                return Ok(None);
            };
            self.rest = data;
        }
        let mut memory = self.call.account.memory.count(0);
        if self.method.framing == Framing::Opaque {
            self.check_size(self.delivered_bytes + self.rest.len())?;
            self.reserve(&mut memory, self.need(self.rest.len(), 0)?).await?;
            let data = std::mem::take(&mut self.rest);
            self.delivered_bytes += data.len();
            return Ok(Some(Message { data, memory, own_bytes: 0, extent: Extent::Whole }));
        }
        let (is_compressed, length) = self.read_prefix().await?;
        if self.method.framing == Framing::Batches && !is_compressed && length > WHOLE_BYTES_MAX {
            self.begin_fields(length)?;
            return Box::pin(self.next_field()).await.map(Some);
        }
        let mut data = match PREFIX_BYTES + length {
            // A usual message has arrived whole, and needs only one reservation.
            bytes if bytes <= self.rest.len() && length < LARGE_BYTES => self.rest.split_to(bytes),
            _ => Box::pin(self.read_message(&mut memory, length)).await?,
        };
        if is_compressed {
            data = Box::pin(self.expand(&mut memory, &data[PREFIX_BYTES..])).await?;
        }
        self.admit(data, memory).await.map(Some)
    }

    fn begin_fields(&mut self, bytes: usize) -> Result<(), Status> {
        let max = self.call.account.shared.limits.split_bytes_max;
        if bytes > max {
            return Err(self.call.refuse(Exceeded::Size { bytes, max }));
        }
        self.rest.advance(PREFIX_BYTES);
        self.split_length = bytes;
        self.split_left = bytes;
        Ok(())
    }

    async fn next_field(&mut self) -> Result<Message, Status> {
        self.fill(self.split_left.min(FIELD_START_BYTES), self.split_length).await?;
        let bytes = field_bytes(&self.rest).filter(|bytes| *bytes <= self.split_left);
        let bytes = bytes.ok_or_else(malformed)?;
        let mut memory = self.call.account.memory.count(0);
        self.reserve(&mut memory, self.need(bytes, 0)?).await?;
        let data = self.collect(&[0; PREFIX_BYTES], bytes, self.split_length).await?;
        let field = self.admit(data, memory).await?;
        self.split_left -= bytes;
        let extent = if self.split_left == 0 { Extent::LastField } else { Extent::Field };
        Ok(Message { extent, ..field })
    }

    fn is_stream(&self) -> bool {
        matches!(self.method.framing, Framing::Stream | Framing::Batches)
    }

    /// Returns the next bytes of a transfer of `pending` bytes. There is no time limit if that is
    /// 0.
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
            let is_short = self.call.account.memory.pool.is_short();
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
        let bytes = PREFIX_BYTES + length;
        let need = self.need(length, 0)?;
        if self.is_stream() || !is_large(need) {
            self.reserve(memory, need).await?;
        } else {
            self.fill(PREFIX_BYTES + START_BYTES, bytes).await?;
            self.reserve_or_discard(memory, need, length).await?;
        }
        self.collect(&[], bytes, bytes).await
    }

    /// Serves the large request of a unary call, whose start is in `rest`.
    async fn reserve_or_discard(
        &mut self,
        memory: &mut Reservation,
        need: usize,
        length: usize,
    ) -> Result<(), Status> {
        let request = Fingerprint::of(&self.rest[PREFIX_BYTES..], length);
        let account = &self.call.account;
        let place = match account.retries.take(&request) {
            Some(Place::Granted(kept)) => {
                *memory = kept;
                memory.resize(need);
                return Ok(());
            }
            Some(waiting) => waiting,
            None if memory.try_reserve(need) => return Ok(()),
            None => Place::Waiting(account.memory.join_queue(need)),
        };
        *self.call.discarded.lock().await = Some((request, place));
        Err(self.call.refuse(Exceeded::Memory))
    }

    async fn expand(&mut self, memory: &mut Reservation, gzip: &[u8]) -> Result<Bytes, Status> {
        // gzip ends with the length of its content.
        let length = gzip.last_chunk().map_or(0, |end| u32::from_le_bytes(*end));
        let need = self.need(length as usize, 0)?;
        // The copies of the content are made after the compressed bytes are dropped.
        self.check_memory(gzip.len() + length as usize)?;
        self.reserve(memory, need.max(gzip.len() + length as usize)).await?;
        let data = decompress(gzip, length);
        memory.resize(need);
        data.ok_or_else(|| Status::internal("the request is not valid gzip"))
    }

    /// Reserves the memory of the decoded message, and waits for the rate.
    async fn admit(&mut self, data: Bytes, mut memory: Reservation) -> Result<Message, Status> {
        let decoded = self.method.measure(&data[PREFIX_BYTES..]);
        let decoded = decoded.map_err(|rejected| rejected.status(|why| self.call.refuse(why)))?;
        self.reserve(&mut memory, self.need(data.len() - PREFIX_BYTES, decoded.bytes)?).await?;
        let requests = match self.method.framing {
            _ if self.method.has_batches => decoded.outer_elements.max(1),
            // The call itself was counted.
            _ => usize::from(self.delivered_bytes > 0),
        };
        if requests > 0 {
            let paced = self.call.account.pace(requests, Duration::MAX).await;
            paced.map_err(|exceeded| self.call.refuse(exceeded))?;
        }
        self.delivered_bytes += data.len();
        let own_bytes = data.len() + decoded.bytes + MESSAGE_BYTES;
        Ok(Message { data, memory, own_bytes, extent: Extent::Whole })
    }

    fn check_size(&self, bytes: usize) -> Result<(), Status> {
        let limits = self.call.account.shared.limits;
        let of_server =
            if self.method.is_for_data { limits.data_bytes_max } else { limits.message_bytes_max };
        let max = match self.method.framing {
            _ if self.method.is_raft => GRPC_REQUEST_BYTES_MAX,
            Framing::Batches => of_server,
            Framing::Unary | Framing::Stream => of_server.min(SINGLE_BYTES_MAX),
            Framing::Opaque if self.method.is_json => of_server.min(SINGLE_BYTES_MAX),
            Framing::Opaque => OPAQUE_BYTES_MAX,
        };
        if bytes > max { Err(self.call.refuse(Exceeded::Size { bytes, max })) } else { Ok(()) }
    }

    fn check_memory(&self, bytes: usize) -> Result<(), Status> {
        let max = self.call.account.shared.limits.decoded_bytes_max();
        if bytes > max { Err(self.call.refuse(Exceeded::DecodedSize { max })) } else { Ok(()) }
    }

    /// The memory for a message of these encoded and decoded bytes. A large one may be a write,
    /// which is copied into a log entry and into the engine. Usually its decoded form fits into the
    /// room for that, so that it reserves memory only once.
    fn need(&self, bytes: usize, decoded: usize) -> Result<usize, Status> {
        self.check_size(bytes)?;
        // tonic copies what it decodes.
        let copy = if self.method.framing == Framing::Batches { 0 } else { bytes };
        let own = bytes + copy + decoded + MESSAGE_BYTES;
        self.check_memory(own)?;
        let copies = bytes.min(WRITE_BYTES_MAX) * if bytes >= LARGE_BYTES { 2 } else { 1 };
        let max = self.call.account.shared.limits.decoded_bytes_max();
        Ok(own.max((bytes + copies).min(max)))
    }

    /// Makes `memory` cover `bytes`.
    async fn reserve(&mut self, memory: &mut Reservation, bytes: usize) -> Result<(), Status> {
        let is_usual = self.split_left == 0 && !memory.is_large();
        if bytes <= memory.bytes() || (is_usual && self.call.try_reserve(memory, bytes)) {
            return Ok(());
        }
        Box::pin(self.wait_for_memory(memory, bytes)).await
    }

    async fn wait_for_memory(
        &mut self,
        memory: &mut Reservation,
        bytes: usize,
    ) -> Result<(), Status> {
        let checks = if self.is_stream() { STREAM_CHECKS_MAX } else { UNARY_CHECKS_MAX };
        let account = &self.call.account;
        let postponed = self.postponed.as_ref().filter(|fields| fields.lock().memory.is_large());
        let is_reserved = if let Some(postponed) = postponed {
            // The field grows the message, whose overdraft covers it.
            let total = postponed.lock().bytes + bytes;
            self.check_memory(total)?;
            let grow = || postponed.lock().memory.try_grow_request(total);
            let has_grown = account.wait_to_grow(grow, checks).await;
            let Postponed { memory: of_postponed, bytes: postponed_bytes } = &mut *postponed.lock();
            memory.resize(bytes);
            of_postponed.resize(*postponed_bytes);
            has_grown
        } else if memory.is_large() {
            account.wait_to_grow(|| memory.try_grow_request(bytes), checks).await
        } else if memory.try_reserve(bytes) {
            true
        } else if self.is_stream() || is_large(bytes) {
            let granted =
                account.wait_for_grant(&mut account.memory.join_queue(bytes), checks).await;
            granted.map(|granted| *memory = granted).is_some()
        } else {
            false
        };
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
