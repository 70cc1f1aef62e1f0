//! The errors of this crate. Code decides by their variants; their texts are for the user.

use std::io::{self, ErrorKind};
use std::path::Path;

use admin::text;
use nix::errno::Errno;

use crate::format::ReadError;

/// Result type of this crate.
pub type Result<T = ()> = std::result::Result<T, Error>;

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A call to the cluster has failed.
    #[error(transparent)]
    Cluster(#[from] admin::Error),
    /// The options do not fit the files or the cluster.
    #[error("{0}")]
    Usage(String),
    /// There is no such backup or moment.
    #[error("{0}")]
    NotFound(String),
    /// A file of the backup is missing or damaged, or the files do not have the moment.
    #[error("{0}")]
    Unreadable(String),
    /// Another backup process has locked the directory.
    #[error("{0}: another backup process is writing there")]
    DirectoryInUse(String),
    /// The cluster has only a part of some backup.
    #[error("{0}")]
    UnfinishedRestore(String),
    /// A break in the cluster's history has made the command's position invalid.
    #[error("{0}")]
    BrokenHistory(String),
    /// Raw data were written during every attempt to find a moment of them.
    #[error(
        "nothing was saved: the raw data have changed during every attempt to read one moment of \
         them. Beside raw writers, a save needs a leader for every region, and round trips of \
         less than 15 ms to the cluster"
    )]
    NoMoment,
    /// The mark of this restore was removed while it ran.
    #[error(
        "this restore has stopped, because its mark is gone: another command has taken it over, or \
         the barrier was removed or lost"
    )]
    Superseded,
    /// The stream that gets a backup cannot be written.
    #[error(transparent)]
    Stream(io::Error),
    /// An operation of the file system has failed.
    #[error("{context}: {error}")]
    Io {
        /// The file, or the action.
        context: String,
        /// What the operating system has reported.
        error: io::Error,
    },
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Error {
        Error::Cluster(error.into())
    }
}

impl Error {
    /// Whether the cluster or the storage was unavailable, so that the command may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Cluster(admin::Error::Client(error)) => error.is_retryable(),
            Error::Io { error, .. } => error.kind() == ErrorKind::HostUnreachable,
            Error::NoMoment => true,
            _ => false,
        }
    }

    /// Whether garbage collection has passed a timestamp that the command needs.
    pub fn is_too_old(&self) -> bool {
        use admin::Error::{BelowSafePoint, Client};
        matches!(
            self,
            Error::Cluster(
                BelowSafePoint(_)
                    | Client(client::Error::TooOld(_) | client::Error::HistoryBreak(_))
            )
        )
    }

    /// Wraps an error of a file or directory.
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Error {
        move |error| Error::Io { context: text::path(path), error }
    }

    /// Wraps an error in reading a file of a backup. Storage that is unavailable, or a lack of
    /// rights or of file descriptors, says nothing about the file.
    pub(crate) fn unreadable(path: &Path) -> impl Fn(ReadError) -> Error {
        move |error| match error {
            ReadError::Io(error) if !is_of_file(&error) => Error::io(path)(error),
            error => Error::Unreadable(format!("{}: {error}", text::path(path))),
        }
    }
}

fn is_of_file(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(Errno::EIO as i32)
}

/// Turns the error of a missing or damaged file into `None`.
pub(crate) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Unreadable(_)) => Ok(None),
        other => other.map(Some),
    }
}
