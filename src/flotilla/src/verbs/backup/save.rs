//! `backup save`: reads one section after the other into a partial file, then publishes it.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};

use admin::Admin;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, ScanOptions, Snapshot};
use proto::flotillapb::ListRegionsRequest;

use super::archive::{Header, Reader, Section, Summary, Writer};
use super::barriers::{check_no_restore, hold};
use super::files::{PartialFile, is_pipe, unwritable};
use super::pages::Pages;
use super::report::{self, Progress, shown};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg::{self, TimestampArg};

const NOT_SAVED: &str = "nothing was saved";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A file; a directory (one that exists, or with a final /), which gets a new file each time;
    /// or - for stdout
    #[arg(value_parser = super::files::path_parser())]
    path: PathBuf,
    /// Only keys with this prefix
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Transactional data as of this time: '5m ago', a time, or a timestamp [default: now]
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    at: Option<TimestampArg>,
    /// Continue an interrupted save, if there is one, as of its time
    #[arg(long, conflicts_with = "at")]
    resume: bool,
    /// Replace the file even if it is not an earlier backup of the same cluster and prefix
    #[arg(long)]
    overwrite: bool,
}

pub(super) async fn run(
    context: &Context,
    client: &Client,
    admin: &Admin,
    args: Args,
) -> Result<(), Failure> {
    let prefix = context.key(args.prefix.as_deref().unwrap_or_default())?;
    check_no_restore(admin, NOT_SAVED).await?;
    let created = client.timestamp().await?;
    let timestamp = args.at.map_or(Ok(created), |at| at.timestamp(created));
    let timestamp = timestamp.map_err(|why| Failure::Usage(format!("--at: {why}")))?;
    let header = Header { cluster_id: client.cluster_id(), created, timestamp, prefix };
    if is_pipe(&args.path) {
        return save_to_stdout(client, admin, header, &args).await;
    }
    let partial = PartialFile::open(&args.path)?;
    match (Save { client, admin, partial: &partial }).run(header, &args).await {
        Ok((path, summary)) => report::print(&context.output, &path, &summary),
        Err(failure) => {
            // A full disk gets its space back, and data whose sync has failed are not continued.
            if matches!(failure, Failure::Io { .. }) || partial.is_empty() {
                partial.remove();
            } else {
                let path = shown(&partial.path);
                let advice = match &failure {
                    Failure::Client(error) if error.is_retryable() => {
                        "save again, or continue it with --resume"
                    }
                    _ => "a save without --resume starts anew",
                };
                note(&format!("{path} is unfinished: {advice}"));
            }
            Err(failure)
        }
    }
}

async fn save_to_stdout(
    client: &Client,
    admin: &Admin,
    header: Header,
    args: &Args,
) -> Result<(), Failure> {
    if args.resume {
        return Err(Failure::Usage("--resume: a save to a pipe cannot be continued".to_owned()));
    }
    if io::stdout().is_terminal() {
        return Err(Failure::Usage("a backup is binary: send stdout to a pipe or a file".into()));
    }
    // A reader that has gone is a failure here, unlike after a scan.
    let write_failure = &|error| Failure::Input(format!("cannot write to stdout: {error}"));
    let mut output = BufWriter::new(io::stdout());
    let mut writer = Writer::start(&mut output, header).map_err(write_failure)?;
    Copy { client, admin, write_failure }.run(&mut writer).await?;
    let summary = writer.summary;
    output.flush().map_err(write_failure)?;
    report::note_fields(&args.path, &summary);
    Ok(())
}

/// Saves a new file, and leaves nothing after a failure.
pub(super) async fn save_new(
    client: &Client,
    admin: &Admin,
    header: Header,
    path: &Path,
) -> Result<Summary, Failure> {
    check_no_restore(admin, NOT_SAVED).await?;
    let partial = PartialFile::open(path)?;
    let args = Args { path: path.into(), prefix: None, at: None, resume: false, overwrite: false };
    let saved = Save { client, admin, partial: &partial }.run(header, &args).await;
    saved.map(|(_, summary)| summary).inspect_err(|_| partial.remove())
}

fn check_continuation(saved: &Header, now: &Header) -> Result<(), Failure> {
    let reason = if !saved.has_same_source(now) {
        "is of another cluster or prefix"
    } else if saved.created > now.created {
        // The cluster was put back from a copy; transactions may still commit below the snapshot.
        "is ahead of the cluster's timestamps"
    } else {
        return Ok(());
    };
    Err(Failure::Usage(format!("--resume: the interrupted save {reason}")))
}

struct Save<'a> {
    client: &'a Client,
    admin: &'a Admin,
    partial: &'a PartialFile,
}

