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

use super::memory::Reservation;

/// The flag for compression, and the length.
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
    /// With the prefix.
    pub(super) data: Bytes,
    /// Covers the decoded message too.
    pub memory: Arc<Reservation>,
    pub extent: Extent,
}

impl Message {
    pub fn decode<M: prost::Message + Default>(&self) -> Result<M, Status> {
        M::decode(self.data.slice(PREFIX_BYTES..)).map_err(|e| Status::internal(e.to_string()))
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// The body of a `BatchCommands` call. It bypasses tonic's decoder, which would copy each message
/// into a buffer that never shrinks.
pub struct BatchMessages {
    pub messages: BoxStream<'static, Result<Message, Status>>,
    /// For responses that the handler has queued.
    pub queued: Reservation,
}

impl BatchMessages {
    pub fn take_from(extensions: &Extensions) -> Option<BatchMessages> {
        extensions.get::<Arc<Mutex<Option<BatchMessages>>>>()?.lock().take()
    }
}

/// The body of any other call.
pub(super) struct MessageBody(Peekable<BoxStream<'static, Result<Message, Status>>>);

impl MessageBody {
    pub(super) fn new(messages: BoxStream<'static, Result<Message, Status>>) -> MessageBody {
        MessageBody(messages.peekable())
    }
}

impl http_body::Body for MessageBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(mut first) = ready!(self.0.poll_next_unpin(context)?) else {
            return Poll::Ready(None);
        };
        let mut more = Vec::new();
        while let Poll::Ready(Some(Ok(next))) = Pin::new(&mut self.0).poll_peek(context)
            && first.data.len() + more.len() + next.data.len() <= MERGED_BYTES_MAX
        {
            more.extend_from_slice(&next.data);
            let _peeked = self.0.poll_next_unpin(context);
        }
        if !more.is_empty() {
            first.memory = Arc::new(first.memory.enlarged(2 * more.len()));
            first.data = [&first.data[..], &more[..]].concat().into();
        }
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(first)))))
    }
}
