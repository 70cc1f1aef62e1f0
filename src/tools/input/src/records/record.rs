//! What the readers of all formats return: records, errors and notes.

use bytes::Bytes;
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use std::collections::BTreeSet;

pub(super) const NOT_UTF8: &str = "not UTF-8 (convert the file, as with `iconv -f WINDOWS-1252 -t UTF-8`, or \
                        write other bytes as \\xNN)";

pub(super) const REPEATED_HEADER: &str =
    "the header is repeated, as in files that were joined (--skip-bad skips it)";

/// The name of the field or column that has a time to live.
pub const TTL: &str = "ttl_seconds";

/// The last cell of a row that expires, in a table that has no header.
pub fn ttl_cell(seconds: u64) -> String {
    format!("{TTL}={seconds}")
}

/// The seconds of a [`ttl_cell`]; `None` for any other cell.
pub(super) fn parse_ttl_cell(cell: &[u8]) -> Option<u64> {
    let seconds = str::from_utf8(cell).ok()?.strip_prefix(TTL)?.strip_prefix('=')?;
    seconds.parse().ok().filter(|seconds| *seconds > 0)
}

/// A key, its value, and its time to live in seconds (0: none).
pub(super) type Fields = (Bytes, Bytes, u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// First line of the record.
    pub line: u64,
    pub key: Bytes,
    pub value: Bytes,
    /// The time to live; 0 if the value does not expire.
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
    /// The rest of the input cannot be read, or not without a further option.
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

pub(super) fn looks_like_header(key: &[u8], value: &[u8]) -> bool {
    key.eq_ignore_ascii_case(b"key") && value.eq_ignore_ascii_case(b"value")
}

/// Limits the notes for an input in which each record has other fields.
const SUBJECTS_MAX: usize = 32;
/// Characters of the input that a message quotes.
const EXCERPT_CHARS: usize = 40;

/// What the readers have guessed or dropped. Each subject is reported once, with its first line.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The first line of the record that is being read.
    pub(super) line: u64,
    subjects: BTreeSet<String>,
    pub(super) pending: Vec<String>,
}

impl Notes {
    pub(super) fn once(&mut self, subject: &str, text: impl FnOnce() -> String) {
        if self.subjects.len() < SUBJECTS_MAX && !self.subjects.contains(subject) {
            self.subjects.insert(subject.to_owned());
            self.pending.push(format!("line {}: {}", self.line, text()));
        }
    }

    /// The error for the current record, which `--skip-bad` may skip.
    pub(super) fn bad(&self, reason: impl Into<String>) -> RecordError {
        RecordError::Bad { line: self.line, reason: reason.into() }
    }

    /// The error for a valid record that needs an option. It is never skipped.
    pub(super) fn stop(&self, reason: String) -> RecordError {
        RecordError::Io { line: self.line, error: std::io::Error::other(reason) }
    }

    /// Each reading names the option that chooses it.
    pub(super) fn two_readings(&self, subject: &str, one: &str, other: &str) -> RecordError {
        self.stop(format!("{subject} has two readings: {one}, or {other}. Add one of these"))
    }
}

/// The start of a text in quotes, safe for a terminal. Backslashes are shown as they are.
pub(super) fn excerpt(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let mut chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let start: String = chars.by_ref().take(EXCERPT_CHARS).collect();
    format!("\"{start}{}\"", if chars.next().is_some() { "…" } else { "" })
}
