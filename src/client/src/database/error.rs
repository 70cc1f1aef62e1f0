//! The error of all calls of a database, and its kinds.

use std::fmt;

use crate::error::Error as ClientError;

/// The result of a call of a [`Database`](super::Database).
pub type Result<T> = std::result::Result<T, Error>;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a call has failed. A program decides by [`Error::kind`]; the text is for people.
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    cause: Cause,
}

/// The kinds of errors. Only after [`ErrorKind::Undetermined`] may the call have written something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument is not allowed, or a key, value or transaction is too large.
    InvalidInput,
    /// The call is not offered. No call of this version fails so.
    Unsupported,
    /// A server has refused the request, for example because of an access rule.
    Refused,
    /// The cluster could not be reached, or did not serve the call in time. A retry may help.
    Unavailable,
    /// Another transaction was first. A new transaction that reads again may succeed.
    Conflict,
    /// A key that should be inserted exists already.
    AlreadyExists,
    /// The versions to read were garbage-collected, or lie before a recovery or a restore.
    TooOld,
    /// The write may or may not have been applied. Read before you write again.
    Undetermined,
    /// The program has ended its transaction with [`Error::abort`].
    Aborted,
    /// A server's response violates the protocol.
    Protocol,
}

impl Error {
    /// Wraps an error of the program, or a text, so that the body of a transaction can return it.
    ///
    /// ```
    /// use client::database::{Error, ErrorKind};
    ///
    /// let error = "many".parse::<u32>().map_err(Error::abort).unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::Aborted);
    /// assert!(error.downcast::<std::num::ParseIntError>().is_ok());
    /// ```
    pub fn abort(cause: impl Into<Cause>) -> Error {
        Error::new(ErrorKind::Aborted, cause)
    }

    /// What has happened, as far as it matters for the caller's next step.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Takes out the error that was passed to [`Error::abort`]. Returns `self` if the cause is not
    /// an `E`.
    pub fn downcast<E: std::error::Error + 'static>(self) -> Result<E> {
        match self.cause.downcast() {
            Ok(cause) => Ok(*cause),
            Err(cause) => Err(Error { kind: self.kind, cause }),
        }
    }

    pub(super) fn new(kind: ErrorKind, cause: impl Into<Cause>) -> Error {
        Error { kind, cause: cause.into() }
    }

    pub(super) fn invalid(field: &'static str, reason: impl ToString) -> Error {
        ClientError::InvalidArgument { field, reason: reason.to_string() }.into()
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        let kind = match error {
            ClientError::InvalidArgument { .. } | ClientError::TooLarge { .. } => {
                ErrorKind::InvalidInput
            }
            ClientError::Refused(_) => ErrorKind::Refused,
            ClientError::Unreachable(_)
            | ClientError::Timeout { .. }
            | ClientError::Locked { .. } => ErrorKind::Unavailable,
            ClientError::Conflict(_)
            | ClientError::Deadlock { .. }
            | ClientError::RolledBack(_) => ErrorKind::Conflict,
            ClientError::AlreadyExists { .. } => ErrorKind::AlreadyExists,
            ClientError::TooOld(_) | ClientError::HistoryBreak(_) => ErrorKind::TooOld,
            ClientError::Undetermined(_) => ErrorKind::Undetermined,
            ClientError::Malformed(_) => ErrorKind::Protocol,
        };
        Error::new(kind, error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.source()
    }
}
