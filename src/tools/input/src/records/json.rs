//! Parses JSON records: objects, one per line or in one array.
//!
//! JSON that becomes a key or a value is kept as it is written, with all digits of its numbers.

use std::io::{self, BufRead};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value};

use super::record::{Notes, excerpt};
use super::{Fields, Options};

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
    let Value::Object(object) = parsed else { return Err("not a JSON object".to_owned()) };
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
    let mut rest = object.trim_ascii().strip_prefix(b"{")?.strip_suffix(b"}")?;
    let mut found = None;
    while !rest.is_empty() {
        // Commas separate the fields of an object as they do the elements of an array.
        let field = next_element(&mut rest, usize::MAX).ok()?.text;
        let mut name = serde_json::Deserializer::from_slice(&field).into_iter::<String>();
        if name.next()?.ok()? == wanted {
            let content = field[name.byte_offset()..].trim_ascii().strip_prefix(b":")?;
            found = Some(Bytes::copy_from_slice(content.trim_ascii()));
        }
    }
    found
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

/// Where the reader of an array is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArrayState {
    Inside,
    Ended,
    /// The input has ended before the array.
    CutOff,
}

/// One element of an array.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Element {
    /// The bytes up to the next comma or the end of the array, at most `bytes_max`.
    pub(super) text: Vec<u8>,
    /// Lines before the first character of the element, counted from where the search began.
    pub(super) lines_before: u64,
    /// The number of line ends that were read.
    pub(super) lines: u64,
    /// What follows the element.
    pub(super) next: ArrayState,
}

/// Reads the next element of an array, which need not be valid JSON.
pub(super) fn next_element(input: &mut impl BufRead, bytes_max: usize) -> io::Result<Element> {
    let mut element =
        Element { text: Vec::new(), lines_before: 0, lines: 0, next: ArrayState::Inside };
    let mut depth = 0_u32;
    let mut in_string = false;
    let mut escaped = false;
    while let Some(byte) = next_byte(input)? {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => depth += 1,
            b',' if depth == 0 => return Ok(element),
            b']' if depth == 0 => {
                element.next = ArrayState::Ended;
                return Ok(element);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        element.lines += u64::from(byte == b'\n');
        if element.text.is_empty() && byte.is_ascii_whitespace() {
            element.lines_before = element.lines;
        } else if element.text.len() < bytes_max {
            element.text.push(byte);
        }
    }
    element.next = ArrayState::CutOff;
    Ok(element)
}

/// Skips white space. Returns the next byte, which is not consumed, and the line ends skipped.
pub(super) fn skip_whitespace(input: &mut impl BufRead) -> io::Result<(Option<u8>, u64)> {
    let mut lines = 0;
    loop {
        match input.fill_buf()?.first() {
            Some(byte) if byte.is_ascii_whitespace() => {
                lines += u64::from(*byte == b'\n');
                input.consume(1);
            }
            next => return Ok((next.copied(), lines)),
        }
    }
}

fn next_byte(input: &mut impl BufRead) -> io::Result<Option<u8>> {
    let byte = input.fill_buf()?.first().copied();
    input.consume(usize::from(byte.is_some()));
    Ok(byte)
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

    #[test]
    fn elements_end_at_commas_outside_of_strings_and_objects() {
        let mut input = &b"\n {\"a\":\"],\\\"\",\n\"b\":[1,2]} , 7\n]x"[..];
        let first = next_element(&mut input, 100).unwrap();
        assert_eq!(first.text, b"{\"a\":\"],\\\"\",\n\"b\":[1,2]} ");
        assert_eq!((first.lines_before, first.lines, first.next), (1, 2, ArrayState::Inside));
        let last = next_element(&mut input, 1).unwrap();
        assert_eq!((&last.text[..], last.next), (&b"7"[..], ArrayState::Ended));
        assert_eq!(input, b"x");
        assert_eq!(next_element(&mut input, 100).unwrap().next, ArrayState::CutOff);
    }
}
