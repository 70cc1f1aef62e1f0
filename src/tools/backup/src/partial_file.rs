//! A file that gets its name only when it is complete.
//!
//! On a disk it is written under another name, and locked against other writers. Then it is synced
//! and renamed, and its directory is synced. In an object store it is an upload, which ends with
//! its process.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::files::{Cursor, Files, Kind, Output, Publishing, Renames};
use crate::location;

pub(crate) struct PartialFile {
    files: Arc<dyn Files>,
    pub(crate) output: Output,
    pub(crate) path: PathBuf,
    /// The file or directory for which it is written.
    pub(crate) destination: PathBuf,
}

impl PartialFile {
    /// Opens or creates the partial file for `destination`, and keeps its contents.
    pub(crate) fn open(files: &Arc<dyn Files>, destination: &Path) -> Result<PartialFile> {
        match files.publishing() {
            Publishing::ByRename(renames) => {
                location::check_kind(&**files, destination)?;
                PartialFile::lock(files, renames, destination).map_err(Error::io(destination))
            }
            Publishing::ByUpload(uploads) => {
                let file = uploads.upload(destination).map_err(Error::io(destination))?;
                let output = Output::new(file, destination);
                let path = destination.to_owned();
                Ok(PartialFile {
                    files: Arc::clone(files),
                    output,
                    path: path.clone(),
                    destination: path,
                })
            }
        }
    }

    /// Works like [`PartialFile::open`] for a save that begins at `created`, whose destination may
    /// be a directory. An upload needs its final name from the start.
    pub(crate) fn for_save(
        files: &Arc<dyn Files>,
        destination: &Path,
        created: u64,
    ) -> Result<PartialFile> {
        let is_upload = matches!(files.publishing(), Publishing::ByUpload(_));
        if is_upload && files.kind(destination).map_err(Error::io(destination))? == Kind::Directory
        {
            return PartialFile::open(files, &location::path_in(destination, created));
        }
        PartialFile::open(files, destination)
    }

    /// Opens the file for the spool of this save, if a later command can continue the save.
    pub(crate) fn spool(&self) -> Result<Option<PartialFile>> {
        let open = || PartialFile::open(&self.files, &self.path.with_extension("spool"));
        self.has_name().then(open).transpose()
    }

    fn lock(
        files: &Arc<dyn Files>,
        renames: &dyn Renames,
        destination: &Path,
    ) -> io::Result<PartialFile> {
        if destination.as_os_str().as_encoded_bytes().ends_with(b"/") {
            files.create_directory(destination)?;
        }
        let destination = renames.follow_link(destination)?;
        let path = location::partial_path(&**files, &destination);
        let file = renames.open_locked(&path).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => io::Error::other("another save is writing there"),
            _ => error,
        })?;
        Ok(PartialFile {
            files: Arc::clone(files),
            output: Output::new(file, &path),
            path,
            destination,
        })
    }

    /// Keeps the first `bytes`, and returns a cursor behind them.
    pub(crate) fn truncate(&self, bytes: u64) -> Result<Cursor> {
        self.output.file.truncate(bytes).map_err(self.output.error())?;
        Ok(Cursor::at(&self.output.file, bytes))
    }

    /// The path under which a save is published. `created` is the timestamp of its start.
    pub(crate) fn final_path(&self, created: u64) -> PathBuf {
        if self.has_name() && self.files.is_directory(&self.destination) {
            return location::path_in(&self.destination, created);
        }
        self.destination.clone()
    }

    /// Gives the file its final name, under which it survives a loss of power.
    pub(crate) fn publish(&self, path: &Path) -> Result {
        self.output.file.sync().map_err(self.output.error())?;
        let Publishing::ByRename(renames) = self.files.publishing() else { return Ok(()) };
        renames.rename(&self.path, path).map_err(self.output.error())?;
        let directory = path.parent().unwrap_or(path);
        self.files.sync_directory(directory).map_err(self.output.error())
    }

    /// Whether a later command would find anything to continue.
    pub(crate) fn is_resumable(&self) -> bool {
        self.has_name() && !matches!(self.output.file.size(), Ok(0))
    }

    fn has_name(&self) -> bool {
        matches!(self.files.publishing(), Publishing::ByRename(_))
    }

    pub(crate) fn remove(&self) {
        if self.has_name() {
            // If the file cannot be removed, the next writer replaces it.
            let _ = self.files.remove(&self.path);
        }
    }
}

/// Writes a whole file, and leaves nothing after a failure.
pub(crate) fn write_file(
    files: &Arc<dyn Files>,
    path: &Path,
    write: impl FnOnce(&Output) -> Result,
) -> Result {
    let mut partial = PartialFile::open(files, path)?;
    // Errors name the final file, because the partial one is gone by then.
    partial.output = Output::new(partial.output.file, path);
    let written = partial.truncate(0).and_then(|_| write(&partial.output));
    let published = written.and_then(|()| partial.publish(&partial.destination));
    if published.is_err() {
        partial.remove();
    }
    published
}
