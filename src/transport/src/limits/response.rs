//! Counts a response until it is written to the socket.
//!
//! The reservation belongs to the bytes, because hyper drops a body when it has queued its frames.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;

use super::call::Call;
use super::memory::Reservation;
use super::schema::Framing;

/// A place in the queue of a connection.
const FRAME_BYTES: usize = 512;
/// A larger response counts as this much, so that it does not stop the other calls of its caller.
/// A store has only one such response at a time.
const COUNTED_BYTES_MAX: usize = 24 << 20;

pub(crate) struct ResponseBody {
    body: Body,
    call: Arc<Call>,
    /// tonic's buffer for a stream, which keeps the size of the largest message.
    buffer: Option<Reservation>,
}

impl ResponseBody {
    pub(crate) fn wrap(body: Body, call: Arc<Call>, framing: Framing) -> Body {
        let buffer = (framing == Framing::Stream).then(|| call.account.memory.count(0));
        Body::new(ResponseBody { body, call, buffer })
    }

    fn count(&mut self, data: Bytes) -> Bytes {
        let bytes = data.len().min(COUNTED_BYTES_MAX);
        if let Some(buffer) = &mut self.buffer {
            buffer.resize(buffer.bytes().max(bytes));
        }
        self.call.traffic.add_unsent(data.len());
        let _memory = self.call.account.memory.count(bytes + FRAME_BYTES);
        Bytes::from_owner(Unsent { data, call: self.call.clone(), _memory })
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| match frame {
            Ok(frame) => Ok(frame.map_data(|data| self.count(data))),
            // A forwarded stream breaks off when one of its requests is refused.
            Err(broken) => {
                let mut trailers = HeaderMap::new();
                self.call.refusal().ok_or(broken)?.status().add_header(&mut trailers)?;
                Ok(Frame::trailers(trailers))
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct Unsent {
    data: Bytes,
    call: Arc<Call>,
    _memory: Reservation,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.call.traffic.remove_unsent(self.data.len());
    }
}
