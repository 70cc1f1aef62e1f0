//! Finds the header of a table, and removes the title above it.
//!
//! A header is the row that names the columns of the key and the value. A title is a row above it
//! that has only its first cell, or begins with `#`. In a table without such names, the first row
//! is a record if it is like the second ([`begins_with_record`]). Any other table is refused before
//! a record is read, and the error names the options that decide.
//!
//! `--format tsv` stands for the output of `scan`, which may begin with any key and has no header.

use std::io::{self, BufRead};

use super::csv::{KEY, VALUE, delimiters, is_named};
use super::detect::read_start;
use super::lines::LineEnd;
use super::record::{excerpt, parse_ttl_cell};
use super::{InputFormat, Options, RecordError, rows};

/// The header is looked for in this many rows.
const ROWS_MAX: usize = 16;

/// What the first rows of a table have shown.
#[derive(Default)]
pub(super) struct Heading {
    /// The first row after the title names the columns of the key and the value.
    pub(super) has_names: bool,
    /// The number of lines that were removed from the start.
    pub(super) title_lines: u64,
    pub(super) note: Option<String>,
}

/// A line that is not blank, or the lines of a row of CSV whose cells have line breaks.
struct Row {
    line: u64,
    /// The position of its first byte in the input.
    offset: usize,
    text: Vec<u8>,
    delimiter: u8,
}

#[derive(PartialEq, Eq)]
enum Pattern {
    /// The text of the key before its first digit, slash or colon.
    KeyPrefix(Vec<u8>),
    /// Two cells, of which the second is a number.
    NumberAsValue,
}

/// Whether the first row has a pattern, which the second row shares if there is one.
fn begins_with_record(rows: &[&Row]) -> bool {
    let Some(pattern) = rows.first().and_then(|row| row.pattern()) else { return false };
    rows.get(1).is_none_or(|second| second.pattern() == Some(pattern))
}

impl Row {
    /// The cells without their quotes and outer spaces.
    fn cells(&self, delimiter: u8) -> Vec<Vec<u8>> {
        let mut reader = rows::reader(&self.text[..], delimiter, LineEnd::NewlineOrReturn);
        // Only the input can fail, and that is in memory.
        let cells = reader.byte_records().flatten().next().unwrap_or_default();
        cells.iter().map(|cell| cell.trim_ascii().to_vec()).collect()
    }

    /// Whether a cell other than the first has content.
    fn has_columns(&self, delimiter: u8) -> bool {
        self.cells(delimiter).iter().skip(1).any(|cell| !cell.is_empty())
    }

    fn is_title(&self, delimiter: u8) -> bool {
        self.text.starts_with(b"#") || !self.has_columns(delimiter)
    }

    /// Whether it could be loaded: it has a key, and a cell for the value.
    fn has_pair(&self) -> bool {
        let cells = self.cells(self.delimiter);
        cells.len() >= 2 && cells.iter().any(|cell| !cell.is_empty())
    }

    /// Whether it has the columns that the options name, or else `key` and `value`.
    fn has_names(&self, options: &Options) -> bool {
        let cells = self.cells(self.delimiter);
        let has = |name: &str| cells.iter().any(|cell| is_named(cell, name));
        match (&options.key_field, &options.value_field) {
            (None, None) => has(KEY) && (options.whole_records || has(VALUE)),
            (key, value) => key.iter().chain(value).all(|name| has(name)),
        }
    }

    /// What rows of data have in common, and names of columns lack.
    fn pattern(&self) -> Option<Pattern> {
        let cells = self.cells(self.delimiter);
        let key = cells.first()?;
        if let Some(at) = key.iter().position(|byte| byte.is_ascii_digit() || b"/:".contains(byte))
        {
            return Some(Pattern::KeyPrefix(key[..at].to_vec()));
        }
        let [_, value] = &cells[..] else { return None };
        let number: f64 = str::from_utf8(value).ok()?.parse().ok()?;
        // Columns are often named after years.
        (!(1900.0..2100.0).contains(&number)).then_some(Pattern::NumberAsValue)
    }

    fn refuse<T>(&self, reason: &str) -> Result<T, RecordError> {
        let error = io::Error::other(format!("{} {reason}", excerpt(&self.text)));
        Err(RecordError::Io { line: self.line, error })
    }
}

