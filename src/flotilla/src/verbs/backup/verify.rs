//! Finds the backup that a command names, and reads all of it to check it.
//!
//! What is not a file of its own is first written to a temporary one: the input of a pipe, a
//! moment of a continuous backup, the keys of a prefix.

use std::fs::File;
use std::io::{self, IsTerminal, Seek};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use proto::limits::LOGICAL_BITS;

use super::archive::{Header, Reader, Summary};
use super::continuous::directory::Directory;
use super::continuous::merge;
use super::files::{self, temporary_file, unreadable, unwritable_temporary};
use super::frames::crc;
use super::report::{Progress, shown};
use crate::context::Context;
use crate::failure::Failure;
use crate::interrupt::Stdin;
use crate::output::note;
use crate::timestamp_arg::{self, TimestampArg};

/// A backup, or a part of it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Selection {
    /// A backup; a directory, whose newest backup is used; or - for stdin
    #[arg(value_parser = files::path_parser())]
    path: PathBuf,
    /// The moment of a continuous backup: '5m ago', a time, or a timestamp [default: its last]
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    at: Option<TimestampArg>,
    /// Only keys with this prefix
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
}

/// A backup that is complete and undamaged.
pub(super) struct Verified {
    pub(super) path: PathBuf,
    /// The file stays open, because a save may replace the one at `path`.
    file: File,
    pub(super) summary: Summary,
    /// The cluster id and the start of the save; for a part of a backup, see [`part_id`].
    pub(super) id: (u64, u64),
}

impl Verified {
    /// Reads the file again from its start.
    pub(super) fn reader(&self) -> Result<Reader<&File>, Failure> {
        (&self.file).rewind().map_err(Failure::io(shown(&self.path)))?;
        let reader = Reader::start(&self.file).map_err(unreadable(&self.path))?;
        // A file that is overwritten later fails the checksums, which include the header.
        if reader.summary.header != self.summary.header {
            let name = shown(&self.path);
            return Err(Failure::Input(format!("{name} was overwritten after it was verified")));
        }
        Ok(reader)
    }
}

/// If one of the ids in `resumed` is of a moment of this backup, that moment is used again, unless
/// the selection names a fixed one.
pub(super) async fn open(
    context: &Context,
    selection: &Selection,
    resumed: Vec<(u64, u64)>,
) -> Result<Verified, Failure> {
    let prefix = context.key(selection.prefix.as_deref().unwrap_or_default())?;
    let path = selection.path.clone();
    let at = selection.at.filter(|at| *at != TimestampArg::Now);
    let piped = files::is_pipe(&path).then(read_stdin).transpose()?;
    // On a thread of its own the work does not keep Ctrl-C from ending the command.
    let opened = tokio::task::spawn_blocking(move || match piped {
        Some(file) => select(path, file, at, prefix),
        None if Directory::is_continuous(&path) => open_moment(&path, at, &prefix, &resumed),
        None => {
            let path = files::find(&path)?;
            let file = File::open(&path).map_err(Failure::io(shown(&path)))?;
            select(path, file, at, prefix)
        }
    });
    opened.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn read_stdin() -> Result<File, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::Usage("- reads a backup from stdin, which is a terminal".to_owned()));
    }
    let mut file = temporary_file()?;
    let copied = Stdin::open().and_then(|mut stdin| io::copy(&mut stdin, &mut file));
    let place = shown(&std::env::temp_dir());
    copied.and_then(|_| file.rewind()).map_err(Failure::io(format!("copying stdin to {place}")))?;
    Ok(file)
}

/// The timestamp of `--at` for a backup whose last moment is `last`. There may be no cluster, so
/// the clock of this machine tells the time.
fn moment(at: Option<TimestampArg>, last: u64) -> Result<u64, Failure> {
    let Some(at) = at else { return Ok(last) };
    let now = last.max(timestamp_arg::clock_ms() << LOGICAL_BITS);
    let ends = || format!("--at: the backup ends at {} ({last})", timestamp_arg::show(last));
    at.timestamp(now).map_err(|_| Failure::NotFound(ends()))
}

