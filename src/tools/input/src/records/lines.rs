//! Splits an input into lines of limited length, and counts them.

use std::io::{self, BufRead};

use proto::limits::VALUE_BYTES_MAX;

use super::RecordError;

/// No valid line or element is longer: JSON takes up to six bytes for one. The limit bounds the
/// memory used for invalid input.
pub(super) const LINE_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineEnd {
    /// LF or CRLF.
    Newline,
    /// LF, CRLF or CR.
    NewlineOrReturn,
    Nul,
}

pub(super) struct Lines<R> {
    pub(super) input: R,
    pub(super) end: LineEnd,
    /// The number of lines that were read.
    pub(super) count: u64,
}

impl<R: BufRead> Lines<R> {
    /// Wraps an error that occurs in the next line.
    pub(super) fn io(&self) -> impl FnOnce(io::Error) -> RecordError + use<R> {
        let line = self.count + 1;
        move |error| RecordError::Io { line, error }
    }

    /// Like [`Lines::append`], with the line in the error.
    pub(super) fn read(&mut self, into: &mut Vec<u8>) -> Result<bool, RecordError> {
        self.append(into).map_err(self.io())
    }

    /// Appends the next line with its end. What exceeds the limit is left out. Returns false at the
    /// end of the input.
    pub(super) fn append(&mut self, into: &mut Vec<u8>) -> io::Result<bool> {
        let before = into.len();
        let limit = before + LINE_BYTES_MAX;
        loop {
            let buffer = self.input.fill_buf()?;
            let end = match self.end {
                LineEnd::Newline => memchr::memchr(b'\n', buffer),
                LineEnd::NewlineOrReturn => memchr::memchr2(b'\n', b'\r', buffer),
                LineEnd::Nul => memchr::memchr(0, buffer),
            };
            let length = end.map_or(buffer.len(), |at| at + 1);
            let ends_in_return = end.is_some_and(|at| buffer[at] == b'\r');
            into.extend_from_slice(&buffer[..length.min(limit - into.len())]);
            self.input.consume(length);
            if ends_in_return && self.input.fill_buf()?.starts_with(b"\n") {
                self.input.consume(1);
                into.push(b'\n');
            }
            if end.is_some() || length == 0 {
                self.count += u64::from(into.len() > before);
                return Ok(into.len() > before);
            }
        }
    }

    /// The next line that is not blank, without its byte-order mark and its end.
    pub(super) fn next_content(
        &mut self,
        is_blank: fn(&[u8]) -> bool,
    ) -> Result<Option<Vec<u8>>, RecordError> {
        let mut line = Vec::new();
        while self.read(&mut line)? {
            if line.len() >= LINE_BYTES_MAX {
                let reason = format!("longer than {LINE_BYTES_MAX} bytes");
                return Err(RecordError::Bad { line: self.count, reason });
            }
            let content = without_mark(self.content(&line));
            if !is_blank(content) {
                return Ok(Some(content.to_vec()));
            }
            line.clear();
        }
        Ok(None)
    }

    /// Consumes the bytes that match. Returns the next byte, which is not consumed.
    pub(super) fn skip(&mut self, matches: fn(&u8) -> bool) -> Result<Option<u8>, RecordError> {
        loop {
            let unreadable = self.io();
            match self.input.fill_buf().map_err(unreadable)?.first() {
                Some(byte) if matches(byte) => {
                    self.count += u64::from(*byte == b'\n');
                    self.input.consume(1);
                }
                next => return Ok(next.copied()),
            }
        }
    }

    /// A line without its end.
    pub(super) fn content<'a>(&self, line: &'a [u8]) -> &'a [u8] {
        if self.end == LineEnd::Nul {
            return line.strip_suffix(b"\0").unwrap_or(line);
        }
        // The last line of a CRLF file may be cut off within the line end.
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        line.strip_suffix(b"\r").unwrap_or(line)
    }
}

/// Files that were joined have a byte-order mark at the start of each.
pub(super) fn without_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)
}

/// Whether a line has no content: nothing, only spaces, or the TABs of an empty table row.
pub(super) fn is_blank_row(line: &[u8]) -> bool {
    line.trim_ascii().is_empty() && (line.starts_with(b"\t") || !line.contains(&b'\t'))
}
