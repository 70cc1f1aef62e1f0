//! Reads CSV: that of `export -o csv`, of spreadsheets and of other programs.
//!
//! The first valid row decides the columns. It is a header if it names the
//! columns of the key and the value; without one, they are the first two. A title above it has been
//! removed by [`super::header`].

use std::io::{self, BufRead};

use bytes::Bytes;

use super::dialect::Dialect;
use super::lines::{Lines, is_blank_row};
use super::record::{Notes, REPEATED_HEADER, TTL, excerpt, parse_ttl_cell};
use super::rows::{Cells, Row, Rows};
use super::whole_row::FieldNames;
use super::{NOT_UTF8, Options, Record, RecordError, looks_like_header};

pub(super) const KEY: &str = "key";
pub(super) const VALUE: &str = "value";

pub(super) struct CsvReader<R> {
    options: Options,
    dialect: Dialect,
    rows: Rows<R>,
    /// The delimiters that the input may have, unless an option has set one. The first is used.
    guesses: Vec<u8>,
    columns: Option<Columns>,
    /// The header as it is written. A record with the same cells is written with other quotes.
    header_line: Option<Vec<u8>>,
}

/// The positions of the key, the value and the time to live in a row.
struct Columns {
    key: usize,
    value: usize,
    ttl: Option<usize>,
    /// The number of cells in the first row.
    count: usize,
    /// The cells of the header; empty if there is none.
    names: Cells,
    /// The header has the names that `export` or `scan` writes.
    is_export: bool,
    /// With these, the value is the whole row.
    fields: Option<FieldNames>,
}

/// Whether the first row has the columns `key` and `value`.
pub(super) fn starts_with_header(start: &[u8]) -> bool {
    let line = start.split(|byte| b"\r\n\0".contains(byte)).next().unwrap_or_default();
    let names = || line.split(|byte| b",;|\"".contains(byte));
    [KEY, VALUE].iter().all(|wanted| names().any(|name| is_named(name, wanted)))
}

pub(super) fn is_named(cell: &[u8], name: &str) -> bool {
    cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes())
}

impl<R: BufRead> CsvReader<R> {
    pub(super) fn new(
        lines: Lines<R>,
        dialect: Dialect,
        mut guesses: Vec<u8>,
        options: Options,
    ) -> CsvReader<R> {
        if options.delimiter.is_some() {
            guesses.clear();
        }
        let rows = Rows::new(lines, dialect);
        CsvReader { options, dialect, rows, guesses, columns: None, header_line: None }
    }

    pub(super) fn next(&mut self, notes: &mut Notes) -> Result<Option<Record>, RecordError> {
        while let Some(Row { line, text, cells: mut row }) = self.rows.next()? {
            notes.line = line;
            if self.header_line.as_ref() == Some(&text) {
                return Err(RecordError::Bad { line, reason: REPEATED_HEADER.into() });
            }
            self.dialect.check_quotes(row.iter().map(Vec::as_slice), notes)?;
            let is_first = self.columns.is_none();
            let own_ttl = match &row[..] {
                [_, _, last] if self.header_line.is_none() => parse_ttl_cell(last),
                _ => None,
            };
            if own_ttl.is_some() {
                row.pop();
            }
            if row.iter().all(Vec::is_empty) {
                continue;
            }
            let columns = match &self.columns {
                Some(columns) => columns,
                None => {
                    let columns = Columns::of_first_row(&row, &self.options, notes)?;
                    check_delimiter(&self.guesses, columns.is_named(&self.options), &text, notes)?;
                    self.columns.insert(columns)
                }
            };
            if is_first && !columns.names.is_empty() {
                if !columns.is_export {
                    self.dialect.on_foreign_header();
                }
                self.header_line = Some(text);
                continue;
            }
            let is_guessed = columns.names.is_empty() && self.options.header.is_none();
            if is_guessed && row.len() >= 2 && looks_like_header(&row[0], &row[1]) {
                let reason = "this looks like a header, but is not the first row (--no-header \
                              loads it, --skip-bad skips it)";
                return Err(RecordError::Bad { line: notes.line, reason: reason.to_owned() });
            }
            let mut record = columns.record(&row, &mut self.dialect, &self.options, notes)?;
            record.ttl_seconds = own_ttl.unwrap_or(record.ttl_seconds);
            return Ok(Some(record));
        }
        Ok(None)
    }
}

