//! Errors and progress messages.

use std::io::Write as _;

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// Why a request or the whole benchmark failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("unknown case {name:?}; the cases are {known}")]
    UnknownCase { name: String, known: String },
    /// The flags ask for something that cannot be measured.
    #[error("{0}")]
    Usage(String),
    #[error("missed goals: {}", .0.join(", "))]
    Missed(Vec<String>),
    #[error("interrupted")]
    Interrupted,
    #[error("{0}")]
    Failed(String),
    /// A read has returned wrong data. Unlike other failures of requests, this ends the run.
    #[error("wrong data: {0}")]
    WrongData(String),
    #[error("storage: {0}")]
    Storage(#[from] rocksdb::Error),
    #[error("call failed: {0}")]
    Client(#[from] client::Error),
    #[error("call failed: {:?}: {}", .0.code(), .0.message())]
    Call(#[from] tonic::Status),
    #[error("connection failed: {}", root_cause(.0))]
    Connection(#[from] tonic::transport::Error),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

pub(crate) fn failed(reason: impl ToString) -> Error {
    Error::Failed(reason.to_string())
}

pub(crate) fn note(text: &str) {
    // If stderr is closed, nobody can read the message.
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}
