//! Reads the stanzas of a Debian package index, which blank lines separate.

use std::io::BufRead;

use bytes::Bytes;
use proto::limits::VALUE_BYTES_MAX;

use super::lines::Lines;
use super::{Record, RecordError};

pub(super) fn next(
    lines: &mut Lines<impl BufRead>,
    key_field: &str,
) -> Result<Option<Record>, RecordError> {
    let mut stanza = Vec::new();
    let mut first_line = lines.count + 1;
    let mut is_too_large = false;
    loop {
        let before = stanza.len();
        let has_line = lines.read(&mut stanza)?;
        if stanza[before..].ends_with(b"\r\n") {
            stanza.remove(stanza.len() - 2);
        }
        if !stanza[before..].trim_ascii().is_empty() {
            is_too_large |= stanza.len() > VALUE_BYTES_MAX;
            stanza.truncate(VALUE_BYTES_MAX);
            continue;
        }
        stanza.truncate(before);
        if !stanza.is_empty() {
            break;
        }
        if !has_line {
            return Ok(None);
        }
        first_line = lines.count + 1;
    }
    let bad = |reason| RecordError::Bad { line: first_line, reason };
    if is_too_large {
        return Err(bad(format!("the stanza is larger than {VALUE_BYTES_MAX} bytes")));
    }
    let name = format!("{}:", key_field.to_ascii_lowercase());
    let key = field(&stanza, name.as_bytes());
    let key = key.ok_or_else(|| bad(format!("the stanza has no field '{name}'")))?;
    Ok(Some(Record { line: first_line, key, value: Bytes::from(stanza), ttl_seconds: 0 }))
}

/// `name` includes its colon.
fn field(stanza: &[u8], name: &[u8]) -> Option<Bytes> {
    let mut lines = stanza.split(|byte| *byte == b'\n');
    let line = lines.find(|line| {
        line.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
    })?;
    let content = line[name.len()..].trim_ascii();
    (!content.is_empty()).then(|| Bytes::copy_from_slice(content))
}
