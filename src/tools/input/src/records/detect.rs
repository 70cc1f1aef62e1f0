//! Chooses the format and the line end from the options, the file's name and the first line.

use std::io::{self, BufRead, Read};
use std::path::Path;

use super::lines::{LINE_BYTES_MAX, LineEnd, is_blank_row};
use super::{Escapes, InputFormat, Options, csv};

/// Enough of a line to recognize its format.
const START_BYTES: u64 = 64 << 10;

const NUL_BYTES: &str = "the input has NUL bytes: add --null if they end its records. Convert a \
                         workbook, an archive or UTF-16 without a byte-order mark to UTF-8 text";

/// Why an input is read in a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    Option,
    Name,
    Content,
    Default,
}

/// Reads up to the end of the first line that is not blank.
pub(super) fn read_start(input: &mut impl BufRead, null: bool) -> io::Result<Vec<u8>> {
    let (end, limit) = if null { (0, LINE_BYTES_MAX as u64) } else { (b'\n', START_BYTES) };
    let mut start = Vec::new();
    let mut input = input.take(limit);
    loop {
        let before = start.len();
        if input.read_until(end, &mut start)? == 0 || !start[before..].trim_ascii().is_empty() {
            return Ok(start);
        }
    }
}

pub(super) fn format(start: &[u8], path: &str, options: &Options) -> (InputFormat, Basis) {
    if let Some(format) = options.format {
        return (format, Basis::Option);
    }
    if options.has_csv_options() {
        return (InputFormat::Csv, Basis::Option);
    }
    let start = start.trim_ascii_start();
    let is_json = is_json(start);
    match extension(path).as_str() {
        "tsv" | "tab" => (InputFormat::Tsv, Basis::Name),
        "json" | "jsonl" | "ndjson" => (InputFormat::Jsonl, Basis::Name),
        // `export > file.csv` writes JSON lines.
        "csv" if is_json => (InputFormat::Jsonl, Basis::Content),
        "csv" => (InputFormat::Csv, Basis::Name),
        _ if is_json => (InputFormat::Jsonl, Basis::Default),
        _ if start.contains(&b'\t') => (InputFormat::Tsv, Basis::Content),
        _ if options.whole_records || csv::starts_with_header(start) => {
            (InputFormat::Csv, Basis::Content)
        }
        _ => (InputFormat::Jsonl, Basis::Default),
    }
}

fn extension(path: &str) -> String {
    Path::new(path).extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}

/// Whether `--format`, or else the file's name, says that the input is CSV.
pub(super) fn says_csv(path: &str, options: &Options) -> bool {
    options.format.map_or_else(|| extension(path) == "csv", |format| format == InputFormat::Csv)
}

pub(super) fn is_json(start: &[u8]) -> bool {
    let first = start.trim_ascii_start().split_first();
    matches!(
        first.map(|(first, rest)| (first, rest.trim_ascii_start().first())),
        Some((b'{', None | Some(b'"' | b'}')) | (b'[', None | Some(b'{' | b']')))
    )
}

/// The column of TSV that its first line names like the key field.
pub(super) fn key_column(start: &[u8], options: &Options) -> Option<usize> {
    let name = options.key_field.as_ref().filter(|_| options.header != Some(false))?;
    let line =
        start.trim_ascii_end().split(|byte| *byte == b'\n').find(|line| !is_blank_row(line))?;
    line.split(|byte| *byte == b'\t').position(|cell| csv::is_named(cell, name))
}

/// Fails for an input that has no records, or whose records would be taken for a single one.
pub(super) fn line_end(
    start: &[u8],
    format: InputFormat,
    options: &Options,
) -> Result<LineEnd, String> {
    let has_nul = start.contains(&0) && format != InputFormat::DebianStanzas;
    // Without escapes, a value has no other way to hold a NUL byte.
    let may_have_nul = options.escapes == Some(Escapes::Off) && start.ends_with(b"\n");
    // A key of TSV may start with these bytes, too.
    if !start.contains(&b'\t') && start.starts_with("┌─".as_bytes()) {
        return Err("a table with borders cannot be loaded: export with -o jsonl or -o csv".into());
    }
    match format {
        _ if has_nul && options.null => Ok(LineEnd::Nul),
        _ if has_nul && !may_have_nul => Err(NUL_BYTES.into()),
        InputFormat::Csv => Ok(LineEnd::NewlineOrReturn),
        _ => Ok(LineEnd::Newline),
    }
}
