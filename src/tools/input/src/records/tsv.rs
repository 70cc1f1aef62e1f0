//! Parses the lines of `scan -o plain`: a key, a TAB and a value, with escapes and without quoting.
//!
//! Other programs save other files under the same name, with quotes or more columns. A line that
//! may be one of those needs an option.

use super::dialect::Dialect;
use super::record::{Notes, excerpt, parse_ttl_cell};
use super::{ExtraFields, Fields, Options, RecordError, looks_like_header};

pub(super) fn parse(
    line: &[u8],
    dialect: &mut Dialect,
    options: &Options,
    notes: &mut Notes,
) -> Result<Fields, RecordError> {
    let tab = memchr::memchr(b'\t', line);
    let tab = tab.ok_or_else(|| notes.bad("missing TAB between key and value"))?;
    let key = &line[..tab];
    let (cells, ttl_seconds) = split_off_ttl(&line[tab + 1..]);
    if memchr::memrchr(b'\t', cells).is_some_and(|last_tab| cells[..last_tab].contains(&b'\r')) {
        return Err(notes.bad("the lines end in a carriage return: end them in a newline"));
    }
    dialect.check_quotes(line.split(|byte| *byte == b'\t'), notes)?;
    let value = value_of(cells, options, notes)?;
    if looks_like_header(key, value) {
        notes.once("header", || "this looks like a header, but is loaded as a record".to_owned());
    }
    Ok((dialect.decode(key, notes)?, dialect.decode(value, notes)?, ttl_seconds))
}

/// The value among the cells that follow the key.
fn value_of<'a>(
    cells: &'a [u8],
    options: &Options,
    notes: &mut Notes,
) -> Result<&'a [u8], RecordError> {
    match (memchr::memchr(b'\t', cells), options.extra_fields) {
        (None, _) | (_, Some(ExtraFields::Join)) => Ok(cells),
        (Some(tab), Some(ExtraFields::Drop)) => {
            notes.once("columns", || "dropped: the columns after the second".to_owned());
            Ok(&cells[..tab])
        }
        (Some(_), None) => Err(notes.two_readings(
            &excerpt(cells),
            "it is one value with a TAB (--extra-fields join)",
            "further columns follow the value (--extra-fields drop leaves them out)",
        )),
    }
}

/// The value and its time to live, which `export` adds as a last cell.
fn split_off_ttl(cells: &[u8]) -> (&[u8], u64) {
    let split = |tab: usize| Some((&cells[..tab], parse_ttl_cell(&cells[tab + 1..])?));
    memchr::memrchr(b'\t', cells).and_then(split).unwrap_or((cells, 0))
}
