//! Translates messages and errors between JSON and gRPC.

use admission::http_status;
use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, TryStreamExt, stream};
use http_body_util::BodyExt;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Serializer, json};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};

use crate::server::encoding::message_start;

/// An element of three bytes takes hundreds when it is decoded, so their number is limited.
const ELEMENTS_MAX: usize = 100_000;
/// The requests of streams name at most two keys. Each is parsed anew until it is complete.
const STREAMED_BYTES_MAX: usize = 32 << 10;

/// Returns a request as a message of gRPC. An empty text is an empty request.
pub(super) fn request_of(json: &[u8], input: MessageDescriptor) -> Result<Bytes, Status> {
    if json.iter().filter(|byte| matches!(byte, b',' | b'{')).count() > ELEMENTS_MAX {
        let reason = format!("a request in JSON has at most {ELEMENTS_MAX} elements");
        return Err(Status::invalid_argument(reason));
    }
    let json = if json.trim_ascii().is_empty() { b"{}" } else { json };
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut parser = Deserializer::from_slice(json);
    let message = DynamicMessage::deserialize_with_options(input, &mut parser, &options);
    let message = message.map_err(|error| invalid(&error))?;
    Ok(message_start(message.encoded_len(), &message))
}

fn invalid(error: &serde_json::Error) -> Status {
    Status::invalid_argument(format!("the request is invalid: {error}"))
}

/// Returns the requests of a stream, each as soon as it has arrived.
pub(super) fn requests_of(
    body: Body,
    input: MessageDescriptor,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + use<> {
    let texts = stream::try_unfold((body, BytesMut::new()), |(mut body, mut unread)| async {
        let text = next_value(&mut body, &mut unread).await?;
        Ok(text.map(|text| (text, (body, unread))))
    });
    texts.and_then(move |text| std::future::ready(request_of(&text, input.clone())))
}

async fn next_value(body: &mut Body, unread: &mut BytesMut) -> Result<Option<BytesMut>, Status> {
    loop {
        unread.advance(unread.len() - unread.trim_ascii_start().len());
        let mut values = Deserializer::from_slice(unread).into_iter::<IgnoredAny>();
        let incomplete = match values.next() {
            Some(Ok(_)) => return Ok(Some(unread.split_to(values.byte_offset()))),
            Some(Err(error)) if !error.is_eof() => return Err(invalid(&error)),
            Some(Err(error)) => Some(error),
            None => None,
        };
        if unread.len() > STREAMED_BYTES_MAX {
            let reason = format!("a request of a stream has at most {STREAMED_BYTES_MAX} bytes");
            return Err(Status::invalid_argument(reason));
        }
        match body.frame().await.transpose()? {
            Some(frame) => unread.extend_from_slice(&frame.into_data().unwrap_or_default()),
            None => return incomplete.map_or(Ok(None), |error| Err(invalid(&error))),
        }
    }
}

/// Decodes each response of a method to its JSON.
pub(super) struct JsonDecoder {
    pub(super) output: MessageDescriptor,
    pub(super) is_stream: bool,
}

impl Decoder for JsonDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, encoded: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let (start, end) = if self.is_stream { ("{\"result\":", "}\n") } else { ("", "") };
        let mut json = Vec::with_capacity(256 + encoded.remaining() / 2 * 3);
        let message = DynamicMessage::decode(self.output.clone(), encoded);
        let message = message.map_err(|error| Status::internal(error.to_string()))?;
        let options = SerializeOptions::new().use_proto_field_name(true);
        json.extend_from_slice(start.as_bytes());
        let written = message.serialize_with_options(&mut Serializer::new(&mut json), &options);
        written.map_err(|error| Status::internal(error.to_string()))?;
        json.extend_from_slice(end.as_bytes());
        Ok(Some(json.into()))
    }
}

/// etcd 3.6 has changed the fields of an error, and clients read those of either side.
pub(super) fn error_of(status: &Status, is_stream: bool) -> Bytes {
    let code = i32::from(status.code());
    let message = status.message();
    if !is_stream {
        return json!({ "code": code, "message": message, "error": message }).to_string().into();
    }
    let http = http_status(status.code());
    let error = json!({
        "code": code,
        "message": message,
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error })).into()
}
