//! Reads a whole backup to check it.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::archive::{Reader, Summary};
use super::files::{self, unreadable};
use super::report::{Progress, shown};
use crate::failure::Failure;

/// A backup that is complete and undamaged.
pub(super) struct Verified {
    pub(super) path: PathBuf,
    /// Stays open, because a save may replace the file at `path`.
    pub(super) file: File,
    pub(super) summary: Summary,
}

pub(super) async fn open(path: &Path) -> Result<Verified, Failure> {
    let path = files::find(path)?;
    let file = File::open(&path).map_err(Failure::io(shown(&path)))?;
    let progress = Progress::new("verifying", file.metadata().map_or(0, |file| file.len()));
    let mut reader = Reader::start(&file).map_err(unreadable(&path))?;
    while reader.next_block().map_err(unreadable(&path))?.is_some() {
        progress.set(reader.summary.file_bytes, reader.summary.keys());
        // Lets Ctrl-C end the command.
        tokio::task::yield_now().await;
    }
    let summary = reader.summary;
    Ok(Verified { path, file, summary })
}
