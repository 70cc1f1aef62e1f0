//! Prints data to stdout, in the format the user chose. Messages, progress and errors go to stderr.
//!
//! Key-value pairs are streamed, so memory does not grow with their number; a table is printed in
//! blocks.

use std::cell::RefCell;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::rc::Rc;

pub(crate) use admin::text::counted;
use bytes::Bytes;
pub(crate) use input::records::json::insert_bytes;
use input::records::{TTL, is_windows_path, ttl_cell};
use serde_json::{Map, Value};

use crate::escape::show;
use crate::failure::Failure;
use crate::options::{GlobalOptions, OutputFormat};
use crate::progress::{self, Stdout};

/// Rows of one block of a table.
const BLOCK_ROWS: usize = 500;
/// The status line is updated once for this many pairs.
const REPORTED_PAIRS: u64 = 256;

/// Prints a message for the user to stderr.
pub(crate) fn note(text: &str) {
    // If stderr is closed, nobody can read the message.
    progress::suspend(|| drop(writeln!(io::stderr().lock(), "{}", security::hide_tokens(text))));
}

/// Which columns of key-value pairs are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Columns {
    Pair,
    /// The key, the value and its time to live.
    PairWithTtl,
    Key,
    /// Only the value, for a single key.
    Value,
}

impl Columns {
    fn names(self) -> &'static [&'static str] {
        match self {
            Columns::Key => &["key"],
            Columns::Pair | Columns::Value => &["key", "value"],
            Columns::PairWithTtl => &["key", "value", TTL],
        }
    }
}

/// The output settings of a command.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    pub(crate) format: OutputFormat,
    /// The user has chosen the format.
    is_chosen: bool,
    header: bool,
    separator: u8,
    /// If it is set, pairs go to this buffer instead of stdout.
    buffer: Option<PairBuffer>,
}

/// Pairs read by a transaction that has not committed yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct PairBuffer(Rc<RefCell<Vec<(Bytes, Bytes)>>>);

impl PairBuffer {
    fn push(&self, key: &[u8], value: &[u8]) {
        let pair = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.0.borrow_mut().push(pair);
    }

    /// Removes and returns all pairs, in the order they were added.
    pub(crate) fn take(&self) -> Vec<(Bytes, Bytes)> {
        self.0.take()
    }
}

impl Output {
    /// Without an explicit format: a table on a terminal, plain lines otherwise.
    pub(crate) fn new(global: &GlobalOptions) -> Output {
        let default =
            if io::stdout().is_terminal() { OutputFormat::Table } else { OutputFormat::Plain };
        Output {
            format: global.output.unwrap_or(default),
            is_chosen: global.output.is_some(),
            header: !global.no_header,
            separator: if global.null { 0 } else { b'\n' },
            buffer: None,
        }
    }

    pub(crate) fn with_format(&self, format: OutputFormat) -> Output {
        Output { format, ..self.clone() }
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(self.format, OutputFormat::Json | OutputFormat::Jsonl)
    }

    /// Whether pairs go to a pipe or file in a format that the user has not chosen.
    pub(crate) fn is_default_for_pipe(&self) -> bool {
        self.format == OutputFormat::Plain && !self.is_chosen && self.buffer.is_none()
    }

    /// Redirects pairs to a buffer, which is returned.
    pub(crate) fn buffer(&mut self) -> PairBuffer {
        self.buffer.insert(PairBuffer::default()).clone()
    }

    /// Prints pairs to stdout.
    pub(crate) fn pairs(&self, columns: Columns) -> Pairs<BufWriter<Stdout>> {
        self.pairs_to(columns, BufWriter::new(Stdout))
    }

    /// Prints the value of a single key.
    pub(crate) fn pair(&self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let mut pairs = self.pairs(Columns::Value);
        pairs.push(key, value)?;
        pairs.finish().map(drop)
    }

    /// Prints the bytes of a value. The end of a record follows one line of text, so that scripts
    /// read it as a line, but no other value, so that a file is copied whole. With `--null`, or if
    /// more output follows, it ends every value.
    pub(crate) fn stored_value(&self, value: &[u8], more_follows: bool) -> Result<(), Failure> {
        let is_line = str::from_utf8(value).is_ok_and(|text| !text.contains(char::is_control));
        let separator = [self.separator];
        let has_end = is_line || more_follows || self.separator == 0;
        let end: &[u8] = if has_end { &separator } else { &[] };
        let mut out = Stdout;
        let written = out.write_all(value).and_then(|()| out.write_all(end));
        written.and_then(|()| out.flush()).map_err(Failure::io("stdout"))
    }

