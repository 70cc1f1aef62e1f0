//! How handlers get the messages that are within the limits.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{BoxStream, Peekable};
use http_body::Frame;
use parking_lot::Mutex;
use tonic::Status;
use tonic::codegen::http::Extensions;

use super::Call;
use super::response::with_memory;
use super::schema::Framing;
use crate::account::memory::Reservation;

/// A message begins with the flag for compression, and its length.
pub(super) const PREFIX_BYTES: usize = 5;
/// Messages that have arrived together are merged up to this size. A scheduler forwards each frame
/// as it is, and h2 closes a connection on which too many small frames wait.
const MERGED_BYTES_MAX: usize = 16 << 10;

/// How much of what the client has sent a [`Message`] is. A large message of `BatchCommands` is
/// passed on field by field; each field can be decoded as a message of the same type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    Whole,
    Field,
    LastField,
}

/// A message of a request, not compressed.
pub struct Message {
    /// The bytes begin with the prefix.
    pub(super) data: Bytes,
    /// The reservation also covers the decoded message and the copies of a write.
    pub memory: Reservation,
    /// The part of `memory` that the message needs while it is not executed.
    pub(super) own_bytes: usize,
    pub extent: Extent,
}

impl Message {
    pub fn decode<M: prost::Message + Default>(&self) -> Result<M, Status> {
        M::decode(self.data.slice(PREFIX_BYTES..)).map_err(|e| Status::internal(e.to_string()))
    }
}

/// The fields that wait for the end of their message.
pub(super) struct Postponed {
    pub(super) memory: Reservation,
    pub(super) bytes: usize,
}

/// The body of a `BatchCommands` call. It bypasses tonic's decoder, which would copy each message
/// into a buffer that never shrinks.
pub struct BatchMessages {
    pub messages: BoxStream<'static, Result<Message, Status>>,
    pub(super) postponed: Arc<Mutex<Postponed>>,
}

impl BatchMessages {
    pub fn take_from(extensions: &Extensions) -> Option<BatchMessages> {
        extensions.get::<Arc<Mutex<Option<BatchMessages>>>>()?.lock().take()
    }

    /// Keeps a field counted until the end of its message.
    pub fn postpone(&self, field: Message) {
        let Postponed { memory, bytes } = &mut *self.postponed.lock();
        *bytes += field.own_bytes;
        memory.resize(*bytes);
    }

    /// Takes the memory of the postponed fields, at the end of their message.
    pub fn take_postponed(&self) -> Reservation {
        let postponed = &mut *self.postponed.lock();
        let memory = postponed.memory.another();
        std::mem::replace(postponed, Postponed { memory, bytes: 0 }).memory
    }
}

/// The body of a call other than `BatchCommands`.
pub(super) struct MessageBody {
    pub(super) messages: Peekable<BoxStream<'static, Result<Message, Status>>>,
    pub(super) call: Arc<Call>,
    pub(super) framing: Framing,
}

impl http_body::Body for MessageBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let MessageBody { messages, call, framing } = self.get_mut();
        let Some(Message { mut data, mut memory, .. }) = ready!(messages.poll_next_unpin(context)?)
        else {
            return Poll::Ready(None);
        };
        if *framing != Framing::Stream {
            call.request.lock().merge(memory);
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let mut more = Vec::new();
        while let Poll::Ready(Some(Ok(next))) = Pin::new(&mut *messages).poll_peek(context)
            && data.len() + more.len() + next.data.len() <= MERGED_BYTES_MAX
        {
            more.extend_from_slice(&next.data);
            let _peeked = messages.poll_next_unpin(context);
        }
        if !more.is_empty() {
            memory.resize(memory.bytes() + more.len());
            data = [&data[..], &more[..]].concat().into();
        }
        let mut largest = call.request.lock();
        if largest.bytes() < data.len() {
            largest.resize(data.len());
        }
        Poll::Ready(Some(Ok(Frame::data(with_memory(data, memory)))))
    }
}
