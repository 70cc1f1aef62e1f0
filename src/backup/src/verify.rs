//! Finds the backup that a command names, and reads all of it to check it.
//!
//! What is not a file of its own is first written to a temporary one: the input of a pipe, a
//! moment of a continuous backup, the keys of a prefix.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::{TimestampArg, text};
use bytes::Bytes;
use proto::limits::LOGICAL_BITS;

use crate::continuous::{Directory, Moment};
use crate::error::{Error, Result};
use crate::files::{Cursor, File, Output};
use crate::format::{Block, Header, Reader, Summary, crc};
use crate::host::Host;
use crate::location;
use crate::notice::Notice;

/// Identifies a backup in the mark of its restore: the cluster id and the start of the save. For a
/// part of a backup, see [`part_id`].
pub(crate) type BackupId = (u64, u64);

/// Where a backup is.
pub enum Source {
    /// A file, a directory of single saves, or a continuous backup.
    Path(PathBuf),
    /// Standard input, or a stream in its place.
    Stdin(Box<dyn Read>),
}

/// A backup, or a part of it.
pub struct Selection {
    /// Where the backup is.
    pub source: Source,
    /// The moment; `None` for the last one.
    pub at: Option<TimestampArg>,
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
}

/// A backup that is complete and undamaged.
pub struct Verified {
    /// The file or directory from which it was read; `-` for standard input.
    pub path: PathBuf,
    /// What it holds.
    pub summary: Summary,
    /// The file stays open, because a save may replace the one at `path`.
    file: Arc<dyn File>,
    pub(crate) id: BackupId,
}

/// Reads the blocks of a verified backup.
pub struct Blocks<'a> {
    path: &'a Path,
    reader: Reader<Cursor>,
}

impl Verified {
    /// Reads the file again from its start.
    pub fn blocks(&self) -> Result<Blocks<'_>> {
        let path = &self.path;
        let reader = Reader::start(Cursor::new(&self.file)).map_err(Error::unreadable(path))?;
        // A file that is overwritten later fails the checksums, which include the header.
        if reader.summary.header != self.summary.header {
            let name = text::path(path);
            return Err(Error::Unreadable(format!("{name} was overwritten after it was verified")));
        }
        Ok(Blocks { path, reader })
    }
}

impl Blocks<'_> {
    /// Returns `None` at the end of the file.
    pub fn next_block(&mut self) -> Result<Option<Block>> {
        self.reader.next_block().map_err(Error::unreadable(self.path))
    }

    /// The part of the file up to the end of the last block.
    pub(crate) fn read_so_far(&self) -> &Summary {
        &self.reader.summary
    }
}

/// Checks a backup. This needs no cluster.
pub async fn open(host: &Host, selection: Selection) -> Result<Verified> {
    open_resumed(host, selection, Vec::new()).await
}

/// Works like [`open`]. If one of the ids in `resumed` is of a moment of this backup, that moment
/// is used again, unless the selection names a fixed one.
pub(crate) async fn open_resumed(
    host: &Host,
    selection: Selection,
    resumed: Vec<BackupId>,
) -> Result<Verified> {
    let at = selection.at.filter(|at| *at != TimestampArg::Now);
    let wanted = Wanted { at, prefix: selection.prefix, resumed };
    // In the background, the work does not keep the caller from cancelling the command.
    match selection.source {
        Source::Path(path) => host.in_background(move |host| wanted.in_path(host, &path)).await,
        Source::Stdin(stream) => {
            let file = copy_to_temporary(host, stream)?;
            host.in_background(move |host| wanted.in_file(host, "-".into(), file)).await
        }
    }
}

fn copy_to_temporary(host: &Host, mut stream: Box<dyn Read>) -> Result<Arc<dyn File>> {
    let copy = Output::temporary(&*host.files)?;
    io::copy(&mut stream, &mut copy.cursor()).map_err(|error| {
        let directory = text::path(&host.files.temporary_directory());
        Error::Io { context: format!("copying stdin to {directory}"), error }
    })?;
    Ok(copy.file)
}

/// The part of a backup that a command asks for.
struct Wanted {
    at: Option<TimestampArg>,
    prefix: Bytes,
    resumed: Vec<BackupId>,
}

impl Wanted {
    fn in_path(&self, host: &Host, path: &Path) -> Result<Verified> {
        if let Ok(directory) = Directory::read(&host.files, path)
            && directory.is_continuous()
        {
            return self.in_continuous(host, directory);
        }
        let path = location::find(host, path)?;
        let file = host.files.open(&path).map_err(Error::io(&path))?;
        self.in_file(host, path, file)
    }

