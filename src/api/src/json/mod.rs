//! The messages in JSON, in a form that one can type.
//!
//! Keys and values are text. Other bytes are in base64, in a field whose name ends with `_b64`.
//! Numbers of 64 bits are sent as text, because JavaScript would round them.

mod requests;

use admission::{http_status, streamed_lines};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use proto::keyspb::{CommitResponse, Range, ReadResponse, Row, WatchResponse};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::json;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, header};
use tonic::{Code, Status};

pub(super) use self::requests::{body_of, commit_request, read_request, watch_request};
use crate::failure;
use crate::watch::Messages;

const JSON: &str = "application/json";

/// A message in its form for JSON.
struct Json<'a, T>(&'a T);

fn add_bytes<M: SerializeMap>(
    object: &mut M,
    name: &str,
    bytes: Option<&Bytes>,
) -> Result<(), M::Error> {
    let Some(bytes) = bytes else { return Ok(()) };
    match str::from_utf8(bytes) {
        Ok(text) => object.serialize_entry(name, text),
        Err(_) => object.serialize_entry(&format!("{name}_b64"), &BASE64_STANDARD.encode(bytes)),
    }
}

impl<T> Serialize for Json<'_, Vec<T>>
where
    for<'a> Json<'a, T>: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(Json))
    }
}

impl Serialize for Json<'_, Row> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        add_bytes(&mut object, "key", Some(&self.0.key))?;
        add_bytes(&mut object, "value", self.0.value.as_ref())?;
        object.serialize_entry("version", &format_args!("{}", self.0.version))?;
        object.end()
    }
}

impl Serialize for Json<'_, Range> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Range { key, prefix, start, end } = self.0;
        let mut object = serializer.serialize_map(None)?;
        for (name, bytes) in [("key", key), ("prefix", prefix), ("start", start), ("end", end)] {
            add_bytes(&mut object, name, bytes.as_ref())?;
        }
        object.end()
    }
}

impl Serialize for Json<'_, ReadResponse> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("rows", &Json::<Vec<Row>>(&self.0.rows))?;
        object.serialize_entry("rest", &Json::<Vec<Range>>(&self.0.rest))?;
        object.serialize_entry("at", &self.0.at)?;
        object.end()
    }
}

impl Serialize for Json<'_, WatchResponse> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("changes", &Json::<Vec<Row>>(&self.0.changes))?;
        object.serialize_entry("at", &self.0.at)?;
        object.end()
    }
}

impl Serialize for Json<'_, Status> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("code", code_name(self.0.code()))?;
        object.serialize_entry("message", self.0.message())?;
        add_bytes(&mut object, "key", failure::key_of(self.0).as_ref())?;
        object.end()
    }
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Aborted => "aborted",
        Code::FailedPrecondition => "failed_precondition",
        Code::OutOfRange => "out_of_range",
        Code::InvalidArgument => "invalid_argument",
        Code::PermissionDenied => "permission_denied",
        Code::Unavailable => "unavailable",
        Code::ResourceExhausted => "resource_exhausted",
        Code::Internal => "internal",
        _ => "unknown",
    }
}

fn line(message: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(message).expect("all keys of objects are text");
    line.push(b'\n');
    line.into()
}

fn single(message: &impl Serialize) -> Response<Body> {
    let mut response = Response::new(Body::new(http_body_util::Full::new(line(message))));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    response
}

pub(super) fn page(page: &ReadResponse) -> Response<Body> {
    single(&Json::<ReadResponse>(page))
}

pub(super) fn committed(commit: &CommitResponse) -> Response<Body> {
    single(&json!({ "version": commit.version.to_string(), "at": commit.at }))
}

/// One line for each message. The last one is the error that has ended the watch.
pub(super) fn changes(messages: Messages) -> Response<Body> {
    let lines = messages.map(|message| match message {
        Ok(message) => line(&Json::<WatchResponse>(&message)),
        Err(status) => line(&Json::<Status>(&status)),
    });
    streamed_lines("application/x-ndjson", lines)
}

pub(super) fn refusal(status: Status) -> Response<Body> {
    let mut response = single(&Json::<Status>(&status));
    *response.status_mut() = http_status(status.code());
    response
}
