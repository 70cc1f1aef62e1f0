//! Encodes the responses of long-lived streams frame by frame, as their client takes them.
//!
//! tonic would copy each response whole, and keep a buffer of that size until the stream ends.
//! Here a large event stays in the log's memory, however many streams send it.
//!
//! Such an event counts against the memory of its caller. If that is used up, a stream whose client
//! has stopped reading is ended, with a status after which etcd's clients resume their watches.

use std::iter::once;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{Reservation, replace_body};
use axum::http::HeaderMap;
use bytes::{BufMut, Bytes};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::body::Body;
use tonic::{Response, Status};

use crate::api::{Event, WatchResponse};

/// This is HTTP/2's default. A stream that is not read holds two frames.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// A message of gRPC begins with the flag for compression, and its length.
const PREFIX_BYTES: usize = 5;
/// A client that has taken no frame for this long has stopped reading.
const UNREAD_TIME: Duration = Duration::from_secs(5);

// The numbers of fields in `etcd.proto`.
const EVENTS_FIELD: u32 = 11;
const KV_FIELD: u32 = 2;
const PREV_KV_FIELD: u32 = 3;
const VALUE_FIELD: u32 = 5;

/// The frames of one message.
pub(super) struct Frames {
    /// The rest of the piece that is being sent.
    piece: Bytes,
    /// The later pieces are encoded when they are needed.
    later: Box<dyn Iterator<Item = Bytes> + Send>,
    bytes_left: usize,
    memory: Option<Arc<Reservation>>,
}

impl Frames {
    /// Encodes a message at once.
    pub(super) fn of_message(message: &impl Message) -> Frames {
        let piece = message_start(message.encoded_len(), message);
        Frames { bytes_left: piece.len(), piece, later: Box::new(std::iter::empty()), memory: None }
    }

    /// Keeps `memory` until the last frame is made.
    pub(super) fn of_events(
        mut response: WatchResponse,
        memory: Option<Arc<Reservation>>,
    ) -> Frames {
        let length = response.encoded_len();
        if length <= FRAME_BYTES_MAX {
            return Frames::of_message(&response);
        }
        let events = std::mem::take(&mut response.events);
        Frames {
            piece: message_start(length, &response),
            later: Box::new(events.into_iter().flat_map(event_pieces)),
            bytes_left: PREFIX_BYTES + length,
            memory,
        }
    }
}

impl Iterator for Frames {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let bytes = self.bytes_left.min(FRAME_BYTES_MAX);
        if bytes == 0 {
            return None;
        }
        self.bytes_left -= bytes;
        if self.piece.len() >= bytes {
            return Some(self.piece.split_to(bytes));
        }
        let mut frame = Vec::with_capacity(bytes);
        while frame.len() < bytes {
            if self.piece.is_empty() {
                self.piece = self.later.next().expect("the pieces have the length of the message");
            }
            frame.put(self.piece.split_to(self.piece.len().min(bytes - frame.len())));
        }
        Some(frame.into())
    }
}

/// The prefix of a message of `length` bytes, and its first fields.
pub(super) fn message_start(length: usize, fields: &impl Message) -> Bytes {
    let mut data = Vec::with_capacity(PREFIX_BYTES + fields.encoded_len());
    data.put_u8(0);
    data.put_u32(u32::try_from(length).expect("the changes of a revision are limited"));
    fields.encode(&mut data).expect("a vector grows");
    data.into()
}

/// The number and the length of a field, and the first fields of its content.
fn field_start(number: u32, length: usize, fields: &impl Message) -> Bytes {
    let mut data = Vec::with_capacity(PREFIX_BYTES + fields.encoded_len());
    encode_key(number, WireType::LengthDelimited, &mut data);
    encode_varint(length as u64, &mut data);
    fields.encode(&mut data).expect("a vector grows");
    data.into()
}

/// Encodes an event as a field of its response. The values of a large one are not copied.
fn event_pieces(mut event: Event) -> impl Iterator<Item = Bytes> {
    let length = event.encoded_len();
    let mut pieces = Vec::new();
    if length > FRAME_BYTES_MAX {
        for (number, kv) in [(KV_FIELD, event.kv.take()), (PREV_KV_FIELD, event.prev_kv.take())] {
            let Some(mut kv) = kv else { continue };
            let kv_length = kv.encoded_len();
            let value = std::mem::take(&mut kv.value);
            pieces.push(field_start(number, kv_length, &kv));
            if !value.is_empty() {
                pieces.extend([field_start(VALUE_FIELD, value.len(), &()), value]);
            }
        }
    }
    once(field_start(EVENTS_FIELD, length, &event)).chain(pieces)
}

