//! `load`: writes many records from a file or stdin, or generated ones.
//!
//! One thread reads and parses the input, a bounded window ahead. The records of a window are
//! sorted into batches (`window`), which are sent concurrently (`writer`). Records with the same
//! key are written in the order of the input, and the last one wins. Batches are retried until
//! `--timeout` (here 60 s by default), for example while a leader is elected.
//!
//! The reader decodes the text, splits it into records with the crate `input`, and checks their
//! size, so that an invalid one is reported with its line.
//!
//! Only acknowledged records are counted. The first batch that fails after its retries ends the
//! load. An error in the input ends it after all earlier records are written.

mod generate;
mod placement;
mod progress;
mod source;
mod window;
mod writer;

use input::records;
use records::{Record, RecordError};

use crate::context::Context;
use crate::failure::{Failure, is_interrupted};
use crate::options::GlobalOptions;
use crate::output::note;
pub(crate) use generate::split_keys;
use placement::Preview;
use progress::Progress;
use source::Source;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    input: source::Args,
    /// Write this many generated records instead of reading a file. Their keys are 16 hex digits,
    /// evenly distributed
    #[arg(long, value_name = "N", conflicts_with_all = ["file", "format", "header", "delimiter", "escapes", "quotes", "value_field"])]
    generate: Option<u64>,
    /// Size of generated values in bytes
    #[arg(long, default_value_t = 256, requires = "generate",
        value_parser = clap::value_parser!(u32).range(0..=6 << 20))]
    value_bytes: u32,
    /// Prefix added to every key
    #[arg(long, default_value = "")]
    key_prefix: String,
    /// Number of batches sent concurrently
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// Maximum number of records per batch
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=8192))]
    batch: u32,
    /// Skip invalid records, such as empty or too long keys, instead of stopping
    #[arg(long)]
    skip_bad: bool,
}

/// A smaller load does not even ask the scheduler whether it should place regions.
const PLACED_BYTES_MIN: u64 = 4 << 20;

impl Args {
    /// The records a second time, if they are many and can be read twice.
    fn preview(&self, options: &GlobalOptions) -> Option<Preview> {
        let value_bytes = self.value_bytes;
        let preview = match self.generate {
            Some(count) => Preview {
                bytes: count.saturating_mul(generate::KEY_BYTES + u64::from(value_bytes)),
                open: Box::new(move || Some(Box::new(generate::records(count, value_bytes)))),
            },
            None => self.input.preview(options)?,
        };
        (preview.bytes >= PLACED_BYTES_MIN).then_some(preview)
    }
}

/// Loads the records, and reports their number and the throughput.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let prefix = context.key(&args.key_prefix)?;
    let db = context.database().await?.with_timeout(context.options.long_timeout());
    if let Some(preview) = args.preview(&context.options) {
        let admin = context.admin().await?;
        crate::progress::report("sampling the keys, and placing regions for them");
        let placing = placement::place(&admin, preview, prefix.clone(), context.space(None));
        if let Err(error) = placing.await {
            note(&admin::placement::failure_note(&error));
        }
    }
    let Source { progress, records, read_as } = match args.generate {
        Some(count) => Source {
            progress: Progress::for_records(count),
            records: Box::new(generate::records(count, args.value_bytes)),
            read_as: None,
        },
        None => args.input.open(&context.options).await?,
    };
    let writers = args.concurrency.into();
    let batch_records = args.batch as usize;
    let writer = writer::Writer {
        db,
        space: context.space(None),
        protection: context.protection.clone(),
        limits: window::Limits { writers, batch_records },
        progress: progress.clone(),
    };
    let source = args.input.name();
    let mut report = Report { progress: progress.clone(), is_cut_off: true };
    let outcome = writer.feed(records, prefix, args.skip_bad, source.to_owned()).await;
    report.is_cut_off = matches!(outcome, Err(Failure::Client(_) | Failure::Interrupted));
    drop(report);
    if matches!(outcome, Err(Failure::Input(_))) && progress.has_written() {
        note("the records before the error are written; a repeated load writes them again");
    }
    match (outcome, read_as) {
        (Err(Failure::Input(error)), Some(read_as)) => {
            Err(Failure::Input(format!("{error}; {read_as}")))
        }
        (Ok(()), Some(read_as)) if progress.has_skipped() => {
            note(&read_as);
            Ok(())
        }
        (outcome, _) => outcome,
    }
}

/// Prints how far a load has got when it is dropped, which Ctrl-C does to the whole load.
struct Report {
    progress: Progress,
    /// Whether the load has ended at no certain place of its input.
    is_cut_off: bool,
}

impl Drop for Report {
    fn drop(&mut self) {
        note(&self.progress.finish());
        if self.is_cut_off {
            note("any part of the records may have been written: repeat the whole load");
        }
    }
}

type RecordSource = Box<dyn Iterator<Item = Result<Record, RecordError>> + Send>;

/// The error for an invalid record.
fn bad_record(path: &str, error: &RecordError) -> Failure {
    match error {
        RecordError::Io { error, .. } if is_interrupted(error) => Failure::Interrupted,
        _ => Failure::Input(format!("{path}: {error}")),
    }
}
