//! The options of `load` that describe its input.

use super::RecordError;
use super::record::{Notes, TTL};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum InputFormat {
    /// Rows of cells, as `export -o csv` and spreadsheets write them
    Csv,
    /// Paragraphs of `Field: content`, as in a Debian package index
    DebianStanzas,
    /// One JSON object per line, or one JSON array of objects
    #[value(alias = "json")]
    Jsonl,
    /// One `key TAB value` per line, as `scan -o plain` prints them
    #[value(alias = "plain")]
    Tsv,
}

impl std::fmt::Display for InputFormat {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = clap::ValueEnum::to_possible_value(self).unwrap_or_default();
        formatter.write_str(value.get_name())
    }
}

/// What a backslash in CSV or TSV means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Escapes {
    /// Decode \xNN \0 \t \n \r \\, which `export` and `scan` write
    On,
    /// Load backslashes as they are
    Off,
}

/// What a quote at the start of a cell means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Quotes {
    /// Remove the quotes around cells, which spreadsheets write
    On,
    /// Load quotes as they are
    Off,
}

/// Which fields of JSON are base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Base64 {
    /// Decode values, as for `consul kv export`
    Values,
    /// Decode keys and values, as for `etcdctl get -w json | jq .kvs`
    All,
    /// Load keys and values as they are
    Off,
}

/// What becomes of the columns or fields beside the key, the value and the time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ExtraFields {
    /// Leave them out
    Drop,
    /// For tsv: the value is the rest of the line, with its TABs
    Join,
}

/// The options of `load`. If one is `None`, the input must show what is meant.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub format: Option<InputFormat>,
    /// Whether the first row of CSV or TSV has names.
    pub header: Option<bool>,
    pub escapes: Option<Escapes>,
    pub quotes: Option<Quotes>,
    pub base64: Option<Base64>,
    pub extra_fields: Option<ExtraFields>,
    /// The character between the cells of CSV.
    pub delimiter: Option<u8>,
    /// The field or column that has the key.
    pub key_field: Option<String>,
    /// The column of CSV that has the value.
    pub value_field: Option<String>,
    /// The value is the whole record, as a JSON object.
    pub whole_records: bool,
    /// Records may end in a NUL byte.
    pub null: bool,
}

impl Options {
    pub(super) fn has_csv_options(&self) -> bool {
        self.delimiter.is_some() || self.value_field.is_some()
    }

    pub(super) fn names_columns(&self) -> bool {
        self.key_field.is_some() || self.value_field.is_some() || self.whole_records
    }

    /// Whether the input is declared to be what `scan -o plain` prints.
    pub(super) fn is_scan_output(&self) -> bool {
        self.format == Some(InputFormat::Tsv)
    }

    /// Stops unless the user has asked to drop other fields, or has chosen the value among them.
    /// `describe` names the fields, and `subject` is that of the note.
    pub(super) fn drop_fields(
        &self,
        subject: &str,
        describe: impl FnOnce() -> String,
        notes: &mut Notes,
    ) -> Result<(), RecordError> {
        if self.extra_fields != Some(ExtraFields::Drop) && self.value_field.is_none() {
            return Err(notes.stop(format!(
                "{} would be lost beside the key, the value and \"{TTL}\": --extra-fields drop \
                 accepts that, and --whole-records stores all named fields as JSON",
                describe()
            )));
        }
        notes.once(subject, || format!("dropped: {}", describe()));
        Ok(())
    }

    /// Refuses options that would have no effect on this format.
    pub(super) fn check(&self, format: InputFormat) -> Result<(), String> {
        let is_table = matches!(format, InputFormat::Csv | InputFormat::Tsv);
        if format != InputFormat::Csv && self.has_csv_options() {
            Err(format!("--delimiter and --value-field need --format csv, not {format}"))
        } else if !is_table && (self.header == Some(true) || self.escapes.is_some()) {
            Err(format!("--header and --escapes need --format csv or tsv, not {format}"))
        } else if !is_table && self.quotes.is_some() {
            Err(format!("--quotes needs --format csv or tsv, not {format}"))
        } else if format != InputFormat::Jsonl && self.base64.is_some() {
            Err(format!("--base64 needs --format jsonl, not {format}"))
        } else if format != InputFormat::Tsv && self.extra_fields == Some(ExtraFields::Join) {
            Err("--extra-fields join needs tsv without quotes and named columns".to_owned())
        } else if self.whole_records && self.base64 == Some(Base64::Values) {
            Err("--whole-records stores each object as it is: omit --base64 values".to_owned())
        } else if self.whole_records && format == InputFormat::DebianStanzas {
            Err("a stanza is always loaded whole, as text: omit --whole-records".to_owned())
        } else if self.whole_records && is_table && self.header == Some(false) {
            Err("--whole-records needs a header, but --no-header is given".to_owned())
        } else if format == InputFormat::Csv && self.names_columns() && self.header == Some(false) {
            Err("--key-field and --value-field need a header, but --no-header is given".to_owned())
        } else {
            Ok(())
        }
    }
}
