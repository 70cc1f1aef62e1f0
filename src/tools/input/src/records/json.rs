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
use super::{Fields, Options, RecordError};

const NOT_AN_OBJECT: &str = "not a JSON object";
const FIELDS: [&str; 5] = ["key", "key_b64", "value", "value_b64", "ttl_seconds"];

pub(super) fn parse(text: &[u8], options: &Options, notes: &mut Notes) -> Result<Fields, String> {
    let parsed: Value = serde_json::from_slice(text).map_err(|error| match error.is_eof() {
        true => {
            "the JSON object is incomplete (write each object on one line, as `jq -c` does, or \
                 all in one array)"
                .to_owned()
        }
        // The line is reported by the caller.
        false => error.to_string().replace(" at line 1 column ", " at column "),
    })?;
    let Value::Object(object) = parsed else { return Err(NOT_AN_OBJECT.to_owned()) };
    let key_field = key_field(&object, options, notes);
    let key = match object.get(key_field) {
        Some(Value::Number(_)) if options.names_columns() => written_field(text, key_field),
        _ => json_bytes(&object, key_field)?,
    };
    let key = key.ok_or_else(|| format!("missing field {key_field:?}"))?;
    if options.whole_records {
        return Ok((key, Bytes::copy_from_slice(text.trim_ascii()), 0));
    }
    let is_nested = matches!(object.get("value"), Some(Value::Object(_) | Value::Array(_)));
    let value = match is_nested && !object.contains_key("value_b64") {
        true => written_field(text, "value"),
        false => json_bytes(&object, "value")?,
    };
    let value = value.ok_or(match options.key_field {
        None => "missing field \"value\"",
        Some(_) => "missing field \"value\" (--whole-records loads the whole object)",
    })?;
    let is_used = |name: &str| {
        name == "ttl_seconds" || [key_field, "value"].contains(&name.trim_end_matches("_b64"))
    };
    for name in object.keys().filter(|name| !is_used(name)) {
        let name = excerpt(name.as_bytes());
        notes.once(&name, || {
            format!("dropped: field {name} (the known fields are {})", FIELDS.join(", "))
        });
    }
    Ok((key, value, ttl(&object)?))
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
