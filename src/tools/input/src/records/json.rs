//! Parses JSON records: objects, one per line or in one array.
//!
//! JSON that becomes a key or a value is kept as it is written, with all digits of its numbers.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Map, Value};

use super::lines::{LINE_BYTES_MAX, Lines};
use super::record::{Notes, excerpt};
use super::{Base64, Fields, Options, RecordError, TTL, dumps};

const NOT_AN_OBJECT: &str = "not a JSON object";

pub(super) fn parse(
    text: &[u8],
    options: &Options,
    notes: &mut Notes,
) -> Result<Fields, RecordError> {
    let object = parse_object(text).map_err(|reason| notes.bad(reason))?;
    dumps::check(&object, options, notes)?;
    let key_field = key_field(&object, options, notes);
    let key = key_of(&object, text, key_field, options).map_err(|reason| notes.bad(reason))?;
    if options.whole_records {
        return Ok((key, Bytes::copy_from_slice(text.trim_ascii()), 0));
    }
    let value = value_of(&object, text, options).map_err(|reason| notes.bad(reason))?;
    let is_used = |name: &str| {
        name == TTL || [key_field, "value"].contains(&name.strip_suffix("_b64").unwrap_or(name))
    };
    for (name, _) in object.iter().filter(|(name, field)| !is_used(name) && !field.is_null()) {
        options.drop_fields(name, || format!("field {}", excerpt(name.as_bytes())), notes)?;
    }
    Ok((key, value, ttl(&object).map_err(|reason| notes.bad(reason))?))
}

pub(super) fn parse_object(text: &[u8]) -> Result<Map<String, Value>, String> {
    match serde_json::from_slice(text) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err(NOT_AN_OBJECT.to_owned()),
        Err(error) if error.is_eof() => {
            let advice = "write each object on one line, as `jq -c` does, or all in one array";
            Err(format!("the JSON object is incomplete ({advice})"))
        }
        // The line is reported by the caller.
        Err(error) => Err(error.to_string().replace(" at line 1 column ", " at column ")),
    }
}

/// `text` is the object as it is written.
fn key_of(
    object: &Map<String, Value>,
    text: &[u8],
    key_field: &str,
    options: &Options,
) -> Result<Bytes, String> {
    let key = match object.get(key_field) {
        Some(Value::Number(_)) if options.names_columns() => written_field(text, key_field),
        _ => json_bytes(object, key_field)?,
    };
    let key = key.ok_or_else(|| match object.contains_key("kvs") {
        true => format!("missing field {key_field:?} (`jq .kvs` gives the records of etcdctl)"),
        false => format!("missing field {key_field:?}"),
    })?;
    dumps::decode_key(key, options)
}

/// `text` is the object as it is written.
fn value_of(object: &Map<String, Value>, text: &[u8], options: &Options) -> Result<Bytes, String> {
    let is_nested = matches!(object.get("value"), Some(Value::Object(_) | Value::Array(_)));
    let value = match is_nested && !object.contains_key("value_b64") {
        true => written_field(text, "value"),
        false => json_bytes(object, "value")?,
    };
    match value {
        Some(value) => dumps::decode_value(value, options),
        // etcdctl omits an empty value.
        None if options.base64 == Some(Base64::All) && dumps::is_of_etcd(object) => {
            Ok(Bytes::new())
        }
        None if options.key_field.is_none() => Err("missing field \"value\"".to_owned()),
        None => Err("missing field \"value\" (--whole-records loads the whole object)".to_owned()),
    }
}

/// The records of `export` are loaded even if `--key-field` names a field that they lack.
fn key_field<'a>(object: &Map<String, Value>, options: &'a Options, notes: &mut Notes) -> &'a str {
    let Some(named) = &options.key_field else { return "key" };
    let has = |name: &str| object.contains_key(name) || object.contains_key(&format!("{name}_b64"));
    if options.whole_records || has(named) || !has("key") {
        return named;
    }
    notes.once("key field", || format!("there is no field {named:?}, so \"key\" has the key"));
    "key"
}