/// Stops if the first row has several possible delimiters, unless its names confirm the first.
fn check_delimiter(
    guesses: &[u8],
    has_names: bool,
    first_row: &[u8],
    notes: &mut Notes,
) -> Result<(), RecordError> {
    let reading = |delimiter: &u8| {
        format!("its delimiter is '{0}' (--delimiter '{0}')", delimiter.escape_ascii())
    };
    match guesses {
        [] | [b','] => {}
        [one, other, ..] if !has_names => {
            return Err(notes.two_readings(&excerpt(first_row), &reading(one), &reading(other)));
        }
        [delimiter, ..] => notes.once("delimiter", || {
            let delimiter = delimiter.escape_ascii();
            format!("the delimiter is taken to be '{delimiter}' (--delimiter sets it)")
        }),
    }
    Ok(())
}

impl Columns {
    fn of_first_row(
        row: &Cells,
        options: &Options,
        notes: &mut Notes,
    ) -> Result<Self, RecordError> {
        let line = notes.line;
        let find = |name: &str| row.iter().position(|cell| is_named(cell, name));
        // A column that an option names must exist.
        let column = |given: &Option<String>, default| match given {
            None => Ok(find(default)),
            Some(name) => find(name).map(Some).ok_or_else(|| {
                let names: Vec<String> = row.iter().take(20).map(|name| excerpt(name)).collect();
                let reason = format!("no column is named \"{name}\": {}", names.join(", "));
                RecordError::Io { line, error: io::Error::other(reason) }
            }),
        };
        let key = column(&options.key_field, KEY)?;
        let value = column(&options.value_field, VALUE)?;
        if options.whole_records {
            return Columns::of_whole_rows(row, key, notes);
        }
        if row.len() < 2 {
            return Err(too_few(row, 2, line));
        }
        let count = row.len();
        let header = options.header.or(options.names_columns().then_some(true));
        let is_header = header.unwrap_or(key.is_some() && value.is_some());
        if header.is_none() {
            notes.once("first row", || match is_header {
                true => "skipped as a header (--no-header loads it)".to_owned(),
                false => format!(
                    "{}, {} is loaded as a record (--header skips it, --no-header confirms it)",
                    excerpt(&row[0]),
                    excerpt(&row[1])
                ),
            });
        }
        if !is_header {
            let names = Cells::new();
            return Ok(Columns {
                key: 0,
                value: 1,
                ttl: None,
                count,
                names,
                is_export: false,
                fields: None,
            });
        }
        // A column without its name is the first one that the other does not take.
        let key = key.unwrap_or(usize::from(value == Some(0)));
        let value = value.unwrap_or(usize::from(key == 0));
        Ok(Columns {
            key,
            value,
            ttl: find(TTL).or_else(|| find("ttl seconds")),
            count,
            names: row.clone(),
            is_export: is_export_header(row),
            fields: None,
        })
    }

    fn of_whole_rows(
        header: &Cells,
        key: Option<usize>,
        notes: &mut Notes,
    ) -> Result<Self, RecordError> {
        let fatal = |reason| RecordError::Io { line: notes.line, error: io::Error::other(reason) };
        let fields = Some(FieldNames::of_header(header).map_err(fatal)?);
        if key.is_none() {
            let name = excerpt(&header[0]);
            notes.once("key", || format!("the key is column {name} (--key-field chooses another)"));
        }
        let key = key.unwrap_or(0);
        let names = header.clone();
        Ok(Columns {
            key,
            value: key,
            ttl: None,
            count: names.len(),
            names,
            is_export: is_export_header(header),
            fields,
        })
    }

    /// Whether the header names the column of the key or that of the value.
    fn is_named(&self, options: &Options) -> bool {
        let key = options.key_field.as_deref().unwrap_or(KEY);
        let value = options.value_field.as_deref().unwrap_or(VALUE);
        self.names.iter().any(|name| is_named(name, key) || is_named(name, value))
    }

