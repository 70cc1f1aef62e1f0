//! The input of `load`: its options, and the records of a file or of stdin.

use std::fs::File;
use std::io::Read;

use input::records::{
    Base64, Escapes, ExtraFields, InputFormat, OpenError, Options, Quotes, Records,
};
use input::text::decode;

use super::placement::Preview;
use super::progress::Progress;
use super::{RecordSource, bad_record};
use crate::failure::Failure;
use crate::interrupt::Stdin;
use crate::options::GlobalOptions;
use crate::output::note;

#[derive(Debug, clap::Args)]
#[group(id = "input")]
pub(super) struct Args {
    /// Input file; `-` reads from stdin
    #[arg(default_value = "-")]
    file: String,
    /// Input format [default: by the file's extension, else by its first line, else jsonl]
    #[arg(long, short, value_enum)]
    format: Option<InputFormat>,
    /// For csv and tsv: the first row below the title has names, not a record; --no-header says the
    /// opposite [default: if it has the cells `key` and `value`; a doubtful row is refused]
    #[arg(long)]
    header: bool,
    /// For csv: the character between cells [default: comma, semicolon, TAB or |, as in the first
    /// row; a doubtful row is refused]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    delimiter: Option<u8>,
    /// For csv and tsv: whether backslashes start escapes [default: on with --format tsv, and below
    /// the header that `export` writes; off below other names in csv; else a doubtful cell is
    /// refused]
    #[arg(long, value_enum)]
    escapes: Option<Escapes>,
    /// For csv and tsv: whether quotes enclose cells [default: on for csv, off with --format tsv;
    /// else a doubtful cell is refused]
    #[arg(long, value_enum)]
    quotes: Option<Quotes>,
    /// For jsonl: which fields are base64 [default: none; a record that looks like one of Consul or
    /// etcd is refused]
    #[arg(long, value_enum, conflicts_with = "generate")]
    base64: Option<Base64>,
    /// What becomes of columns and fields beside the key, the value and ttl_seconds [default: drop
    /// with --value-field; else they are refused]
    #[arg(long, value_enum, conflicts_with = "generate")]
    extra_fields: Option<ExtraFields>,
    /// The column or field that has the key [default: key; for debian-stanzas, Package]
    #[arg(long, value_name = "NAME")]
    key_field: Option<String>,
    /// The column of csv that has the value [default: value]
    #[arg(long, value_name = "NAME")]
    value_field: Option<String>,
    /// Store each row or object whole, as JSON, under its key field
    #[arg(long, conflicts_with_all = ["value_field", "generate"])]
    whole_records: bool,
}

fn delimiter(typed: &str) -> Result<u8, &'static str> {
    match typed.as_bytes() {
        b"\\t" | b"tab" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("one ASCII character other than a quote is expected, or `tab`"),
    }
}

/// An input whose format is chosen.
pub(super) struct Source {
    pub(super) progress: Progress,
    pub(super) records: RecordSource,
    /// The format and the reason for it, for the message of an error.
    pub(super) read_as: Option<String>,
}

impl Args {
    /// The name of the input in messages.
    pub(super) fn name(&self) -> &str {
        if self.file == "-" { "stdin" } else { &self.file }
    }

    fn options(&self, global: &GlobalOptions) -> Options {
        Options {
            format: self.format,
            header: (self.header || global.no_header).then_some(self.header),
            escapes: self.escapes,
            quotes: self.quotes,
            base64: self.base64,
            extra_fields: self.extra_fields,
            delimiter: self.delimiter,
            key_field: self.key_field.clone(),
            value_field: self.value_field.clone(),
            whole_records: self.whole_records,
            null: global.null,
        }
    }

    /// The records of a regular file, which print nothing as they are read.
    pub(super) fn preview(&self, global: &GlobalOptions) -> Option<Preview> {
        let metadata = std::fs::metadata(&self.file).ok();
        let bytes = metadata.filter(|metadata| metadata.is_file() && self.file != "-")?.len();
        let options = self.options(global);
        let path = self.file.clone();
        let open = move || {
            let reader = decode(File::open(&path).ok()?);
            let records: RecordSource = Box::new(Records::open(reader, &path, options).ok()?);
            Some(records)
        };
        Some(Preview { bytes, open: Box::new(open) })
    }

    /// Waits for the first line. The records print what was guessed or dropped as they are read.
    pub(super) async fn open(&self, global: &GlobalOptions) -> Result<Source, Failure> {
        let options = self.options(global);
        let (input, length) = open(&self.file)?;
        let progress = Progress::for_input(length);
        let reader = decode(progress.reader(input));
        let name = self.name().to_owned();
        let path = name.clone();
        let opening = tokio::task::spawn_blocking(move || Records::open(reader, &path, options));
        let opened = match opening.await {
            Ok(Ok(records)) => Ok(records),
            Ok(Err(OpenError::Options(reason))) => Err(Failure::Usage(reason)),
            Ok(Err(OpenError::Input(error))) => Err(bad_record(&name, &error)),
            Err(error) => Err(Failure::Input(error.to_string())),
        };
        let mut records = opened.inspect_err(|_| drop(progress.finish()))?;
        let read_as = Some(format!("{name} was read as {}", records.format_choice()));
        let records = Box::new(std::iter::from_fn(move || {
            let record = records.next();
            for text in records.take_notes() {
                note(&format!("note: {name}: {text}"));
            }
            record
        }));
        Ok(Source { progress, records, read_as })
    }
}

/// Opens the input. Returns its length if it is a regular file.
fn open(path: &str) -> Result<(Box<dyn Read + Send>, Option<u64>), Failure> {
    if path == "-" {
        return Ok((Box::new(Stdin::open().map_err(Failure::io("stdin"))?), None));
    }
    let file = File::open(path).map_err(Failure::io(path))?;
    let metadata = file.metadata().map_err(Failure::io(path))?;
    let length = metadata.is_file().then_some(metadata.len());
    Ok((Box::new(file), length))
}
