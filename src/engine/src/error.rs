//! Errors of an engine, classified by what the caller has to do.
//!
//! All errors except [`Error::Unsorted`], [`Error::Interrupted`] and those from opening and
//! compacting are fatal for the store: it stops serving and logs the reason. They are never
//! returned to a client as the client's own error.

use std::path::PathBuf;

/// An error of the engine. It is `Clone` because one failure may be reported in several places.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The disk or the file system failed. Fatal: the engine accepts no more writes.
    #[error("{action}: {detail}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// Error message of the engine or the operating system.
        detail: String,
    },
    /// Stored data differs from what was written. Fatal: corrupt data is never returned.
    #[error("data is corrupt: {action}: {detail}")]
    Corruption {
        /// The operation that failed.
        action: &'static str,
        /// Error message of the engine.
        detail: String,
    },
    /// Another process has the data directory open.
    #[error("data directory {} is in use by another process", path.display())]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory contains data in an unknown layout.
    #[error("data directory {} has an unknown layout: {detail}", path.display())]
    Incompatible {
        /// The data directory.
        path: PathBuf,
        /// What is unknown about the layout.
        detail: String,
    },
    /// An earlier write or sync failed, so the engine accepts no more writes. Contains the first
    /// failure.
    #[error("engine is poisoned by an earlier failure: {0}")]
    Poisoned(String),
    /// The keys given to `ingest` were not strictly ascending. Nothing was ingested, and the engine
    /// remains usable.
    #[error("keys to ingest must be strictly ascending: number {position} is not")]
    Unsorted {
        /// Position of the first pair out of order, counted from 0.
        position: u64,
    },
    /// The read has used up the limit that its caller had set, or needs the disk and must not wait.
    /// The engine is unharmed.
    #[error("the read was interrupted: it exceeds its caller's limit")]
    Interrupted,
}

/// The result of an engine operation.
pub type Result<T> = std::result::Result<T, Error>;