/// Removes the title from `start`, which has the first lines of the input and gets more as needed.
pub(super) fn remove_title(
    start: &mut Vec<u8>,
    input: &mut impl BufRead,
    format: InputFormat,
    options: &mut Options,
) -> Result<Heading, RecordError> {
    let rows = first_rows(start, input, format, options)?;
    let Some(header) = choose_header(&rows, format, options)? else {
        return Ok(without_header(&rows, start, format, options));
    };
    let has_names = header.has_names(options);
    // `scan` and `export` print such a line for the key `key` with the value `value`.
    let cells = header.cells(b'\t');
    let may_be_scanned = start[header.offset..].starts_with(b"key\tvalue\n")
        || cells.last().is_some_and(|cell| parse_ttl_cell(cell).is_some())
        || (options.is_scan_output() && cells.len() == 2);
    let is_undecided = options.header.is_none() && !options.names_columns();
    if format != InputFormat::Csv && may_be_scanned && is_undecided {
        return header.refuse(UNDECIDED);
    }
    start.drain(..header.offset);
    let note = (rows[0].line < header.line).then(|| {
        let Row { line, text, .. } = &rows[0];
        format!("line {line}: {} is skipped as a title, up to line {}", excerpt(text), header.line)
    });
    Ok(Heading { has_names, title_lines: header.line - 1, note })
}

const UNDECIDED: &str = "may be a header (--header skips it), a record (--no-header loads it) or a \
                         title (--key-field NAME finds the header): add one of these";

/// Removes only a line `sep=`, and tells if a row that is loaded may be a header.
fn without_header(
    rows: &[Row],
    start: &mut Vec<u8>,
    format: InputFormat,
    options: &Options,
) -> Heading {
    let mut heading = Heading::default();
    match (format, rows.first()) {
        (InputFormat::Csv, Some(first)) => {
            start.drain(..first.offset);
            heading.title_lines = first.line - 1;
        }
        (InputFormat::Csv, None) => start.clear(),
        (InputFormat::Tsv, Some(first))
            if options.header.is_none() && first.pattern().is_none() =>
        {
            heading.note = Some(format!(
                "line {}: {} is loaded as a record (--header skips it, --no-header confirms it)",
                first.line,
                excerpt(&first.text)
            ));
        }
        _ => {}
    }
    heading
}

/// The number of rows with columns after which the search for a header ends. It is small where
/// that suffices, because an input may arrive line by line from another command.
fn rows_needed(format: InputFormat, options: &Options) -> usize {
    match format {
        _ if options.header == Some(false) => 1,
        _ if options.header == Some(true) || options.names_columns() => ROWS_MAX,
        InputFormat::Csv => ROWS_MAX,
        InputFormat::Tsv if !options.is_scan_output() => 2,
        _ => 1,
    }
}

/// Where a row ends in the start of the input.
#[derive(Clone, Copy)]
struct RowEnd {
    /// The position after its text.
    text: usize,
    /// The position of the next row. It equals `text` if no line end was read.
    next: usize,
    /// The number of line breaks in its cells.
    line_breaks: u64,
}

/// The end of the line at `offset`, which is read into `start` if needed.
fn end_of_line(start: &mut Vec<u8>, input: &mut impl BufRead, offset: usize) -> io::Result<RowEnd> {
    if offset == start.len() {
        start.extend(read_start(input, false)?);
    }
    let text =
        memchr::memchr2(b'\n', b'\r', &start[offset..]).map_or(start.len(), |at| offset + at);
    let line_end = if start[text..].starts_with(b"\r\n") { 2 } else { 1 };
    Ok(RowEnd { text, next: start.len().min(text + line_end), line_breaks: 0 })
}

/// The end of the row of CSV at `offset`. If a quote is not closed within [`ROWS_MAX`] lines, it is
/// the end of the first line.
fn end_of_csv_row(
    start: &mut Vec<u8>,
    input: &mut impl BufRead,
    offset: usize,
    options: &Options,
) -> io::Result<RowEnd> {
    let first = end_of_line(start, input, offset)?;
    if !ends_in_quotes(&start[offset..first.text], options) {
        return Ok(first);
    }
    let mut end = first;
    for line_breaks in 1..ROWS_MAX as u64 {
        if end.next == end.text {
            break;
        }
        end = end_of_line(start, input, end.next)?;
        if memchr::memchr_iter(b'"', &start[offset..end.text]).count().is_multiple_of(2) {
            return Ok(RowEnd { line_breaks, ..end });
        }
    }
    Ok(first)
}

/// Whether the next line continues a cell. A quote within a cell, as in `27"`, opens nothing.
fn ends_in_quotes(text: &[u8], options: &Options) -> bool {
    let continued = [text, &b"\nx"[..]].concat();
    let mut reader =
        rows::reader(&continued[..], csv_delimiter(text, options), LineEnd::NewlineOrReturn);
    text.contains(&b'"') && reader.byte_records().count() == 1
}

