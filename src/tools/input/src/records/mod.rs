//! Parses the input of `load` into records.
//!
//! | format | key | value |
//! |---|---|---|
//! | csv | column `key`, else the first | column `value`, else the second |
//! | debian-stanzas | content of a field (`Package`) | the whole stanza, without the blank line |
//! | jsonl | `key` or `key_b64` | `value` or `value_b64` (the output of `export`) |
//! | tsv | up to the first TAB | the next cell (the output of `scan -o plain`) |
//!
//! A time to live is the field or column `ttl_seconds`, or without a header a last cell such as
//! `ttl_seconds=60`.
//!
//! With `--whole-records` the value is a JSON object with all fields or cells of its record.
//!
//! Lines may end in CRLF; a carriage return that belongs to a value is written `\r`. Instead of
//! JSON lines, one JSON array is accepted.
//!
//! Text that has two readings ends the input with an error, which names the option for each (see
//! `dialect`, `dumps` and `header`). So does a column or field that would be lost. Whatever is
//! concluded from the input, or dropped on request, is reported in a note.

mod csv;
mod detect;
mod dialect;
mod dumps;
mod header;
pub mod json;
mod lines;
mod options;
mod record;
mod rows;
mod stanzas;
mod tsv;
mod whole_row;

use std::io::{BufRead, Chain, Cursor, Read};

use self::csv::CsvReader;
use detect::Basis;
use dialect::Dialect;
pub use dialect::is_windows_path;
use header::Heading;
use lines::{Lines, is_blank_row};
pub use options::{Base64, Escapes, ExtraFields, InputFormat, Options, Quotes};
use record::{Fields, NOT_UTF8, Notes, REPEATED_HEADER, looks_like_header};
pub use record::{Record, RecordError, TTL, ttl_cell};

/// Why no record of an input can be read.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The options do not fit the format.
    #[error("{0}")]
    Options(String),
    #[error(transparent)]
    Input(#[from] RecordError),
}

/// An iterator over the records of an input.
pub struct Records<R> {
    /// Its input is the start that was read to choose the format, then the rest.
    reader: Reader<Chain<Cursor<Vec<u8>>, R>>,
    format: InputFormat,
    basis: Basis,
    options: Options,
    notes: Notes,
}

enum Reader<R> {
    Csv(Box<CsvReader<R>>),
    JsonArray(Lines<R>),
    JsonLines(Lines<R>),
    Stanzas(Lines<R>),
    /// With the header, which is no record if it appears again.
    Tsv(Lines<R>, Dialect, Option<Vec<u8>>),
    Ended,
}

impl<R: BufRead> Reader<R> {
    /// `delimiters` are those that CSV may have.
    fn new(
        mut lines: Lines<R>,
        format: InputFormat,
        dialect: Dialect,
        delimiters: Vec<u8>,
        options: &Options,
    ) -> Result<Reader<R>, RecordError> {
        Ok(match format {
            InputFormat::Csv => {
                Reader::Csv(Box::new(CsvReader::new(lines, dialect, delimiters, options.clone())))
            }
            InputFormat::DebianStanzas => Reader::Stanzas(lines),
            InputFormat::Jsonl if lines.skip(u8::is_ascii_whitespace)? == Some(b'[') => {
                lines.input.consume(1);
                Reader::JsonArray(lines)
            }
            InputFormat::Jsonl => Reader::JsonLines(lines),
            InputFormat::Tsv if options.header == Some(true) => {
                let header = lines.next_content(is_blank_row)?;
                Reader::Tsv(lines, dialect, header)
            }
            InputFormat::Tsv => Reader::Tsv(lines, dialect, None),
        })
    }
}

