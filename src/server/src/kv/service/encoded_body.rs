//! The body of a unary response whose message is encoded already.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::Frame;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

/// What is sent next.
pub(super) enum EncodedBody {
    Message(Bytes),
    Trailers,
    End,
}

impl http_body::Body for EncodedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(match std::mem::replace(&mut *self, EncodedBody::End) {
            EncodedBody::Message(data) => {
                *self = EncodedBody::Trailers;
                Some(Ok(Frame::data(data)))
            }
            EncodedBody::Trailers => {
                let mut trailers = HeaderMap::new();
                Some(Status::ok("").add_header(&mut trailers).map(|()| Frame::trailers(trailers)))
            }
            EncodedBody::End => None,
        })
    }
}