    fn record(
        &self,
        row: &Cells,
        dialect: &mut Dialect,
        options: &Options,
        notes: &mut Notes,
    ) -> Result<Record, RecordError> {
        let line = notes.line;
        let bad = |reason| RecordError::Bad { line, reason };
        let (Some(key), Some(value)) = (row.get(self.key), row.get(self.value)) else {
            return Err(too_few(row, self.key.max(self.value) + 1, line));
        };
        // `sqlite3` writes no quotes, so a further bar may be the end of the last cell.
        let may_be_text = dialect.delimiter == b'|' && !dialect.has_quotes();
        if row.iter().skip(self.count).any(|cell| may_be_text || !cell.is_empty()) {
            return Err(bad(format!(
                "{} cells, but the first row has {} (a cell with the delimiter needs quotes)",
                row.len(),
                self.count
            )));
        }
        if self.fields.is_none() {
            self.drop_others(row, options, notes)?;
        }
        let ttl_seconds = match self.ttl.and_then(|at| row.get(at)).map(|ttl| ttl.trim_ascii()) {
            None | Some(b"") => 0,
            Some(ttl) => {
                let seconds = String::from_utf8_lossy(ttl).parse::<u64>().ok().filter(|s| *s > 0);
                let invalid = || format!("{TTL} is {}, not a number of at least 1", excerpt(ttl));
                seconds.ok_or_else(|| bad(invalid()))?
            }
        };
        let mut decode = |cell: &[u8]| -> Result<Bytes, RecordError> {
            let text = str::from_utf8(cell).map_err(|_| bad(NOT_UTF8.to_owned()))?;
            if !self.is_export && text.trim_matches(' ').len() < text.len() {
                notes.once("spaces", || format!("spaces are kept, as in {}", excerpt(cell)));
            }
            dialect.decode(cell, notes)
        };
        let key = decode(key)?;
        let value = match &self.fields {
            None => decode(value)?,
            Some(fields) => {
                let cells: Result<Vec<_>, _> = row.iter().map(|cell| decode(cell)).collect();
                fields.object_of(&cells?).map_err(bad)?
            }
        };
        Ok(Record { line, key, value, ttl_seconds })
    }

    /// A column that is empty in this row loses nothing.
    fn drop_others(
        &self,
        row: &Cells,
        options: &Options,
        notes: &mut Notes,
    ) -> Result<(), RecordError> {
        let is_used = |at: usize| at == self.key || at == self.value || Some(at) == self.ttl;
        if !row.iter().enumerate().any(|(at, cell)| !is_used(at) && !cell.is_empty()) {
            return Ok(());
        }
        let describe = || {
            let name = |at: usize| match self.names.get(at) {
                Some(name) => format!("{} {}", at + 1, excerpt(name)),
                None => (at + 1).to_string(),
            };
            let others: Vec<String> =
                (0..self.count).filter(|at| !is_used(*at)).map(name).collect();
            format!("column {}", others.join(", "))
        };
        options.drop_fields("columns", describe, notes)
    }
}

fn is_export_header(row: &Cells) -> bool {
    row.iter().eq([KEY, VALUE, TTL].iter().take(row.len().max(2)).map(|name| name.as_bytes()))
}

fn too_few(row: &Cells, needed: usize, line: u64) -> RecordError {
    let reason = format!("key and value need {needed} cells, but the row has {}", row.len());
    RecordError::Bad { line, reason }
}

/// The [`delimiters`] of the first line that has any.
pub(super) fn first_delimiters(start: &[u8]) -> Vec<u8> {
    let lines = start.split(|byte| b"\r\n\0".contains(byte)).filter(|line| !is_blank_row(line));
    lines.map(delimiters).find(|found| !found.is_empty()).unwrap_or_default()
}

/// The usual delimiters that a line has outside of quotes, the most probable first: a TAB is rare
/// in text, a bar is rare as a delimiter, and keys have fewer commas and semicolons than values.
pub(super) fn delimiters(line: &[u8]) -> Vec<u8> {
    let mut found = Vec::new();
    for byte in line.split(|byte| *byte == b'"').step_by(2).flatten() {
        if b"\t,;|".contains(byte) && !found.contains(byte) {
            found.push(*byte);
        }
    }
    found.sort_by_key(|byte| (*byte != b'\t', *byte == b'|'));
    found
}