    /// Prints pairs that are all in memory.
    pub(crate) fn all_pairs(&self, all: &[(Bytes, Bytes)]) -> Result<(), Failure> {
        let mut pairs = self.pairs(Columns::Pair);
        all.iter().try_for_each(|(key, value)| pairs.push(key, value))?;
        pairs.finish().map(drop)
    }

    fn pairs_to<W: Write>(&self, columns: Columns, out: W) -> Pairs<W> {
        Pairs { output: self.clone(), columns, out, count: 0, block: Vec::new() }
    }

    /// Prints one value: `json` in the JSON formats, else `plain`.
    pub(crate) fn value(&self, json: &Value, plain: &str) -> Result<(), Failure> {
        let text = if self.is_json() { json.to_string() } else { plain.to_owned() };
        let mut out = Stdout;
        let end = [self.separator];
        out.write_all(text.as_bytes())
            .and_then(|()| out.write_all(&end))
            .map_err(Failure::io("stdout"))
    }

    /// Prints records: their JSON in the JSON formats, else their cells under the header.
    pub(crate) fn records(&self, header: &[&str], records: Vec<Record>) -> Result<(), Failure> {
        let mut out = BufWriter::new(Stdout);
        let printed = self.records_to(&mut out, header, records);
        printed.and_then(|()| out.flush()).map_err(Failure::io("stdout"))
    }

    fn records_to(
        &self,
        out: &mut impl Write,
        header: &[&str],
        records: Vec<Record>,
    ) -> io::Result<()> {
        match self.format {
            OutputFormat::Json => {
                let list = records.into_iter().map(|record| record.json).collect();
                writeln!(out, "{}", Value::Array(list))
            }
            OutputFormat::Jsonl => records.into_iter().try_for_each(|record| {
                write!(out, "{}", record.json)?;
                out.write_all(&[self.separator])
            }),
            OutputFormat::Table | OutputFormat::Plain | OutputFormat::Csv | OutputFormat::Raw => {
                let rows: Vec<_> = records.into_iter().map(|record| record.cells).collect();
                self.rows_to(out, header, &rows)
            }
        }
    }

    /// Prints one record: its JSON in the JSON formats, else one field per line.
    pub(crate) fn fields(&self, fields: &[(&str, String)], json: &Value) -> Result<(), Failure> {
        if self.is_json() {
            return self.value(json, "");
        }
        let row = |(name, value): &(&str, String)| vec![(*name).to_owned(), value.clone()];
        self.rows(&["field", "value"], &fields.iter().map(row).collect::<Vec<_>>())
    }

    /// Prints one of several tables. In the formats with one record per line, each line begins with
    /// `kind`.
    pub(crate) fn section(
        &self,
        kind: &str,
        header: &[&str],
        mut rows: Vec<Vec<String>>,
    ) -> Result<(), Failure> {
        if self.format != OutputFormat::Table {
            rows.iter_mut().for_each(|row| row.insert(0, kind.to_owned()));
        }
        self.rows(header, &rows)
    }

    /// Prints rows of cells under a header, whatever the format.
    pub(crate) fn rows(&self, header: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
        let mut out = BufWriter::new(Stdout);
        self.rows_to(&mut out, header, rows)
            .and_then(|()| out.flush())
            .map_err(Failure::io("stdout"))
    }

    /// Prints one row of a stream that has no end. A table gets no borders.
    pub(crate) fn row_to(&self, out: &mut impl Write, row: Vec<String>) -> io::Result<()> {
        let format =
            if self.format == OutputFormat::Csv { self.format } else { OutputFormat::Plain };
        Output { format, header: false, ..self.clone() }.rows_to(out, &[], &[row])
    }

    /// Prints the header of such a stream, if its format has one.
    pub(crate) fn header_to(&self, out: &mut impl Write, header: &[&str]) -> io::Result<()> {
        if self.format == OutputFormat::Csv { self.rows_to(out, header, &[]) } else { Ok(()) }
    }

    /// Prints one JSON record of such a stream.
    pub(crate) fn json_to(&self, out: &mut impl Write, json: &Value) -> io::Result<()> {
        write!(out, "{json}").and_then(|()| out.write_all(&[self.separator]))
    }

