//! Parses the input of `load` into records.
//!
//! | format | key | value |
//! |---|---|---|
//! | debian-stanzas | content of a field (`Package`) | the whole stanza, without the blank line |
//! | jsonl | `key` or `key_b64` | `value` or `value_b64` (the output of `export`) |
//! | tsv | up to the first TAB | the rest of the line (the output of `scan -o plain`) |
//!
//! Lines may end in CRLF; a carriage return that belongs to a value is written `\r`. Instead of
//! JSON lines, one JSON array is accepted.

use std::io::{BufRead, Read};
use std::path::Path;

use bytes::Bytes;
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::json::{self, ArrayState};
use proto::escape;

/// No valid line or element is longer: JSON takes up to six bytes for one. The limit bounds the
/// memory used for invalid input.
const LINE_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum InputFormat {
    /// Paragraphs of `Field: content`, as in a Debian package index
    DebianStanzas,
    /// One JSON object per line, or one JSON array of objects
    Jsonl,
    /// One `key TAB value` per line
    Tsv,
}

impl InputFormat {
    /// The format that a file has by its extension.
    pub fn of(path: &str) -> InputFormat {
        let extension = Path::new(path).extension().unwrap_or_default();
        match extension.to_string_lossy().to_ascii_lowercase().as_str() {
            "tsv" | "tab" => InputFormat::Tsv,
            _ => InputFormat::Jsonl,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// First line of the record.
    pub line: u64,
    pub key: Bytes,
    pub value: Bytes,
    /// 0: the value does not expire.
    pub ttl_seconds: u64,
}

impl Record {
    /// Checks the limits that the stores enforce.
    pub fn check(&self) -> Result<(), RecordError> {
        let reason = if self.key.is_empty() {
            "the key is empty".to_owned()
        } else if self.key.len() > KEY_BYTES_MAX {
            format!("the key has {} bytes, the limit is {KEY_BYTES_MAX}", self.key.len())
        } else if self.value.len() > VALUE_BYTES_MAX {
            format!("the value has {} bytes, the limit is {VALUE_BYTES_MAX}", self.value.len())
        } else {
            return Ok(());
        };
        Err(RecordError::Bad { line: self.line, reason })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The input cannot be read.
    #[error("line {line}: {error}")]
    Io { line: u64, error: std::io::Error },
    /// One record is invalid. Reading can continue with the next one.
    #[error("line {line}: {reason}")]
    Bad {
        /// First line of the record.
        line: u64,
        reason: String,
    },
}

/// An iterator over the records of an input.
pub struct Records<R> {
    input: R,
    format: InputFormat,
    key_field: Vec<u8>,
    /// Lines read.
    line: u64,
    /// Set if the input is a JSON array.
    array: Option<ArrayState>,
}

impl<R: BufRead> Records<R> {
    pub fn new(input: R, format: InputFormat, key_field: &str) -> Records<R> {
        let key_field = format!("{key_field}:").to_ascii_lowercase().into_bytes();
        Records { input, format, key_field, line: 0, array: None }
    }

    fn io(&self) -> impl FnOnce(std::io::Error) -> RecordError + use<R> {
        let line = self.line + 1;
        move |error| RecordError::Io { line, error }
    }

    /// Appends the next line; CRLF at its end becomes LF. What exceeds the limit is left out.
    /// Returns false at the end of the input.
    fn read_line(&mut self, into: &mut Vec<u8>) -> Result<bool, RecordError> {
        let io = self.io();
        let mut limited = Read::take(&mut self.input, LINE_BYTES_MAX as u64);
        let read = match limited.read_until(b'\n', into) {
            Ok(read) if read == LINE_BYTES_MAX && !into.ends_with(b"\n") => {
                self.input.skip_until(b'\n').map(|_| read)
            }
            read => read,
        };
        if read.map_err(io)? == 0 {
            return Ok(false);
        }
        self.line += 1;
        if into.ends_with(b"\r\n") {
            into.truncate(into.len() - 2);
            into.push(b'\n');
        }
        Ok(true)
    }

    fn next_line_record(&mut self) -> Result<Option<Record>, RecordError> {
        let mut line = Vec::new();
        while self.read_line(&mut line)? {
            let content = match line.strip_suffix(b"\n") {
                Some(content) => content,
                // The last line of a CRLF file that was cut off within the line end.
                None => line.strip_suffix(b"\r").unwrap_or(&line),
            };
            // Files that were joined have a byte-order mark at the start of each.
            let content = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content);
            let parsed = match self.format {
                InputFormat::Tsv if is_blank_row(content) => None,
                InputFormat::Tsv => Some(parse_tsv(content)),
                _ if content.trim_ascii().is_empty() => None,
                _ => Some(json::parse(content)),
            };
            if let Some(parsed) = parsed {
                return record(self.line, line.len(), parsed).map(Some);
            }
            line.clear();
        }
        Ok(None)
    }

    /// Finds out whether the input is a JSON array, and if so, consumes its first bracket.
    fn start_json(&mut self) -> Result<(), RecordError> {
        let (first, lines) = json::skip_whitespace(&mut self.input).map_err(self.io())?;
        self.line += lines;
        if first == Some(b'[') {
            self.input.consume(1);
            self.array = Some(ArrayState::Inside);
        }
        Ok(())
    }

    fn next_element(&mut self) -> Result<Option<Record>, RecordError> {
        while self.array == Some(ArrayState::Inside) {
            let element = json::next_element(&mut self.input, LINE_BYTES_MAX).map_err(self.io())?;
            let line = self.line + 1 + element.lines_before;
            self.line += element.lines;
            self.array = Some(element.next);
            if element.next == ArrayState::CutOff {
                // Not to be skipped: after a stray quote this is all the rest of the input.
                let error = std::io::Error::other("the input ends within the JSON array");
                return Err(RecordError::Io { line, error });
            }
            // Blank: an empty array, or a comma after the last element.
            if !element.text.is_empty() {
                return record(line, element.text.len(), json::parse(&element.text)).map(Some);
            }
        }
        let (rest, lines) = json::skip_whitespace(&mut self.input).map_err(self.io())?;
        self.line += lines;
        if rest.is_none() {
            return Ok(None);
        }
        let error = std::io::Error::other("there is text after the end of the JSON array");
        Err(self.io()(error))
    }

    fn next_stanza(&mut self) -> Result<Option<Record>, RecordError> {
        let mut stanza = Vec::new();
        let mut first_line = self.line + 1;
        let mut is_too_large = false;
        loop {
            let before = stanza.len();
            let has_line = self.read_line(&mut stanza)?;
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
            first_line = self.line + 1;
        }
        let bad = |reason| RecordError::Bad { line: first_line, reason };
        if is_too_large {
            return Err(bad(format!("the stanza is larger than {VALUE_BYTES_MAX} bytes")));
        }
        let key = self.field(&stanza).ok_or_else(|| {
            let field = String::from_utf8_lossy(&self.key_field).into_owned();
            bad(format!("the stanza has no field '{field}'"))
        })?;
        Ok(Some(Record { line: first_line, key, value: Bytes::from(stanza), ttl_seconds: 0 }))
    }

    fn field(&self, stanza: &[u8]) -> Option<Bytes> {
        let length = self.key_field.len();
        let named = |line: &&[u8]| {
            line.len() >= length && line[..length].eq_ignore_ascii_case(&self.key_field)
        };
        let line = stanza.split(|byte| *byte == b'\n').find(named)?;
        let content = line[length..].trim_ascii();
        (!content.is_empty()).then(|| Bytes::copy_from_slice(content))
    }
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.line == 0
            && self.array.is_none()
            && self.format == InputFormat::Jsonl
            && let Err(error) = self.start_json()
        {
            return Some(Err(error));
        }
        let next = match self.format {
            InputFormat::DebianStanzas => self.next_stanza(),
            InputFormat::Jsonl if self.array.is_some() => self.next_element(),
            InputFormat::Jsonl | InputFormat::Tsv => self.next_line_record(),
        };
        next.transpose()
    }
}

/// The record of a parsed line or element with this length.
fn record(
    line: u64,
    length: usize,
    parsed: Result<(Bytes, Bytes, u64), String>,
) -> Result<Record, RecordError> {
    let parsed = match length >= LINE_BYTES_MAX {
        true => Err(format!("longer than {LINE_BYTES_MAX} bytes")),
        false => parsed,
    };
    let (key, value, ttl_seconds) = parsed.map_err(|reason| RecordError::Bad { line, reason })?;
    Ok(Record { line, key, value, ttl_seconds })
}

/// Whether a line has no content: nothing, only spaces, or the TABs of an empty table row.
fn is_blank_row(line: &[u8]) -> bool {
    line.trim_ascii().is_empty() && (line.starts_with(b"\t") || !line.contains(&b'\t'))
}

fn parse_tsv(line: &[u8]) -> Result<(Bytes, Bytes, u64), String> {
    let line = std::str::from_utf8(line)
        .map_err(|_| "not UTF-8 (write other bytes as \\xNN)".to_owned())?;
    let (key, value) = line.split_once('\t').ok_or("missing TAB between key and value")?;
    if value.split_once('\r').is_some_and(|(_, next)| next.contains('\t')) {
        return Err("the lines end in a carriage return: end them in a newline".to_owned());
    }
    let bytes = |typed| escape::parse(typed).map_err(|error| error.to_string());
    Ok((bytes(key)?, bytes(value)?, 0))
}

#[cfg(test)]
mod tests;
