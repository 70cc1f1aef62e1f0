//! Reads a whole backup to check it.

use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};

use super::archive::{Reader, Summary};
use super::files::{self, unreadable};
use super::report::{Progress, shown};
use crate::failure::Failure;

/// A backup that is complete and undamaged.
pub(super) struct Verified {
    pub(super) path: PathBuf,
    /// The file stays open, because a save may replace the one at `path`.
    file: File,
    pub(super) summary: Summary,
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

pub(super) async fn open(path: &Path) -> Result<Verified, Failure> {
    let path = files::find(path)?;
    let file = File::open(&path).map_err(Failure::io(shown(&path)))?;
    let progress = Progress::new("verifying", file.metadata().map_or(0, |file| file.len()));
    let mut reader = Reader::start(&file).map_err(unreadable(&path))?;
    while reader.next_block().map_err(unreadable(&path))?.is_some() {
        progress.set(reader.summary.file_bytes, reader.summary.keys());
        // Yielding lets Ctrl-C end the command.
        tokio::task::yield_now().await;
    }
    let summary = reader.summary;
    Ok(Verified { path, file, summary })
}

#[cfg(test)]
mod tests {
    use super::super::archive::{Header, Writer};
    use super::*;

    #[tokio::test]
    async fn a_file_that_was_overwritten_in_place_is_not_taken_for_the_verified_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let save = |created| {
            let header = Header { created, ..Header::default() };
            Writer::start(File::create(&file).unwrap(), header).unwrap().finish().unwrap();
        };
        save(1);
        let backup = open(file.path()).await.unwrap();
        assert!(backup.reader().is_ok());
        save(2);
        assert!(backup.reader().is_err());
    }
}