    fn rows_to(
        &self,
        out: &mut impl Write,
        header: &[&str],
        rows: &[Vec<String>],
    ) -> io::Result<()> {
        let rows =
            rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect::<Vec<_>>());
        if self.format == OutputFormat::Table {
            let mut table = new_table();
            if self.header {
                table.set_header(header.iter().copied());
            }
            table.add_rows(rows);
            return writeln!(out, "{table}");
        }
        if self.format == OutputFormat::Csv && self.header {
            writeln!(out, "{}", header.join(","))?;
        }
        for row in rows {
            let line = match self.format {
                OutputFormat::Csv => {
                    row.iter().map(|cell| csv_cell(cell)).collect::<Vec<_>>().join(",")
                }
                _ => row.join("\t"),
            };
            out.write_all(line.as_bytes())?;
            out.write_all(&[self.separator])?;
        }
        Ok(())
    }
}

/// A record of a list.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// One cell for each column of the header.
    pub(crate) cells: Vec<String>,
    pub(crate) json: Value,
}

/// Escapes control characters: labels and names of barriers come from other clients.
fn printable(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    for c in cell.chars() {
        match c.is_control() {
            true => text += &show(c.to_string().as_bytes()),
            false => text.push(c),
        }
    }
    text
}

fn new_table() -> comfy_table::Table {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_FULL_CONDENSED);
    table.set_content_arrangement(comfy_table::ContentArrangement::Dynamic);
    table
}

/// Prints a stream of pairs. The caller must call `finish`.
pub(crate) struct Pairs<W: Write> {
    output: Output,
    columns: Columns,
    out: W,
    count: u64,
    block: Vec<Vec<String>>,
}

