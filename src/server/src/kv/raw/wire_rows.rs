//! The response to a raw scan, encoded while the rows are read.
//!
//! A unary call sends the buffer as it is, so a row is copied once between the engine and the
//! socket. The bytes are those that prost writes for a `RawScanResponse`.

use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use admission::replace_body;
use bytes::Bytes;
use http_body::Frame;
use prost::Message;
use prost::encoding::{WireType, encode_varint, encoded_len_varint};
use proto::errorpb;
use proto::kvrpcpb::{KvPair, RawScanResponse};
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;
use tonic::{Response, Status};

use crate::counters::Timed;
use crate::kv::sink::{Encoded, KvResponse};
use crate::limits::InvalidRequest;

/// gRPC's flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
/// Maximum memory that is allocated in advance for rows that may not exist.
const EXPECTED_BYTES_MAX: usize = 32 << 10;

const KVS_TAG: u8 = length_delimited_tag(2);
const KEY_TAG: u8 = length_delimited_tag(2);
const VALUE_TAG: u8 = length_delimited_tag(3);

/// A protobuf tag has the wire type in its three lowest bits, and the field number above them.
const fn length_delimited_tag(field_number: u8) -> u8 {
    (field_number << 3) | WireType::LengthDelimited as u8
}

pub(crate) struct WireRows {
    /// Room for the prefix, then the field `kvs`.
    buffer: Vec<u8>,
    /// Where the key and the value of each row are in `buffer`.
    rows: Vec<[Range<usize>; 2]>,
    limit: usize,
    /// The fields other than `kvs`.
    pub(super) rest: RawScanResponse,
}

impl WireRows {
    /// Creates the response to a scan of up to `limit` rows.
    pub(super) fn new(limit: u32) -> WireRows {
        let buffer = vec![0; PREFIX_BYTES];
        let rest = RawScanResponse::default();
        WireRows { buffer, rows: Vec::new(), limit: limit as usize, rest }
    }

    pub(super) fn count(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        let field_bytes = |field: &[u8]| if field.is_empty() { 0 } else { delimited(field.len()) };
        let pair_bytes = field_bytes(key) + field_bytes(value);
        if self.rows.is_empty() {
            let expected = self.limit.min(EXPECTED_BYTES_MAX / delimited(pair_bytes));
            self.buffer.reserve(expected * delimited(pair_bytes));
            self.rows.reserve(expected);
        }
        self.buffer.push(KVS_TAG);
        encode_varint(pair_bytes as u64, &mut self.buffer);
        let row = [self.push_field(KEY_TAG, key), self.push_field(VALUE_TAG, value)];
        self.rows.push(row);
    }

    fn push_field(&mut self, tag: u8, field: &[u8]) -> Range<usize> {
        if !field.is_empty() {
            self.buffer.push(tag);
            encode_varint(field.len() as u64, &mut self.buffer);
            self.buffer.extend_from_slice(field);
        }
        self.buffer.len() - field.len()..self.buffer.len()
    }

    /// The gRPC message, with its prefix.
    fn into_frame(mut self) -> Result<Bytes, Status> {
        self.rest.encode_raw(&mut self.buffer);
        let length = u32::try_from(self.buffer.len() - PREFIX_BYTES)
            .map_err(|_| Status::resource_exhausted("the rows exceed gRPC's limit of 4 GiB"))?;
        self.buffer[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(freeze(self.buffer))
    }
}

/// Size of a field with its tag and length.
fn delimited(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

/// Unsent responses are counted by their length, so they must not hold much more.
fn freeze(mut buffer: Vec<u8>) -> Bytes {
    buffer.shrink_to(2 * buffer.len());
    buffer.into()
}

impl Encoded for WireRows {
    type Message = RawScanResponse;

    fn encoded_len(&self) -> usize {
        self.buffer.len() - PREFIX_BYTES + Message::encoded_len(&self.rest)
    }

    /// The pairs share the buffer.
    fn into_message(self) -> RawScanResponse {
        let buffer = freeze(self.buffer);
        let pair = |[key, value]: [Range<usize>; 2]| KvPair {
            key: buffer.slice(key),
            value: buffer.slice(value),
            ..KvPair::default()
        };
        RawScanResponse { kvs: self.rows.into_iter().map(pair).collect(), ..self.rest }
    }

    /// The rows bypass tonic's encoder.
    fn into_unary(response: Response<WireRows>) -> Result<Response<RawScanResponse>, Status> {
        let (metadata, rows, extensions) = response.into_parts();
        let mut response = Response::from_parts(metadata, RawScanResponse::default(), extensions);
        replace_body(&mut response, Body::new(EncodedBody::Message(rows.into_frame()?)));
        Ok(response)
    }
}

impl Timed for WireRows {
    const METHOD: usize = RawScanResponse::METHOD;
    const NAME: &str = <RawScanResponse as Timed>::NAME;
}

impl KvResponse for WireRows {
    fn from_region_error(error: errorpb::Error) -> WireRows {
        WireRows { rest: RawScanResponse::from_region_error(error), ..WireRows::new(0) }
    }

    fn from_invalid_request(invalid: InvalidRequest) -> WireRows {
        WireRows { rest: RawScanResponse::from_invalid_request(invalid), ..WireRows::new(0) }
    }
}

/// The body of a unary response whose message is encoded already. Each variant names the part that
/// is sent next.
enum EncodedBody {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expected: &RawScanResponse) {
        let rows = || {
            let mut rows = WireRows::new(u32::MAX);
            expected.kvs.iter().for_each(|pair| rows.push(&pair.key, &pair.value));
            rows.rest = RawScanResponse { kvs: Vec::new(), ..expected.clone() };
            rows
        };
        let encoded = expected.encode_to_vec();
        assert_eq!(rows().encoded_len(), encoded.len());
        let frame = [&[0][..], &(encoded.len() as u32).to_be_bytes(), &encoded].concat();
        assert!(rows().into_frame().unwrap() == frame);
        assert!(rows().into_message() == *expected);
    }

    #[test]
    fn rows_have_the_bytes_of_prost() {
        // The lengths of fields and of pairs cross each size of a varint.
        for value_bytes in (0..130).chain(16_375..16_386).chain([(1 << 21) - 1, 1 << 21]) {
            let pair = |key_bytes| KvPair {
                key: vec![b'k'; key_bytes].into(),
                value: vec![b'v'; value_bytes].into(),
                ..KvPair::default()
            };
            let kvs = [0, 1, 127, 128].map(pair).into();
            let mut response = RawScanResponse { kvs, ..RawScanResponse::default() };
            check(&response);
            response.expires_at_ms = vec![0, 1, 300, u64::MAX];
            check(&response);
        }
    }

    #[test]
    fn responses_without_rows_have_the_bytes_of_prost() {
        check(&RawScanResponse::default());
        check(&RawScanResponse::from_invalid_request(InvalidRequest::reply_too_large("RawScan")));
    }
}
