//! Parses JSON records: objects as `export` prints them, one per line or in one array.

use std::io::{self, BufRead};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value};

use super::Fields;
use super::record::{Notes, excerpt};

const FIELDS: [&str; 5] = ["key", "key_b64", "value", "value_b64", "ttl_seconds"];

pub(super) fn parse(text: &[u8], notes: &mut Notes) -> Result<Fields, String> {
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
    let key = json_bytes(&object, "key")?.ok_or("missing field \"key\"")?;
    let value = json_bytes(&object, "value")?.ok_or("missing field \"value\"")?;
    for name in object.keys().filter(|name| !FIELDS.contains(&name.as_str())) {
        let name = excerpt(name.as_bytes());
        notes.once(&name, || {
            format!("dropped: field {name} (the known fields are {})", FIELDS.join(", "))
        });
    }
    Ok((key, value, ttl(&object)?))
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
    let (mut depth, mut in_string, mut escaped) = (0_u32, false, false);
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
            parse(text.as_bytes(), &mut Notes::default()).map(|(_, _, ttl)| ttl)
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