impl<'a> Save<'a> {
    async fn run(&self, header: Header, args: &Args) -> Result<(PathBuf, Summary), Failure> {
        let saved = if args.resume { self.saved_part().await } else { None };
        if !args.overwrite {
            self.partial
                .check_replacement(saved.as_ref().map_or(&header, |saved| &saved.header))?;
        }
        let mut writer = self.writer(header, saved)?;
        let (Save { client, admin, .. }, write_failure) = (self, &self.write_failure());
        if let Err(failure) = (Copy { client, admin, write_failure }).run(&mut writer).await {
            if writer.summary.keys() == 0 || matches!(failure, Failure::Unhealthy(_)) {
                self.partial.truncate(0).map_err(write_failure)?;
            }
            return Err(failure);
        }
        let path = self.partial.publish(writer.summary.header.created).map_err(write_failure)?;
        Ok((path, writer.summary))
    }

    fn write_failure(&self) -> impl Fn(io::Error) -> Failure {
        unwritable(&self.partial.path)
    }

    /// The partial file up to its last intact block; `None` if it has none.
    async fn saved_part(&self) -> Option<Summary> {
        let (mut reader, mut intact) = (Reader::start(&*self.partial.file).ok()?, None);
        while let Ok(Some(_)) = reader.next_block() {
            intact = Some(reader.summary.clone());
            // Yielding lets Ctrl-C end the command.
            tokio::task::yield_now().await;
        }
        intact
    }

    fn writer(&self, header: Header, saved: Option<Summary>) -> Result<Writer<&'a File>, Failure> {
        let writer = match saved {
            None => self.partial.truncate(0).and_then(|file| Writer::start(file, header)),
            Some(saved) => {
                check_continuation(&saved.header, &header)?;
                let time = timestamp_arg::show(saved.header.timestamp);
                note(&format!("continuing after {} keys, as of {time}", saved.keys()));
                self.partial.truncate(saved.file.bytes).map(|file| Writer::resume(file, saved))
            }
        };
        writer.map_err(self.write_failure())
    }
}

/// Copies the data of a cluster into a backup.
struct Copy<'a> {
    client: &'a Client,
    admin: &'a Admin,
    write_failure: &'a dyn Fn(io::Error) -> Failure,
}

impl Copy<'_> {
    /// Copies what the file still lacks, and ends it.
    async fn run(&self, writer: &mut Writer<impl Write>) -> Result<(), Failure> {
        let estimate = self.estimated_bytes(&writer.summary.header).await?;
        let first = writer.summary.last_key.as_ref().map_or(Section::Transactional, |last| last.0);
        let snapshot = self.client.snapshot(writer.summary.header.timestamp);
        let mut barrier = match first {
            Section::Transactional => hold(&snapshot, &writer.summary.header).await?,
            _ => None,
        };
        let progress = Progress::new("saving", estimate);
        for section in Section::ALL.into_iter().filter(|section| *section >= first) {
            let copied = self.copy(section, &snapshot, writer, &progress).await;
            if let Some(barrier) = barrier.take() {
                barrier.release().await;
            }
            copied?;
        }
        // A restore that has begun meanwhile may be in the raw data in part.
        check_no_restore(self.admin, NOT_SAVED).await?;
        writer.finish().map_err(self.write_failure)
    }

    async fn copy(
        &self,
        section: Section,
        snapshot: &Snapshot,
        writer: &mut Writer<impl Write>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let Summary { header, last_key, .. } = writer.summary.clone();
        let saved = last_key.filter(|last| last.0 == section).map(|last| last.1);
        let mut options = ScanOptions::prefix(header.prefix);
        // The scan starts at the saved key itself, because its successor may be too long for a
        // bound.
        options.start = saved.clone().unwrap_or(options.start);
        let mut pages = Pages::new(self.client, snapshot, section, options);
        while let Some(mut entries) = pages.next().await? {
            entries.retain(|entry| Some(&entry.key) != saved.as_ref());
            writer.append(section, &entries).map_err(self.write_failure)?;
            progress.set(writer.summary.data_bytes(), writer.summary.keys());
        }
        Ok(())
    }

    /// The size of the regions as last reported, old versions included.
    async fn estimated_bytes(&self, header: &Header) -> Result<u64, Failure> {
        let range = ScanOptions::prefix(header.prefix.clone());
        let (start_key, end_key) = (range.start, range.end);
        let filter = ListRegionsRequest { start_key, end_key, ..Default::default() };
        Ok(self.admin.regions(filter).await?.iter().map(|view| view.approximate_bytes).sum())
    }
}