/// Makes a response that sends `messages`. tonic gets an empty stream of their type.
pub(super) fn respond<T: Send + 'static>(
    messages: impl Stream<Item = Result<Frames, Status>> + Send + 'static,
) -> Response<BoxStream<'static, T>> {
    let mut response = Response::new(stream::empty().boxed());
    let messages = Some(messages.boxed());
    let unsent = Unsent { messages, current: None, frames_taken: 0, is_watched: false };
    replace_body(&mut response, Body::new(StreamBody(Arc::new(Mutex::new(unsent)))));
    response
}

/// What a stream has yet to send.
struct Unsent {
    /// It is `None` once the status is sent.
    messages: Option<BoxStream<'static, Result<Frames, Status>>>,
    current: Option<Frames>,
    frames_taken: u64,
    /// Whether [`end_if_unread`] runs for this stream.
    is_watched: bool,
}

impl Unsent {
    fn memory(&self) -> Option<&Reservation> {
        self.current.as_ref()?.memory.as_deref()
    }

    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let status = loop {
            if let Some(data) = self.current.as_mut().and_then(Frames::next) {
                self.frames_taken += 1;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            self.current = None;
            let Some(messages) = &mut self.messages else { return Poll::Ready(None) };
            match ready!(messages.poll_next_unpin(context)) {
                Some(Ok(frames)) => self.current = Some(frames),
                Some(Err(status)) => break status,
                None => break Status::ok(""),
            }
        };
        self.messages = None;
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// Drops all that a stream holds, if it is not read while its caller has no memory left. Returns
/// when the stream holds no large message.
async fn end_if_unread(stream: Weak<Mutex<Unsent>>, mut frames_taken: u64) {
    loop {
        tokio::time::sleep(UNREAD_TIME).await;
        let Some(stream) = stream.upgrade() else { return };
        let mut unsent = stream.lock();
        let Some(memory) = unsent.memory() else {
            unsent.is_watched = false;
            return;
        };
        if unsent.frames_taken == frames_taken && memory.is_used_up() {
            let status = Status::unavailable("the watch was not read, and its memory is needed");
            unsent.messages = Some(stream::iter([Err(status)]).boxed());
            unsent.current = None;
            return;
        }
        frames_taken = unsent.frames_taken;
    }
}

/// Nobody polls the body of a stream that is not read, so another task must be able to empty it.
struct StreamBody(Arc<Mutex<Unsent>>);

impl http_body::Body for StreamBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut unsent = self.0.lock();
        let frame = unsent.poll_frame(context);
        if unsent.memory().is_some() && !unsent.is_watched {
            unsent.is_watched = true;
            tokio::spawn(end_if_unread(Arc::downgrade(&self.0), unsent.frames_taken));
        }
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Header, KeyValue};

    #[test]
    fn the_frames_of_a_response_decode_to_it() {
        let kv = |bytes| {
            let value = (0..bytes).map(|index| index as u8).collect();
            KeyValue { key: "key".into(), value, mod_revision: 9, lease: -1, ..Default::default() }
        };
        let sizes = [0, 1, FRAME_BYTES_MAX - 50, FRAME_BYTES_MAX, 5 * FRAME_BYTES_MAX + 1];
        let mut response =
            WatchResponse { header: Header::at(9), fragment: true, ..Default::default() };
        for bytes in sizes {
            for prev_kv in once(None).chain(sizes.map(kv).map(Some)) {
                response.events.push(Event { is_delete: bytes == 0, kv: Some(kv(bytes)), prev_kv });
                let frames: Vec<Bytes> = Frames::of_events(response.clone(), None).collect();
                assert!(frames.iter().all(|frame| frame.len() <= FRAME_BYTES_MAX));
                let sent = frames.concat();
                let (prefix, message) = sent.split_at(PREFIX_BYTES);
                assert_eq!(prefix, &(message.len() as u64).to_be_bytes()[3..]);
                assert_eq!(WatchResponse::decode(message).unwrap(), response);
            }
        }
    }
}
