//! Reads requests in JSON. Unknown fields are refused, because a commit with a misspelt
//! `conditions` would write unconditionally. So is `null`, because a deletion whose `end` is an
//! unset variable would go on to the last key.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use admission::Deadline;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use client::txn::request::KEYS_MAX;
use http_body_util::BodyExt;
use proto::keyspb::{self, mutation::Kind};
use proto::limits::WRITE_BYTES_MAX;
use serde::Deserialize;
use serde::de::{self, DeserializeOwned, Deserializer, SeqAccess, Visitor};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Method, Request, header};

use super::JSON;

/// The largest commit fits, in base64 and with the names of its fields.
const BODY_BYTES_MAX: usize = 2 * WRITE_BYTES_MAX;

type Parsed<T> = Result<T, Status>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a range, such as {\"key\": \"a\"}")]
struct Range {
    key: Text,
    key_b64: Text,
    prefix: Text,
    prefix_b64: Text,
    start: Text,
    start_b64: Text,
    end: Text,
    end_b64: Text,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object")]
struct Read {
    ranges: List<Object<Range>>,
    at: String,
    limit: u32,
    reverse: bool,
    keys_only: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a condition with a key and a version")]
struct Condition {
    #[serde(default)]
    key: Text,
    #[serde(default)]
    key_b64: Text,
    version: Number<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a put with a key and a value")]
struct Put {
    key: Text,
    key_b64: Text,
    value: Text,
    value_b64: Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an add with a key and an amount")]
struct Add {
    #[serde(default)]
    key: Text,
    #[serde(default)]
    key_b64: Text,
    amount: Number<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum JsonWrite {
    Put(Object<Put>),
    Delete(Object<Range>),
    Add(Object<Add>),
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object")]
struct Commit {
    at: String,
    reads: List<Object<Range>>,
    conditions: List<Object<Condition>>,
    mutations: List<JsonWrite>,
    id: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct Watch {
    range: Object<Range>,
    #[serde(default)]
    after: String,
}

pub(crate) async fn body_of(request: Request<Body>) -> Parsed<Vec<u8>> {
    // A form of a web page cannot have this content type.
    let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let media_type = content_type.and_then(|text| text.split(';').next()).unwrap_or_default();
    if request.method() != Method::POST || !media_type.trim().eq_ignore_ascii_case(JSON) {
        let reason = format!("send a POST with the content type {JSON}, as `curl --json` does");
        return Err(Status::invalid_argument(reason));
    }
    if request.headers().contains_key("grpc-timeout")
        && request.extensions().get::<Deadline>().is_none()
    {
        let reason = "grpc-timeout is a number and one of H, M, S, m, u and n, such as 5S";
        return Err(Status::invalid_argument(reason));
    }
    let mut body = request.into_body();
    let mut text = Vec::new();
    while let Some(frame) = body.frame().await.transpose()? {
        text.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        if text.len() > BODY_BYTES_MAX {
            let reason = format!("a request in JSON has at most {} MiB", BODY_BYTES_MAX >> 20);
            return Err(Status::invalid_argument(reason));
        }
    }
    Ok(text)
}

fn parse<T: DeserializeOwned>(text: &[u8]) -> Parsed<T> {
    // Editors on Windows begin a file with a byte order mark.
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    serde_json::from_slice(text).map(|Object(request)| request).map_err(|error| {
        let mut reason = format!("the request is not valid: {error}");
        reason.truncate(reason.floor_char_boundary(1 << 10));
        Status::invalid_argument(reason)
    })
}

pub(crate) fn read_request(text: &[u8]) -> Parsed<keyspb::ReadRequest> {
    let Read { ranges, at, limit, reverse, keys_only } = parse(text)?;
    Ok(keyspb::ReadRequest { ranges: ranges.convert(range)?, at, limit, reverse, keys_only })
}

pub(crate) fn commit_request(text: &[u8]) -> Parsed<keyspb::CommitRequest> {
    let Commit { at, reads, conditions, mutations, id } = parse(text)?;
    let condition = |Object(Condition { key, key_b64, version })| {
        Ok(keyspb::Condition { key: required("key", key, key_b64)?, version: version.0 })
    };
    Ok(keyspb::CommitRequest {
        at,
        reads: reads.convert(range)?,
        conditions: conditions.convert(condition)?,
        mutations: mutations.convert(mutation)?,
        id,
    })
}

pub(crate) fn watch_request(text: &[u8]) -> Parsed<keyspb::WatchRequest> {
    let Watch { range: watched, after } = parse(text)?;
    Ok(keyspb::WatchRequest { range: Some(range(watched)?), after })
}

fn range(Object(range): Object<Range>) -> Parsed<keyspb::Range> {
    Ok(keyspb::Range {
        key: optional("key", range.key, range.key_b64)?,
        prefix: optional("prefix", range.prefix, range.prefix_b64)?,
        start: optional("start", range.start, range.start_b64)?,
        end: optional("end", range.end, range.end_b64)?,
    })
}

fn mutation(mutation: JsonWrite) -> Parsed<keyspb::Mutation> {
    let kind = match mutation {
        JsonWrite::Put(Object(Put { key, key_b64, value, value_b64 })) => Kind::Put(keyspb::Put {
            key: required("key", key, key_b64)?,
            value: required("value", value, value_b64)?,
        }),
        JsonWrite::Delete(deleted) => Kind::Delete(range(deleted)?),
        JsonWrite::Add(Object(Add { key, key_b64, amount })) => {
            Kind::Add(keyspb::Add { key: required("key", key, key_b64)?, amount: amount.0 })
        }
    };
    Ok(keyspb::Mutation { kind: Some(kind) })
}

fn optional(name: &str, text: Text, base64: Text) -> Parsed<Option<Bytes>> {
    let invalid = |reason| Status::invalid_argument(format!("{name}_b64: {reason}"));
    match (text.unless_null(name, "")?, base64.unless_null(name, "_b64")?) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match BASE64_STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(invalid(format!("it is not base64: {error}"))),
        },
        (Some(_), Some(_)) => Err(invalid(format!("it cannot stand beside {name}"))),
    }
}

fn required(name: &str, text: Text, base64: Text) -> Parsed<Bytes> {
    let missing = || Status::invalid_argument(format!("the field {name} or {name}_b64 is missing"));
    optional(name, text, base64)?.ok_or_else(missing)
}

/// A field with text. With an `Option`, `null` would be the same as an absent field.
#[derive(Default)]
enum Text {
    #[default]
    Absent,
    Null,
    Given(String),
}

impl Text {
    fn unless_null(self, name: &str, suffix: &str) -> Parsed<Option<String>> {
        match self {
            Text::Absent => Ok(None),
            Text::Given(text) => Ok(Some(text)),
            Text::Null => Err(Status::invalid_argument(format!("{name}{suffix} must not be null"))),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        Ok(Option::<String>::deserialize(deserializer)?.map_or(Text::Null, Text::Given))
    }
}

/// A struct that must be an object. serde would also take an array, as the fields in their order.
struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object<T>, D::Error> {
        T::deserialize(ObjectDeserializer(deserializer)).map(Object)
    }
}

struct ObjectDeserializer<D>(D);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for ObjectDeserializer<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_map(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// A list that is refused while it is read, if it is too long. An element of three bytes takes
/// hundreds in memory.
struct List<T>(Vec<T>);

impl<T> List<T> {
    fn convert<U>(self, convert: impl Fn(T) -> Parsed<U>) -> Parsed<Vec<U>> {
        self.0.into_iter().map(convert).collect()
    }
}

impl<T> Default for List<T> {
    fn default() -> List<T> {
        List(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<List<T>, D::Error> {
        deserializer.deserialize_seq(List::default())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
    type Value = List<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<List<T>, A::Error> {
        while let Some(element) = elements.next_element()? {
            if self.0.len() == KEYS_MAX {
                return Err(de::Error::custom(format!("a list has at most {KEYS_MAX} elements")));
            }
            self.0.push(element);
        }
        Ok(self)
    }
}

/// An integer, which may be written as text.
struct Number<T>(T);

struct NumberVisitor<T>(PhantomData<T>);

impl<'de, T: FromStr> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Number<T>, D::Error> {
        deserializer.deserialize_any(NumberVisitor(PhantomData))
    }
}

impl<T: FromStr> Visitor<'_> for NumberVisitor<T> {
    type Value = Number<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer of 64 bits, as a number or as text")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Number<T>, E> {
        text.parse().map(Number).map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Number<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Number<T>, E> {
        self.visit_str(&number.to_string())
    }
}