/// Checks one file, which has a single moment.
fn select(
    path: PathBuf,
    file: File,
    at: Option<TimestampArg>,
    prefix: Bytes,
) -> Result<Verified, Failure> {
    let whole = check(path, file)?;
    let header = &whole.summary.header;
    if moment(at, header.timestamp)? != header.timestamp {
        return Err(Failure::Usage(format!(
            "--at: {} has only the data as of {}; `backup follow` keeps all moments",
            shown(&whole.path),
            timestamp_arg::show(header.timestamp)
        )));
    }
    if header.prefix.starts_with(&prefix) {
        return Ok(whole);
    }
    let base = (whole.path.as_path(), whole.reader()?);
    extract(&whole.path, |output| {
        let changes = Box::new(std::iter::empty());
        merge::write_backup(base, changes, (header.timestamp, &prefix), output)
    })
}

fn check(path: PathBuf, file: File) -> Result<Verified, Failure> {
    let progress = Progress::new("verifying", file.metadata().map_or(0, |file| file.len()));
    let mut reader = Reader::start(&file).map_err(unreadable(&path))?;
    while reader.next_block().map_err(unreadable(&path))?.is_some() {
        progress.set(reader.summary.file.bytes, reader.summary.keys());
    }
    let summary = reader.summary;
    let id = (summary.header.cluster_id, summary.header.created);
    Ok(Verified { path, file, summary, id })
}

fn open_moment(
    path: &Path,
    at: Option<TimestampArg>,
    prefix: &Bytes,
    resumed: &[(u64, u64)],
) -> Result<Verified, Failure> {
    if files::list(path).is_ok_and(|saves| !saves.is_empty()) {
        note("warning: the directory's continuous backup is used, and not its single saves");
    }
    let mut directory = Directory::read(path)?;
    let is_of_directory = |id: &&(u64, u64)| {
        let base = directory.plan(id.1).ok().and_then(|plan| files::read_header(&plan.base.0).ok());
        base.is_some_and(|base| part_id(&base.part(id.1, prefix)) == **id)
    };
    let at = match (at, resumed.iter().find(is_of_directory)) {
        (None | Some(TimestampArg::Ago(_)), Some(&(_, interrupted))) => interrupted,
        (None, None) => directory.last()?,
        _ => moment(at, directory.last_file())?,
    };
    let backup = loop {
        match extract(path, |output| directory.plan(at)?.write_backup(prefix, output)) {
            Ok(backup) => break backup,
            Err(failure) => {
                // A running follower may have merged files into others meanwhile.
                let earlier = std::mem::replace(&mut directory, Directory::read(path)?);
                if earlier.parts.iter().all(|part| directory.parts.contains(part)) {
                    return Err(failure);
                }
            }
        }
    };
    let Summary { header, totals, .. } = &backup.summary;
    if header.timestamp > header.created && backup.summary.keys() > totals[0].keys {
        let time = timestamp_arg::show(header.created);
        note(&format!("warning: raw data have no history; those of this backup are from {time}"));
    }
    Ok(backup)
}

/// Has a backup written to a temporary file.
fn extract(
    path: &Path,
    write: impl FnOnce(merge::Output<'_>) -> Result<Summary, Failure>,
) -> Result<Verified, Failure> {
    let file = temporary_file()?;
    let summary = write((&file, &unwritable_temporary))?;
    Ok(Verified { path: path.to_owned(), file, id: part_id(&summary.header), summary })
}

/// The id of a moment or a prefix that was taken out of a backup. Its second number is the moment.
fn part_id(header: &Header) -> (u64, u64) {
    let part = crc(0, &[&header.created.to_be_bytes(), &header.prefix]);
    (header.cluster_id ^ u64::from(part), header.timestamp)
}

#[cfg(test)]
mod tests {
    use super::super::archive::Writer;
    use super::*;

    #[test]
    fn a_file_that_was_overwritten_in_place_is_not_taken_for_the_verified_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let save = |created| {
            let header = Header { created, ..Header::default() };
            Writer::start(File::create(&file).unwrap(), header).unwrap().finish().unwrap();
        };
        save(1);
        let backup = check(file.path().into(), File::open(&file).unwrap()).unwrap();
        assert!(backup.reader().is_ok());
        save(2);
        assert!(backup.reader().is_err());
    }
}