impl<R: BufRead> Records<R> {
    /// Reads the first lines, and chooses the format. `path` is the name of the input.
    pub fn open(mut input: R, path: &str, mut options: Options) -> Result<Records<R>, OpenError> {
        let unreadable = |error| RecordError::Io { line: 1, error };
        let mut start = detect::read_start(&mut input, options.null).map_err(unreadable)?;
        let (mut format, mut basis) = detect::format(&start, path, &options);
        let first_line = start.clone();
        // The first line of JSON lines may be invalid, and have a TAB or the words of a header.
        if basis == Basis::Content && format != InputFormat::Jsonl {
            let second = detect::read_start(&mut input, options.null).map_err(unreadable)?;
            if json::parse_object(&second).is_ok() {
                format = InputFormat::Jsonl;
                basis = Basis::Default;
            }
            start.extend(second);
        }
        // Only the reader of CSV knows quotes.
        if format == InputFormat::Tsv && options.quotes == Some(Quotes::On) {
            format = InputFormat::Csv;
            basis = Basis::Option;
            options.delimiter.get_or_insert(b'\t');
        }
        let may_be_table = matches!(format, InputFormat::Csv | InputFormat::Tsv)
            || (basis == Basis::Default && !detect::is_json(&first_line));
        let heading = match may_be_table && !start.contains(&0) {
            true => header::remove_title(&mut start, &mut input, format, &mut options)?,
            false => Heading::default(),
        };
        let mut notes = Notes::default();
        notes.pending.extend(heading.note);
        if format == InputFormat::Jsonl && heading.has_names {
            format = InputFormat::Csv;
            basis = Basis::Content;
        }
        if format == InputFormat::Tsv
            && has_named_columns(&start, heading.has_names, &options, &mut notes)
        {
            format = InputFormat::Csv;
            basis = Basis::Option;
            options.delimiter.get_or_insert(b'\t');
        }
        let end = detect::line_end(&first_line, format, &options);
        let end = end.map_err(|reason| unreadable(std::io::Error::other(reason)))?;
        // An empty input has no first line that shows its format.
        if !start.trim_ascii().is_empty() {
            options.check(format).map_err(OpenError::Options)?;
        }
        let delimiters = csv::first_delimiters(&start);
        let delimiter = match format {
            InputFormat::Tsv => b'\t',
            _ => options.delimiter.or(delimiters.first().copied()).unwrap_or(b','),
        };
        // A header with quotes shows that the writer quotes its cells.
        if format == InputFormat::Csv && heading.has_names && start.starts_with(b"\"") {
            options.quotes.get_or_insert(Quotes::On);
        }
        let says_csv = detect::says_csv(path, &options);
        let dialect = Dialect::new(&first_line, format, delimiter, says_csv, &options);
        let lines =
            Lines { input: Cursor::new(start).chain(input), end, count: heading.title_lines };
        let reader = Reader::new(lines, format, dialect, delimiters, &options)?;
        let mut records = Records { reader, format, basis, options, notes };
        if basis == Basis::Content {
            records.notes.pending.push(format!("read as {}", records.format_choice()));
        }
        Ok(records)
    }

    /// The format, and why it was chosen.
    pub fn format_choice(&self) -> String {
        let reason = match self.basis {
            Basis::Option => return self.format.to_string(),
            Basis::Name => "because of its name",
            Basis::Content => "because of its first line",
            Basis::Default => "the default",
        };
        format!("{}, {reason} (--format chooses csv, tsv, jsonl or debian-stanzas)", self.format)
    }

    /// What was guessed or dropped since the last call.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes.pending)
    }

    fn next_record(&mut self) -> Result<Option<Record>, RecordError> {
        let Records { reader, options, notes, .. } = self;
        let parsed = match reader {
            Reader::Csv(csv) => return csv.next(notes),
            Reader::Stanzas(lines) => {
                return stanzas::next(lines, options.key_field.as_deref().unwrap_or("Package"));
            }
            Reader::JsonArray(lines) => json::next_element(lines)?.map(|(line, text)| {
                notes.line = line;
                json::parse(text.as_bytes(), options, notes)
            }),
            Reader::JsonLines(lines) => {
                lines.next_content(|line| line.trim_ascii().is_empty())?.map(|text| {
                    notes.line = lines.count;
                    json::parse(&text, options, notes)
                })
            }
            Reader::Tsv(lines, dialect, header) => lines.next_content(is_blank_row)?.map(|text| {
                notes.line = lines.count;
                match header.as_ref() == Some(&text) {
                    true => Err(notes.bad(REPEATED_HEADER)),
                    false => tsv::parse(&text, dialect, options, notes),
                }
            }),
            Reader::Ended => None,
        };
        let Some(parsed) = parsed else {
            *reader = Reader::Ended;
            return Ok(None);
        };
        let (key, value, ttl_seconds) = parsed?;
        Ok(Some(Record { line: notes.line, key, value, ttl_seconds }))
    }
}

/// Whether the columns of TSV are chosen by their names, which only the reader of CSV can do.
/// `has_names` tells whether the first row names the columns of the key and the value.
fn has_named_columns(start: &[u8], has_names: bool, options: &Options, notes: &mut Notes) -> bool {
    let key_column = detect::key_column(start, options);
    if options.whole_records || has_names || key_column.is_some_and(|column| column > 0) {
        return true;
    }
    if options.key_field.is_some() && key_column.is_none() {
        notes.pending.push("--key-field has no effect: no header has that name".to_owned());
    }
    false
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_record().transpose()
    }
}

#[cfg(test)]
mod csv_tests;
#[cfg(test)]
mod reading_tests;
#[cfg(test)]
mod tests;
