//! Splits CSV into rows of cells, by RFC 4180 with any delimiter and line end.
//!
//! The crate `csv` accepts every input. A row that is too long, text after a closing quote and a
//! quote that is never closed are refused here, because they change cells or join rows.

use std::io::{self, BufRead, Read};

use csv::{ByteRecord, Reader, ReaderBuilder, Terminator};

use super::RecordError;
use super::dialect::Dialect;
use super::lines::{LINE_BYTES_MAX, LineEnd, Lines, is_blank_row, without_mark};

const CELLS_MAX: usize = 1 << 16;
const TOO_LONG: &str = "the row is too long, or a quote is not closed";
const STRAY_TEXT: &str = "text follows a closing quote (a quote within quotes is written \"\")";

pub(super) type Cells = Vec<Vec<u8>>;

pub(super) struct Row {
    /// The first line of the row.
    pub(super) line: u64,
    /// The row as it is written, without its line end.
    pub(super) text: Vec<u8>,
    pub(super) cells: Cells,
}

pub(super) fn reader<R: Read>(input: R, delimiter: u8, end: LineEnd) -> Reader<R> {
    builder(delimiter, end).from_reader(input)
}

fn builder(delimiter: u8, end: LineEnd) -> ReaderBuilder {
    let terminator = if end == LineEnd::Nul { Terminator::Any(0) } else { Terminator::CRLF };
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(delimiter).terminator(terminator);
    builder
}

pub(super) struct Rows<R> {
    reader: Reader<RowText<R>>,
    has_quotes: bool,
}

impl<R: BufRead> Rows<R> {
    pub(super) fn new(lines: Lines<R>, dialect: Dialect) -> Rows<R> {
        let has_quotes = dialect.has_quotes();
        let mut builder = builder(dialect.delimiter, lines.end);
        let input = RowText { lines, first_line: 1, text: Vec::new(), passed: 0 };
        Rows { reader: builder.quoting(has_quotes).from_reader(input), has_quotes }
    }

    pub(super) fn next(&mut self) -> Result<Option<Row>, RecordError> {
        let mut cells = ByteRecord::new();
        let has_row = self.reader.read_byte_record(&mut cells);
        let input = self.reader.get_mut();
        let line = input.first_line;
        // These errors cannot be skipped, because the start of the next row is unknown.
        let fatal = |reason: String| RecordError::Io { line, error: io::Error::other(reason) };
        if !has_row.map_err(|error| fatal(error.to_string()))? {
            return Ok(None);
        }
        let text = input.lines.content(&input.text).to_vec();
        input.text.clear();
        input.passed = 0;
        if cells.len() > CELLS_MAX {
            return Err(fatal(TOO_LONG.to_owned()));
        }
        if !self.has_quotes || is_well_quoted(&text, &cells) {
            Ok(Some(Row { line, text, cells: cells.iter().map(<[u8]>::to_vec).collect() }))
        } else if input.lines.count > line {
            Err(fatal(format!("a quote is not closed, or {STRAY_TEXT}")))
        } else {
            Err(RecordError::Bad { line, reason: STRAY_TEXT.to_owned() })
        }
    }
}

/// Passes one line at a time to the parser, and so knows the text of the row that is being parsed.
struct RowText<R> {
    lines: Lines<R>,
    first_line: u64,
    text: Vec<u8>,
    /// The parser has this many bytes of `text`.
    passed: usize,
}

impl<R: BufRead> RowText<R> {
    /// Reads the next line that is not blank. At the end of the input, `text` stays empty.
    fn begin_row(&mut self) -> io::Result<()> {
        let mut line = Vec::new();
        self.first_line = self.lines.count + 1;
        while self.lines.append(&mut line)? {
            if !is_blank_row(without_mark(self.lines.content(&line))) {
                self.text.extend_from_slice(without_mark(&line));
                break;
            }
            self.first_line += 1;
            line.clear();
        }
        Ok(())
    }
}

impl<R: BufRead> Read for RowText<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.is_empty() {
            self.begin_row()?;
        } else if self.passed == self.text.len() {
            if self.lines.content(&self.text).len() == self.text.len() {
                // The last line of the input has no end.
                self.text.push(if self.lines.end == LineEnd::Nul { 0 } else { b'\n' });
            } else if !self.lines.append(&mut self.text)? {
                return Err(io::Error::other("a quote is not closed"));
            }
        }
        if self.text.len() >= LINE_BYTES_MAX {
            return Err(io::Error::other(TOO_LONG));
        }
        let count = (&self.text[self.passed..]).read(buffer)?;
        self.passed += count;
        Ok(count)
    }
}

/// Whether each cell that starts with a quote is exactly the quoted form of its content.
fn is_well_quoted(mut text: &[u8], cells: &ByteRecord) -> bool {
    cells.iter().all(|cell| {
        let mut length = cell.len();
        if let Some(inside) = text.strip_prefix(b"\"") {
            let mut expected =
                cell.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
            expected.push(b'"');
            if !inside.starts_with(&expected) {
                return false;
            }
            length = 1 + expected.len();
        }
        text = text.get(length + 1..).unwrap_or_default();
        true
    })
}