impl<W: Write> Pairs<W> {
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.push_with_ttl(key, value, 0)
    }

    /// Like `push`, for [`Columns::PairWithTtl`]. The seconds are 0 if the value does not expire.
    pub(crate) fn push_with_ttl(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl_seconds: u64,
    ) -> Result<(), Failure> {
        match &self.output.buffer {
            Some(buffer) => buffer.push(key, value),
            None => self.write_pair(key, value, ttl_seconds).map_err(Failure::io("stdout"))?,
        }
        self.count += 1;
        if self.count.is_multiple_of(REPORTED_PAIRS) {
            progress::report_count(self.count, "pairs read");
        }
        Ok(())
    }

    /// Prints what is pending, and returns the number of pairs.
    pub(crate) fn finish(mut self) -> Result<u64, Failure> {
        if self.output.buffer.is_none() {
            self.write_end().and_then(|()| self.out.flush()).map_err(Failure::io("stdout"))?;
        }
        Ok(self.count)
    }

    fn write_pair(&mut self, key: &[u8], value: &[u8], ttl_seconds: u64) -> io::Result<()> {
        let ttl = self.cell_of_ttl(ttl_seconds);
        let cells = || {
            let mut cells = vec![show(key)];
            cells.extend((self.columns != Columns::Key).then(|| show(value)));
            cells.extend(ttl.clone());
            cells
        };
        match self.output.format {
            OutputFormat::Table | OutputFormat::Plain if self.columns == Columns::Value => {
                self.write_line(&show(value))
            }
            OutputFormat::Table => {
                let row = cells();
                self.block.push(row);
                if self.block.len() >= BLOCK_ROWS { self.write_block() } else { Ok(()) }
            }
            OutputFormat::Plain => {
                let line = cells().join("\t");
                self.write_line(&line)
            }
            OutputFormat::Json | OutputFormat::Jsonl => {
                let mut object = json_pair(self.columns, key, value);
                if ttl_seconds > 0 {
                    object[TTL] = ttl_seconds.into();
                }
                self.write_json(&object)
            }
            OutputFormat::Csv => {
                let mut row: Vec<_> = cells().iter().map(|cell| csv_cell(cell)).collect();
                // The quotes tell `load` that this is no header, and no choice of a delimiter.
                if row == ["key", "value"] || row == ["sep=", ""] {
                    row[0] = format!("\"{}\"", row[0]);
                }
                if self.count == 0 && self.output.header {
                    self.write_csv_header()?;
                }
                self.write_line(&row.join(","))
            }
            OutputFormat::Raw => self.write_raw(key, value, ttl),
        }
    }

    /// Below a header every row has the cell. Without one, only a row that expires has it, and the
    /// cell names itself.
    fn cell_of_ttl(&self, seconds: u64) -> Option<String> {
        let Output { format, header, .. } = self.output;
        let has_header = header && matches!(format, OutputFormat::Table | OutputFormat::Csv);
        match (has_header, seconds) {
            (true, 0) => (self.columns == Columns::PairWithTtl).then(String::new),
            (true, _) => Some(seconds.to_string()),
            (false, 0) => None,
            (false, _) => Some(ttl_cell(seconds)),
        }
    }

    fn write_json(&mut self, object: &Value) -> io::Result<()> {
        if self.output.format == OutputFormat::Jsonl {
            return self.write_line(&object.to_string());
        }
        // A single key is printed as one object, everything else as a list.
        let prefix = match (self.columns, self.count) {
            (Columns::Value, _) => "",
            (_, 0) => "[",
            (_, _) => ",\n ",
        };
        write!(self.out, "{prefix}{object}")
    }

    fn write_raw(&mut self, key: &[u8], value: &[u8], ttl: Option<String>) -> io::Result<()> {
        match self.columns {
            // No separator follows, so that `get k -o raw > file` writes exactly the value.
            Columns::Value => return self.out.write_all(value),
            Columns::Key => self.out.write_all(key)?,
            Columns::Pair | Columns::PairWithTtl => {
                self.out.write_all(key)?;
                self.out.write_all(b"\t")?;
                self.out.write_all(value)?;
                ttl.map_or(Ok(()), |ttl| write!(self.out, "\t{ttl}"))?;
            }
        }
        self.out.write_all(&[self.output.separator])
    }

    fn write_end(&mut self) -> io::Result<()> {
        match self.output.format {
            OutputFormat::Json if self.columns == Columns::Value && self.count == 0 => Ok(()),
            OutputFormat::Json if self.columns == Columns::Value => self.out.write_all(b"\n"),
            OutputFormat::Json if self.count == 0 => self.out.write_all(b"[]\n"),
            OutputFormat::Json => self.out.write_all(b"]\n"),
            OutputFormat::Csv if self.count == 0 && self.output.header => self.write_csv_header(),
            OutputFormat::Table if !self.block.is_empty() => self.write_block(),
            _ => Ok(()),
        }
    }

    fn write_csv_header(&mut self) -> io::Result<()> {
        self.write_line(&self.columns.names().join(","))
    }

    fn write_block(&mut self) -> io::Result<()> {
        let rows = std::mem::take(&mut self.block);
        let first = self.count < BLOCK_ROWS as u64;
        let output = Output { header: self.output.header && first, ..self.output.clone() };
        output.rows_to(&mut self.out, self.columns.names(), &rows)
    }

    fn write_line(&mut self, line: &str) -> io::Result<()> {
        self.out.write_all(line.as_bytes())?;
        self.out.write_all(&[self.output.separator])
    }
}

/// A pair as JSON, see [`insert_bytes`].
pub(crate) fn json_pair(columns: Columns, key: &[u8], value: &[u8]) -> Value {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", key);
    if columns != Columns::Key {
        insert_bytes(&mut object, "value", value);
    }
    Value::Object(object)
}

/// A cell of CSV from escaped text. The first byte of a formula is escaped as well, so that a
/// spreadsheet shows it and does not evaluate it.
fn csv_cell(text: &str) -> String {
    // `load` would stop at a cell that looks like a Windows path.
    let text = match is_formula(text) || is_windows_path(text) {
        true => {
            let rest = text.strip_prefix(r"\\").unwrap_or(&text[1..]);
            format!("\\x{:02x}{rest}", text.as_bytes()[0])
        }
        false => text.to_owned(),
    };
    match text.contains([',', '"', '\n', '\r']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text,
    }
}

/// A sign alone and a number are no formulas. A spreadsheet may trim spaces when it imports a file;
/// TAB and carriage return are escaped already.
fn is_formula(text: &str) -> bool {
    let text = text.trim_start_matches(' ');
    // `parse` also accepts `-inf` and `+NaN`.
    let is_number = || text.parse().is_ok_and(f64::is_finite);
    text.starts_with(['=', '+', '-', '@']) && text.len() > 1 && !is_number()
}

#[cfg(test)]
mod tests;