/// The text of a field of a valid object. Of several fields with one name, the last one counts.
fn written_field(object: &[u8], wanted: &str) -> Option<Bytes> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(object).ok()?;
    Some(Bytes::copy_from_slice(fields.get(wanted)?.get().as_bytes()))
}

/// Adds bytes to a JSON object: as text if they are UTF-8, else as base64 with `_b64` appended to
/// the name.
pub fn insert_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}_b64"), STANDARD.encode(bytes).into()),
    };
}

/// Reads a field written by [`insert_bytes`]; `None` if it is missing.
pub fn json_bytes(object: &Map<String, Value>, name: &str) -> Result<Option<Bytes>, String> {
    match (object.get(name), object.get(&format!("{name}_b64"))) {
        (None, None) => Ok(None),
        (Some(Value::String(text)), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
        (None, Some(Value::String(text))) => match STANDARD.decode(text) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("\"{name}_b64\": {error}")),
        },
        (Some(_), Some(_)) => Err(format!("both \"{name}\" and \"{name}_b64\" are given")),
        _ => Err(format!("\"{name}\" is not a string")),
    }
}

fn ttl(object: &Map<String, Value>) -> Result<u64, String> {
    match object.get("ttl_seconds") {
        None | Some(Value::Null) => Ok(0),
        Some(ttl) => ttl
            .as_u64()
            .filter(|seconds| *seconds > 0)
            .ok_or_else(|| format!("\"ttl_seconds\" is {ttl}, not a number of at least 1")),
    }
}

/// Reads the next element of an array whose first bracket is consumed. Returns its first line and
/// its text, or `None` at the end of the array.
///
/// No error can be skipped, because the start of the next element is unknown.
pub(super) fn next_element(
    lines: &mut Lines<impl BufRead>,
) -> Result<Option<(u64, String)>, RecordError> {
    let fatal = |line, reason: &str| RecordError::Io { line, error: io::Error::other(reason) };
    let first = lines.skip(|byte| byte.is_ascii_whitespace() || *byte == b',')?;
    let line = lines.count + 1;
    if first == Some(b']') {
        lines.input.consume(1);
        return match lines.skip(u8::is_ascii_whitespace)? {
            None => Ok(None),
            Some(_) => Err(fatal(lines.count + 1, "there is text after the end of the JSON array")),
        };
    }
    // The parser would consume the byte after a number. No number is a record.
    if first.is_some_and(|byte| byte.is_ascii_digit()) {
        lines.skip(|byte| byte.is_ascii_digit() || *byte == b'.')?;
        return Err(RecordError::Bad { line, reason: NOT_AN_OBJECT.to_owned() });
    }
    let mut input = lines.input.by_ref().take(LINE_BYTES_MAX as u64);
    let element = Box::<RawValue>::deserialize(&mut Deserializer::from_reader(&mut input));
    let element = element.map_err(|error| match error.is_eof() {
        true if input.limit() == 0 => fatal(line, &format!("longer than {LINE_BYTES_MAX} bytes")),
        true => fatal(line, "the input ends within the JSON array"),
        false => fatal(line, &format!("{error} of this element")),
    })?;
    lines.count += element.get().matches('\n').count() as u64;
    Ok(Some((line, element.get().to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_is_optional() {
        let ttl = |ttl: &str| {
            let text = format!("{{\"key\":\"k\",\"value\":\"v\"{ttl}}}");
            parse(text.as_bytes(), &Options::default(), &mut Notes::default())
                .map(|(_, _, ttl)| ttl)
                .map_err(|error| error.to_string())
        };
        assert_eq!(ttl(""), Ok(0));
        assert_eq!(ttl(",\"ttl_seconds\":null"), Ok(0));
        assert_eq!(ttl(",\"ttl_seconds\":90"), Ok(90));
        for invalid in ["0", "-1", "1.5", "\"90\""] {
            let error = ttl(&format!(",\"ttl_seconds\":{invalid}")).unwrap_err();
            assert!(error.contains(invalid), "{error}");
        }
    }
}
