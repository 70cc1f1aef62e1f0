//! Recognises the raw scans whose client takes a region error for an empty range.
//!
//! TiKV's client for Python 0.0.4, and the one for Rust 0.3, do that, and keep their outdated
//! region. So the relay never passes such an error on. It executes the scan like a plain call
//! ([`crate::plain::scan_known_region`]), whose every failure is a gRPC status.
//!
//! The scan reads the range that the client's region had, from the regions that have it now. The
//! leading scheduler remembers about 30,000 ranges that were split or merged while it has led. A
//! scan that names another one ends with `FAILED_PRECONDITION`, and one that returns more than
//! 64 MiB with `OUT_OF_RANGE`.

use admission::map_sent_body;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use proto::TIKV_RUST_AGENT;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Response, header, request};

use crate::envelope::PREFIX_BYTES;

/// The key of field 1 with a length. A response that has a region error begins with it.
const REGION_ERROR_KEY: u8 = 0x0a;

/// Whether a call is such a scan. The client for Rust handles region errors from 0.4 on. It has the
/// same user agent, but accepts compressed responses.
pub(crate) fn is_python_scan(call: &request::Parts) -> bool {
    let is_python = |agent: &[u8]| agent.starts_with(TIKV_RUST_AGENT.as_bytes());
    call.uri.path() == "/tikvpb.Tikv/RawScan"
        && call.headers.get(header::USER_AGENT).is_some_and(|agent| is_python(agent.as_bytes()))
        && !call.headers.contains_key("grpc-accept-encoding")
}

/// Returns the response, unless it is a region error. It reads only the start of the body.
pub(crate) async fn unless_region_error(
    mut response: Response<Body>,
) -> Result<Option<Response<Body>>, Status> {
    if response.headers().contains_key("grpc-status") {
        return Ok(Some(response));
    }
    let mut body = Body::empty();
    map_sent_body(&mut response, |sent| std::mem::replace(&mut body, sent));
    let mut read = Vec::new();
    while first_key(&read).is_none()
        && let Some(frame) = body.frame().await
    {
        read.push(frame?);
    }
    if first_key(&read) == Some(REGION_ERROR_KEY) {
        return Ok(None);
    }
    let frames = stream::iter(read).map(Ok).chain(BodyStream::new(body));
    map_sent_body(&mut response, |_| Body::new(StreamBody::new(frames)));
    Ok(Some(response))
}

/// The first byte of the message in these frames.
fn first_key(frames: &[Frame<Bytes>]) -> Option<u8> {
    frames
        .iter()
        .filter_map(Frame::data_ref)
        .flat_map(|data| data.iter())
        .nth(PREFIX_BYTES)
        .copied()
}