    /// Checks one file, which has a single moment.
    fn in_file(&self, host: &Host, path: PathBuf, file: Arc<dyn File>) -> Result<Verified> {
        let whole = check_file(host, path, file)?;
        let header = &whole.summary.header;
        if self.timestamp(host, header.timestamp)? != header.timestamp {
            return Err(Error::Usage(format!(
                "--at: {} has only the data as of {}; `backup follow` keeps all moments",
                text::path(&whole.path),
                text::time(header.timestamp)
            )));
        }
        if header.prefix.starts_with(&self.prefix) {
            return Ok(whole);
        }
        let moment = Moment::of_base(whole.path.clone(), whole.blocks()?.reader);
        self.extract(host, &whole.path, moment)
    }

    fn in_continuous(&self, host: &Host, mut directory: Directory) -> Result<Verified> {
        let path = directory.path.clone();
        if location::list(&*host.files, &path).is_ok_and(|saves| !saves.is_empty()) {
            host.notice(Notice::SingleSavesIgnored);
        }
        let at = match (self.at, self.interrupted_moment(&directory)) {
            (None | Some(TimestampArg::Ago(_)), Some(interrupted)) => interrupted,
            (None, None) => directory.last_written()?,
            _ => self.timestamp(host, directory.last_file())?,
        };
        let backup = loop {
            let error = match directory.open(at).and_then(|it| self.extract(host, &path, it)) {
                Ok(backup) => break backup,
                Err(error) => error,
            };
            // A running follower may have merged files into others meanwhile.
            let current = Directory::read(&host.files, &path)?;
            if directory.parts.iter().all(|part| current.parts.contains(part)) {
                return Err(error);
            }
            directory = current;
        };
        let header = &backup.summary.header;
        if header.timestamp > header.created && backup.summary.has_raw_data() {
            host.notice(Notice::RawDataAreOlder(header.created));
        }
        Ok(backup)
    }

    /// The moment of this directory whose restore is unfinished, if there is one.
    fn interrupted_moment(&self, directory: &Directory) -> Option<u64> {
        self.resumed.iter().find_map(|&id @ (_, moment)| {
            let base = directory.plan(moment).ok()?.base;
            let header = directory.header_of(base)?.part(moment, &self.prefix);
            (part_id(&header) == id).then_some(moment)
        })
    }

    /// The wanted timestamp in a backup whose last moment is `last`. There may be no cluster, so
    /// the clock of this machine tells the time.
    fn timestamp(&self, host: &Host, last: u64) -> Result<u64> {
        let Some(at) = self.at else { return Ok(last) };
        let now = last.max(host.clock.wall_ms() << LOGICAL_BITS);
        at.timestamp(now).map_err(|_| {
            Error::NotFound(format!("--at: the backup ends at {} ({last})", text::time(last)))
        })
    }

    /// Writes the wanted keys of a moment to a temporary file.
    fn extract(&self, host: &Host, path: &Path, moment: Moment) -> Result<Verified> {
        let output = Output::temporary(&*host.files)?;
        let summary = moment.write(&self.prefix, &output)?;
        let id = part_id(&summary.header);
        Ok(Verified { path: path.to_owned(), summary, file: output.file, id })
    }
}

fn check_file(host: &Host, path: PathBuf, file: Arc<dyn File>) -> Result<Verified> {
    let progress = host.observer.progress("verifying", file.size().unwrap_or(0));
    let mut reader = Reader::start(Cursor::new(&file)).map_err(Error::unreadable(&path))?;
    while reader.next_block().map_err(Error::unreadable(&path))?.is_some() {
        progress.set(reader.summary.file_bytes(), reader.summary.keys());
    }
    let summary = reader.summary;
    let id = (summary.header.cluster_id, summary.header.created);
    Ok(Verified { path, summary, file, id })
}

/// The id of a moment or a prefix that was taken out of a backup. Its second number is the moment.
fn part_id(header: &Header) -> BackupId {
    let part = crc(0, &[&header.created.to_be_bytes(), &header.prefix]);
    (header.cluster_id ^ u64::from(part), header.timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Files;
    use crate::format::Writer;
    use crate::system::LocalFiles;

    #[test]
    fn a_file_that_was_overwritten_in_place_is_not_taken_for_the_verified_one() {
        let file = LocalFiles.temporary().unwrap();
        let save = |created| {
            let header = Header { created, ..Header::default() };
            let mut writer = Writer::start(Cursor::new(&file), header).unwrap();
            writer.finish().unwrap();
            writer.summary
        };
        let backup =
            Verified { path: "a".into(), summary: save(1), file: file.clone(), id: (0, 1) };
        assert!(backup.blocks().is_ok());
        save(2);
        assert!(backup.blocks().is_err());
    }
}
