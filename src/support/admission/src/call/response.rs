//! Counts a response until it is written to the socket.
//!
//! The reservation belongs to the bytes, because hyper drops a body when it has queued its frames.
//! A handler cannot reach the body that tonic makes of its response. So it puts the memory of its
//! result, or a body of its own, into the extensions.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap};

use super::Call;
use super::schema::{Framing, Method};
use crate::account::lasting::LastingMemory;
use crate::account::memory::{LARGE_BYTES, Reservation};
use crate::account::traffic::Traffic;

/// A frame takes this much in the queue of a connection, besides its data.
const FRAME_BYTES: usize = 512;

/// Keeps the memory of a result reserved, for its encoded response, until that is sent.
pub fn keep_until_sent<R>(response: &mut tonic::Response<R>, memory: Reservation) {
    response.extensions_mut().insert(Arc::new(memory));
}

/// Sends `body` in place of the message of the response.
pub fn replace_body<R>(response: &mut tonic::Response<R>, body: Body) {
    response.extensions_mut().insert(Arc::new(Mutex::new(body)));
}

/// Changes the body that a response is going to send, even if [`replace_body`] has set it.
pub fn map_sent_body(response: &mut http::Response<Body>, change: impl FnOnce(Body) -> Body) {
    let replace = |body: &mut Body| *body = change(std::mem::take(body));
    match response.extensions().get::<Arc<Mutex<Body>>>() {
        Some(replacement) => replace(&mut replacement.lock()),
        None => replace(response.body_mut()),
    }
}

/// Keeps `memory` as long as any part of `data`.
pub fn with_memory(data: Bytes, memory: Reservation) -> Bytes {
    Bytes::from_owner(Unsent { data, call: None, _memory: memory })
}

pub(crate) struct ResponseBody {
    body: Body,
    call: Arc<Call>,
    framing: Framing,
    may_pause: bool,
    /// Whether it is a watch of the API for transactional keys.
    is_watch: bool,
    /// The memory of the result until it is encoded. On a stream it counts tonic's buffer, which
    /// keeps the size of the largest message.
    memory: Option<Reservation>,
}

impl ResponseBody {
    pub(crate) fn wrap(
        mut response: http::Response<Body>,
        call: Arc<Call>,
        Method { mut framing, may_pause, is_for_keys, .. }: Method,
    ) -> http::Response<Body> {
        if let Some(body) = response.extensions_mut().remove::<Arc<Mutex<Body>>>() {
            *response.body_mut() = std::mem::take(&mut *body.lock());
            // Without tonic's buffer, a stream holds only its unsent frames.
            if framing == Framing::Stream {
                framing = Framing::Opaque;
            }
        }
        let memory =
            response.extensions_mut().remove::<Arc<Reservation>>().and_then(Arc::into_inner);
        let is_watch = may_pause && is_for_keys;
        response.map(|body| {
            Body::new(ResponseBody { body, call, framing, may_pause, is_watch, memory })
        })
    }

    fn count(&mut self, data: Bytes) -> Bytes {
        if self.is_watch {
            return Bytes::from_owner(UnsentChanges::new(data, &self.call));
        }
        let empty = || self.call.account.memory.count(0);
        let mut bytes = data.len();
        let mut memory = self.memory.take().unwrap_or_else(empty);
        match self.framing {
            Framing::Stream => {
                memory.resize(memory.bytes().max(bytes));
                self.memory = Some(std::mem::replace(&mut memory, empty()));
            }
            // A large message comes with the memory of its results.
            Framing::Batches if bytes >= LARGE_BYTES => bytes = 0,
            Framing::Batches | Framing::Unary | Framing::Opaque => {}
        }
        memory.resize(bytes + FRAME_BYTES);
        let call = (!self.may_pause).then(|| self.call.clone());
        call.iter().for_each(|call| call.traffic.add_unsent(data.len()));
        Bytes::from_owner(Unsent { data, call, _memory: memory })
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

/// A frame of a watch. It counts as lasting memory, so unread watches leave room for other calls.
struct UnsentChanges {
    data: Bytes,
    traffic: Arc<Traffic>,
    _memory: LastingMemory,
}

impl UnsentChanges {
    fn new(data: Bytes, call: &Call) -> UnsentChanges {
        call.traffic.add_paused(data.len());
        let _memory = call.account.lasting_memory().count(data.len() + FRAME_BYTES);
        UnsentChanges { data, traffic: Arc::clone(&call.traffic), _memory }
    }
}

impl AsRef<[u8]> for UnsentChanges {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for UnsentChanges {
    fn drop(&mut self) {
        self.traffic.remove_paused(self.data.len());
    }
}

struct Unsent {
    data: Bytes,
    /// The call in whose traffic the data count.
    call: Option<Arc<Call>>,
    _memory: Reservation,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if let Some(call) = &self.call {
            call.traffic.remove_unsent(self.data.len());
        }
    }
}
