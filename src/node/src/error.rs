//! What the caller is told: errors, and notices after which the work goes on.

use std::io;
use std::path::Path;

/// Receives a notice for the user, such as that a process has ended or that a port is in use.
pub type Notify = fn(&str);

/// Why a server or a playground has failed. Each `String` is a message for people.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The options cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// The playground, process or data directory does not exist.
    #[error("not found: {0}")]
    NotFound(String),
    /// Another process uses the data directory of a playground.
    #[error("{0}")]
    DirectoryInUse(String),
    /// A server has not started or has stopped, or a certificate could not be created.
    #[error("{0}")]
    Failed(String),
    /// A running playground has refused a request, or has not completed it in time.
    #[error(transparent)]
    Request(#[from] admin::Error),
    /// A call of the operating system has failed.
    #[error("{context}: {error}")]
    Io {
        /// The file or action.
        context: String,
        /// The cause.
        error: io::Error,
    },
}

impl Error {
    /// Wraps the error of a server.
    pub fn failed(error: impl ToString) -> Error {
        Error::Failed(error.to_string())
    }

    /// Wraps an I/O error.
    pub fn io(context: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let context = context.into();
        move |error| Error::Io { context, error }
    }

    /// Wraps an I/O error of a file or directory.
    pub fn file(path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
        Error::io(path.display().to_string())
    }

    /// A request that a playground has refused.
    pub fn refused(reason: String) -> Error {
        admin::Error::refused(reason).into()
    }
}
