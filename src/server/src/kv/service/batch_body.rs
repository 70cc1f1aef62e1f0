//! Encodes the responses of a `BatchCommands` stream, each message in a buffer of its own.
//!
//! tonic has one buffer for a stream, which keeps the size of its largest message: every client
//! that has once scanned would hold megabytes as long as it is connected.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use admission::with_memory;
use bytes::{BufMut, Bytes};
use http_body::Frame;
use prost::Message;
use proto::tikvpb::BatchCommandsResponse;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

use super::batch_requests::BatchRequests;
use super::batch_stream::BatchStream;

/// The flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// `None` after the trailers.
pub(super) struct BatchBody(pub(super) Option<BatchStream<BatchRequests>>);

impl http_body::Body for BatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(stream) = &mut self.0 else { return Poll::Ready(None) };
        let next = stream.poll_responses(cx);
        let status = match ready!(next).map(|message| encode(&message?)) {
            Some(Ok(mut data)) => {
                // A small frame is counted by the body around this one.
                let memory = stream.take_memory(data.len());
                if let Some(memory) = memory {
                    data = with_memory(data, memory);
                }
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

fn encode(message: &BatchCommandsResponse) -> Result<Bytes, Status> {
    let bytes = message.encoded_len();
    let too_large = |_| Status::resource_exhausted("the response exceeds gRPC's limit of 4 GiB");
    let length = u32::try_from(bytes).map_err(too_large)?;
    let mut data = Vec::with_capacity(PREFIX_BYTES + bytes);
    data.put_u8(0);
    data.put_u32(length);
    // `encode` would compute the length again.
    message.encode_raw(&mut data);
    Ok(data.into())
}
