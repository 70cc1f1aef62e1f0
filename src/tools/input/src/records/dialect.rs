//! Decides whether the backslashes and quotes of a table are syntax or text.
//!
//! Programs write the same bytes with different meanings:
//!
//! | input | escapes | quotes |
//! |---|---|---|
//! | CSV whose first line is exactly [`EXPORT_HEADER`] | yes | yes |
//! | CSV with the header `key,value` or with none | from `scan`, not from others | yes |
//! | CSV with other names | no | yes |
//! | TSV that is [declared](Options::is_scan_output) to come from `scan` | yes | no |
//! | other TSV | from `jq`, not from Excel | from Excel, not from `jq` |
//! | cells between bars | as in CSV | from Python, not from `sqlite3` |
//!
//! Where the table has two answers and no option chooses one, a cell is loaded only if it has one
//! valid reading. No cell decides for a later one, so the records before a stop are right whichever
//! option the user adds.

use bytes::Bytes;
use proto::escape;

use super::record::{NOT_UTF8, Notes, excerpt};
use super::{Escapes, InputFormat, Options, Quotes, RecordError};

/// The first line of `export -o csv`, without its end.
const EXPORT_HEADER: &[u8] = b"key,value,ttl_seconds";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Syntax,
    Text,
    /// That of `export` and `scan`. It is reported in a note, because no option has named it.
    AsExported,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    escapes: Meaning,
    quotes: Meaning,
    /// The delimiter is a TAB, and neither an option nor the file's name says CSV.
    is_tsv: bool,
}

impl Dialect {
    /// `start` is the first line, as it is written. `says_csv` tells whether an option or the
    /// file's name has chosen CSV.
    pub(super) fn new(
        start: &[u8],
        format: InputFormat,
        delimiter: u8,
        says_csv: bool,
        options: &Options,
    ) -> Dialect {
        // Neither `scan` nor `export` writes a carriage return or a header in TSV.
        let is_scan = format == InputFormat::Tsv
            && options.is_scan_output()
            && options.header != Some(true)
            && !start.contains(&b'\r');
        let is_export = format == InputFormat::Csv
            && matches!(start.strip_prefix(EXPORT_HEADER), Some([b'\n' | 0, ..]));
        let escapes = match options.escapes {
            Some(Escapes::On) => Meaning::Syntax,
            Some(Escapes::Off) => Meaning::Text,
            None if is_scan || is_export => Meaning::AsExported,
            None => Meaning::Unknown,
        };
        let quotes = match options.quotes {
            Some(Quotes::On) => Meaning::Syntax,
            Some(Quotes::Off) => Meaning::Text,
            None if is_scan => Meaning::AsExported,
            None if says_csv || !b"\t|".contains(&delimiter) => Meaning::Syntax,
            None => Meaning::Unknown,
        };
        Dialect { delimiter, escapes, quotes, is_tsv: delimiter == b'\t' && !says_csv }
    }

    /// Takes note of a header that neither `scan` nor `export` writes.
    pub(super) fn on_foreign_header(&mut self) {
        if self.escapes == Meaning::Unknown && !self.is_tsv {
            self.escapes = Meaning::Text;
        }
    }

    pub(super) fn has_quotes(self) -> bool {
        self.quotes == Meaning::Syntax
    }

    /// Checks the cells of a row. Unless it [has quotes](Self::has_quotes), they are as written.
    pub(super) fn check_quotes<'a>(
        self,
        mut cells: impl Iterator<Item = &'a [u8]>,
        notes: &mut Notes,
    ) -> Result<(), RecordError> {
        if matches!(self.quotes, Meaning::Syntax | Meaning::Text) {
            return Ok(());
        }
        let Some(cell) = cells.find(|cell| may_be_quoted(cell)) else { return Ok(()) };
        if self.quotes == Meaning::AsExported {
            notes.once("quotes", || "quotes are kept (--quotes on removes them)".to_owned());
            return Ok(());
        }
        Err(notes.two_readings(
            &excerpt(cell),
            "its quotes enclose a cell, as a spreadsheet writes it (--quotes on)",
            "they are text (--quotes off)",
        ))
    }

    /// The bytes that a cell stands for.
    pub(super) fn decode(&mut self, cell: &[u8], notes: &mut Notes) -> Result<Bytes, RecordError> {
        if self.escapes == Meaning::Text {
            return Ok(Bytes::copy_from_slice(cell));
        }
        let text = str::from_utf8(cell).map_err(|_| notes.bad(NOT_UTF8))?;
        if !text.contains('\\') {
            return Ok(Bytes::copy_from_slice(cell));
        }
        let decoded = has_only_exported_escapes(text).then(|| escape::parse(text).ok()).flatten();
        match (self.escapes, decoded) {
            (Meaning::Unknown, None) => Ok(Bytes::copy_from_slice(cell)),
            (_, None) => Err(notes.bad(format!(
                "{} has a backslash that starts none of \\xNN \\0 \\t \\n \\r \\\\; --escapes off \
                 loads the text as it is",
                excerpt(cell)
            ))),
            (Meaning::Syntax, Some(decoded)) => Ok(decoded),
            (Meaning::AsExported, Some(decoded)) if !is_windows_path(text) => {
                self.escapes = Meaning::Syntax;
                notes.once("escapes", || {
                    let shown = excerpt(cell);
                    format!("escapes are decoded, as in {shown} (--escapes off keeps them)")
                });
                Ok(decoded)
            }
            (_, Some(_)) => Err(notes.two_readings(
                &excerpt(cell),
                "its backslashes start escapes, as `export` and `scan` write them (--escapes on)",
                "they are text (--escapes off)",
            )),
        }
    }
}

/// Whether text is a quoted cell of CSV, or the start of one that has a delimiter or a line break.
fn may_be_quoted(text: &[u8]) -> bool {
    let Some(mut rest) = text.strip_prefix(b"\"") else { return false };
    while let Some(quote) = memchr::memchr(b'"', rest) {
        match &rest[quote + 1..] {
            [b'"', after @ ..] => rest = after,
            after => return after.is_empty(),
        }
    }
    true
}

/// `escape::parse` also accepts a backslash before punctuation, as JSON has it.
fn has_only_exported_escapes(cell: &str) -> bool {
    let mut bytes = cell.bytes();
    while bytes.any(|byte| byte == b'\\') {
        if !bytes.next().is_some_and(|escaped| b"x0tnr\\".contains(&escaped)) {
            return false;
        }
    }
    true
}

/// Whether a cell starts with a drive and one backslash, as `C:\temp`, or with a server and a
/// share, as `\\files\new`. `export` doubles the backslashes of a path.
pub fn is_windows_path(cell: &str) -> bool {
    match cell.as_bytes() {
        // A prefix of one letter before a binary id, as `u:\0\x01`.
        [b'a'..=b'z', b':', b'\\', b'0' | b'x', ..] => false,
        [drive, b':', b'\\', next, ..] => drive.is_ascii_alphabetic() && *next != b'\\',
        [b'\\', b'\\', next, ..] if next.is_ascii_alphanumeric() => {
            cell[2..].split_once('\\').is_some_and(|(_, share)| !share.starts_with('\\'))
        }
        _ => false,
    }
}
