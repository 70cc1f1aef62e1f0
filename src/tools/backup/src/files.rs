//! What backups need from a file system or an object store.
//!
//! The traits promise no more than POSIX does. The contents of a file survive a loss of power only
//! after [`File::sync`], and its name only after [`Files::sync_directory`].
//!
//! A missing file is [`io::ErrorKind::NotFound`]. Storage that is unavailable for now is
//! [`io::ErrorKind::HostUnreachable`], and the call may have had its effect. Other errors are
//! final.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::text;

use crate::error::{Error, Result};

/// What a path leads to, through any symbolic links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Nothing has this name.
    Missing,
    /// A regular file of this many bytes.
    File(u64),
    /// A directory.
    Directory,
    /// A pipe, a device or a socket.
    Other,
}

/// A file system. Its calls block.
pub trait Files: Send + Sync {
    /// What the path leads to.
    fn kind(&self, path: &Path) -> io::Result<Kind>;

    /// The names in a directory that are valid UTF-8, with their sizes, in any order.
    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>>;

    /// Opens a file for reading.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// How new files are written.
    fn publishing(&self) -> Publishing<'_>;

    /// Locks a directory until the result is dropped. Fails with [`io::ErrorKind::WouldBlock`] if
    /// it is locked already.
    fn lock_directory(&self, path: &Path) -> io::Result<Box<dyn Send>>;

    /// Creates a file without a name in [`Files::temporary_directory`].
    fn temporary(&self) -> io::Result<Arc<dyn File>>;

    /// The directory whose disk holds temporary files.
    fn temporary_directory(&self) -> PathBuf;

    /// Creates a directory and its parents, so that they survive a loss of power.
    fn create_directory(&self, path: &Path) -> io::Result<()>;

    /// Removes a name. On a disk, whoever has the file open can still read it.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable. The empty path is the working directory.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Runs long work on files beside the caller.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>);

    /// From now on, all calls give up soon if the storage is unavailable, also those that run.
    fn stop_waiting(&self) {}

    /// Returns the storage if it may keep every version of a file that is replaced.
    fn versioned(&self) -> Option<&dyn Versioned> {
        None
    }

    /// Whether the path is known to lead to a directory.
    fn is_directory(&self, path: &Path) -> bool {
        matches!(self.kind(path), Ok(Kind::Directory))
    }
}

/// How a file gets its name only when it is complete.
#[derive(Clone, Copy)]
pub enum Publishing<'a> {
    /// It is written under another name first.
    ByRename(&'a dyn Renames),
    /// It has no name while it is written.
    ByUpload(&'a dyn Uploads),
}

/// The calls with which a disk writes files.
pub trait Renames: Sync {
    /// The target of a symbolic link, or else the path itself.
    fn follow_link(&self, path: &Path) -> io::Result<PathBuf>;

    /// Opens or creates a file for its owner alone, keeps its contents, and locks it until it is
    /// dropped. Fails with [`io::ErrorKind::WouldBlock`] if it is locked already.
    fn open_locked(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Renames a file atomically, and replaces any file of the new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
}

/// The call with which an object store writes files.
pub trait Uploads: Sync {
    /// Begins a file that can only be appended to or emptied. [`File::sync`] completes it, and
    /// replaces any file at `path` atomically. If it is dropped before that, nothing remains.
    fn upload(&self, path: &Path) -> io::Result<Arc<dyn File>>;
}

/// A storage in which a value that changes often is kept with the lock of its directory.
pub trait Versioned {
    /// Replaces the note of the lock that this process holds. It becomes durable within seconds,
    /// and outlasts the lock.
    fn set_lock_note(&self, note: String);

    /// The last note of a directory's lock. It is empty if there is none, and in a copy of the
    /// directory.
    fn lock_note(&self, directory: &Path) -> io::Result<String>;
}

/// An open file. It has no position, so that several [`Cursor`]s can share it.
pub trait File: Send + Sync {
    /// Reads some bytes from `offset` on, and returns their number; zero at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes some of the bytes at `offset`, and returns their number.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// The size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Keeps only the first `size` bytes.
    fn truncate(&self, size: u64) -> io::Result<()>;

    /// Tells a new file about how large it will become.
    fn expect_size(&self, _bytes: u64) {}

    /// Makes the contents durable.
    fn sync(&self) -> io::Result<()>;
}

/// Reads or writes a file sequentially.
pub struct Cursor {
    file: Arc<dyn File>,
    offset: u64,
}

impl Cursor {
    /// A cursor at the start of the file.
    pub fn new(file: &Arc<dyn File>) -> Cursor {
        Cursor::at(file, 0)
    }

    pub(crate) fn at(file: &Arc<dyn File>, offset: u64) -> Cursor {
        Cursor { file: Arc::clone(file), offset }
    }
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write_at(bytes, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that is being written, with the name under which its errors are reported.
pub(crate) struct Output {
    pub(crate) file: Arc<dyn File>,
    name: String,
}

impl Output {
    pub(crate) fn new(file: Arc<dyn File>, path: &Path) -> Output {
        Output { file, name: text::path(path) }
    }

    /// Creates a temporary file.
    pub(crate) fn temporary(files: &dyn Files) -> Result<Output> {
        let directory = text::path(&files.temporary_directory());
        let name = format!("a temporary file in {directory}, which TMPDIR names");
        let file = files.temporary().map_err(unwritable(&name))?;
        Ok(Output { file, name })
    }

    /// A cursor at the start of the file.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor::new(&self.file)
    }

    /// Wraps an error in writing this file.
    pub(crate) fn error(&self) -> impl Fn(io::Error) -> Error {
        unwritable(&self.name)
    }
}

fn unwritable(name: &str) -> impl Fn(io::Error) -> Error {
    move |error| Error::Io { context: format!("cannot write {name}"), error }
}