fn csv_delimiter(text: &[u8], options: &Options) -> u8 {
    options.delimiter.or_else(|| delimiters(text).first().copied()).unwrap_or(b',')
}

/// The first rows, up to the one that has the names.
fn first_rows(
    start: &mut Vec<u8>,
    input: &mut impl BufRead,
    format: InputFormat,
    options: &mut Options,
) -> Result<Vec<Row>, RecordError> {
    let mut rows = Vec::new();
    let mut next_offset = 0;
    let mut next_line = 1;
    let mut needed = rows_needed(format, options);
    while rows.len() < ROWS_MAX {
        let line = next_line;
        let offset = next_offset;
        let end = match format {
            InputFormat::Csv => end_of_csv_row(start, input, offset, options),
            _ => end_of_line(start, input, offset),
        };
        let end = end.map_err(|error| RecordError::Io { line, error })?;
        if end.next == offset {
            break;
        }
        next_line += 1 + end.line_breaks;
        next_offset = end.next;
        let text = &start[offset..end.text];
        if text.trim_ascii().is_empty() {
            continue;
        }
        // Excel reads the delimiter from such a line.
        if format == InputFormat::Csv
            && rows.is_empty()
            && let [b's', b'e', b'p', b'=', delimiter] = text
        {
            options.delimiter.get_or_insert(*delimiter);
            continue;
        }
        let is_tsv = format == InputFormat::Tsv;
        let delimiter = if is_tsv { b'\t' } else { csv_delimiter(text, options) };
        let row = Row { line, offset, text: text.to_vec(), delimiter };
        // After an open quote, or a line that was read in part, the next line is not a row.
        let is_whole = end.next > end.text && !ends_in_quotes(text, options);
        needed -= usize::from(!row.is_title(delimiter));
        let is_last = !is_whole || needed == 0 || row.has_names(options);
        rows.push(row);
        if is_last {
            break;
        }
    }
    Ok(rows)
}

/// The row that is the header; `None` if the table begins with its records.
fn choose_header<'a>(
    rows: &'a [Row],
    format: InputFormat,
    options: &Options,
) -> Result<Option<&'a Row>, RecordError> {
    if options.header == Some(false) {
        return Ok(None);
    }
    if let Some((header, above)) = rows.split_last().filter(|(last, _)| last.has_names(options)) {
        let other = above.iter().find(|row| !row.is_title(header.delimiter));
        return match other {
            // Only a row that has the named column can be the header.
            Some(other) if options.key_field.is_none() && options.value_field.is_none() => header
                .refuse(&format!(
                    "looks like a header, but line {} above it looks like a record (--key-field \
                     {KEY} skips the lines above it, --no-header loads all lines)",
                    other.line
                )),
            _ => Ok(Some(header)),
        };
    }
    if format == InputFormat::Jsonl {
        return Ok(None);
    }
    // A header may begin with `#` as well.
    let table: Vec<&Row> = rows.iter().filter(|row| row.has_columns(row.delimiter)).collect();
    let has_header = options.header == Some(true)
        || options.whole_records
        || (format == InputFormat::Csv && options.names_columns());
    if has_header {
        return match &table[..] {
            [first, second, records @ ..]
                if options.key_field.is_none()
                    && second.pattern().is_none()
                    && (first.text.starts_with(b"#") || begins_with_record(records)) =>
            {
                second.refuse(&format!(
                    "may be the header, or line {} above it: name the column of the key with \
                     --key-field",
                    first.line
                ))
            }
            // The header may have left the column of the values without a name.
            [first, ..]
                if options.key_field.is_none()
                    && begins_with_record(&table)
                    && rows.iter().any(|row| row.line < first.line && row.has_pair()) =>
            {
                first.refuse(
                    "may be the header, or a record below it: name the column of the key with \
                     --key-field",
                )
            }
            _ => Ok(table.first().copied()),
        };
    }
    let pairs: Vec<&Row> = rows.iter().filter(|row| row.has_pair()).collect();
    // The rows above the first one with columns may be a title, even if they are alike.
    let possible_header = table.first().filter(|row| row.pattern().is_none());
    if options.is_scan_output() || (possible_header.is_none() && begins_with_record(&pairs)) {
        return Ok(None);
    }
    possible_header.or(pairs.first()).map_or(Ok(None), |row| row.refuse(UNDECIDED))
}
