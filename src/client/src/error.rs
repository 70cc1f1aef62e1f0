//! The errors of this crate, classified by what the caller can do about them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

/// Result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a call failed. Most programs decide by [`Error::kind`]; the text is for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An argument exceeds a limit or is not allowed. Nothing was applied.
    #[error("invalid {field}: {reason}")]
    InvalidArgument {
        /// Name of the argument.
        field: &'static str,
        /// What is wrong, and the limit if there is one.
        reason: String,
    },
    /// A server refused the request. Nothing was applied, and a retry does not help.
    #[error("refused: {0}")]
    Refused(String),
    /// No scheduler or no store could be reached. Nothing was applied.
    #[error("cannot reach the cluster: {0}")]
    Unreachable(String),
    /// The time budget was used up. Nothing was applied, and a retry may help.
    #[error("no answer within {:?}: {last}", rounded(*budget))]
    Timeout {
        /// Time budget of the call.
        budget: Duration,
        /// Why the last attempt failed.
        last: String,
    },
    /// Another transaction has written the same key since this one began. Nothing was applied;
    /// retry with a new transaction.
    #[error("{0}")]
    Conflict(Box<Conflict>),
    /// Another transaction held a lock until the time budget was used up. Nothing was applied, and
    /// a retry may help.
    #[error(
        "the key \"{}\" is locked by the transaction {holder_ts}{} (primary \"{}\", expires {ttl_ms} ms after its start)",
        key.escape_ascii(), of_client(holder), primary.escape_ascii()
    )]
    Locked {
        /// The locked key.
        key: Bytes,
        /// Primary key of the transaction that holds the lock, or a stand-in if that transaction
        /// has keys which this client may not use.
        primary: Bytes,
        /// Start timestamp of that transaction.
        holder_ts: u64,
        /// The name in the certificate of its client, or else that client's address. It is empty if
        /// the store does not know it.
        holder: String,
        /// Time to live of the lock in milliseconds, counted from `holder_ts`. Heartbeats extend
        /// it.
        ttl_ms: u64,
    },
    /// A key that should be inserted exists already. Nothing was applied.
    #[error("the key \"{}\" already exists", key.escape_ascii())]
    AlreadyExists {
        /// The existing key.
        key: Bytes,
    },
    /// A key does not have the version that a commit requires. Nothing was applied.
    #[error("the key \"{}\" {}", key.escape_ascii(), state_of(*version))]
    ConditionFailed {
        /// The key of the condition.
        key: Bytes,
        /// The version that it has; 0 if it is absent.
        version: u64,
        /// The start timestamp of the transaction that has written that version.
        written_by: Option<u64>,
    },
    /// This transaction was part of a deadlock and has been aborted. Nothing was applied; retry
    /// with a new transaction.
    #[error("a deadlock over the key \"{}\", which the transaction {holder_ts} holds", key.escape_ascii())]
    Deadlock {
        /// The key whose lock the transaction waited for.
        key: Bytes,
        /// Start timestamp of the transaction that holds the lock.
        holder_ts: u64,
    },
    /// The transaction was rolled back: its locks had expired, or it was aborted to avoid a
    /// deadlock. Nothing was applied; retry with a new transaction.
    #[error("the transaction was rolled back: {0}")]
    RolledBack(String),
    /// The timestamp is below the safe point: the versions to read may have been garbage-collected.
    /// Nothing was applied.
    #[error("too old: {0}")]
    TooOld(String),
    /// The timestamp lies before a [break in history](Error::is_history_break). Nothing was
    /// applied.
    #[error("too old: {0}")]
    HistoryBreak(String),
    /// The transaction's writes exceed a limit. Nothing was sent.
    #[error("the transaction is too large: {size} {unit}, the limit is {limit}")]
    TooLarge {
        /// Unit of the limit: bytes or keys.
        unit: &'static str,
        /// Size including the rejected write.
        size: usize,
        /// Largest allowed size.
        limit: usize,
    },
    /// The write may have been applied, or may be applied later. The caller has to read to find
    /// out.
    #[error("undetermined, the write may or may not have been applied: {0}")]
    Undetermined(String),
    /// A server sent a response that violates the protocol, for example without a required field.
    #[error("malformed answer: {0}")]
    Malformed(String),
    /// The program has ended its transaction with [`Error::abort`]. Nothing was applied.
    #[error(transparent)]
    Aborted(AbortCause),
}

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// The error that a program has passed to [`Error::abort`]. It equals only its own clones.
#[derive(Clone, Debug)]
pub struct AbortCause(Arc<BoxedError>);

impl PartialEq for AbortCause {
    fn eq(&self, other: &AbortCause) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for AbortCause {}

impl fmt::Display for AbortCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for AbortCause {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

/// Details of a write conflict.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "write conflict: the key \"{}\" was written or locked by the transaction {other_start_ts}, committed at {other_commit_ts}, after this \
     one began at {start_ts}",
    key.escape_ascii()
)]
pub struct Conflict {
    /// The key that both transactions wrote or locked.
    pub key: Bytes,
    /// Start timestamp of this transaction.
    pub start_ts: u64,
    /// Start timestamp of the other transaction.
    pub other_start_ts: u64,
    /// Commit timestamp of the other transaction.
    pub other_commit_ts: u64,
}

/// The kinds of errors. Only after [`ErrorKind::Undetermined`] may the call have written something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument is not allowed, or a key, value or transaction is too large.
    InvalidInput,
    /// A server has refused the request, for example because of an access rule.
    Refused,
    /// The cluster could not be reached, or did not serve the call in time. A retry may help.
    Unavailable,
    /// Another transaction was first. A new transaction that reads again may succeed.
    Conflict,
    /// A key that should be inserted exists already.
    AlreadyExists,
    /// A key does not have the version that a commit requires.
    ConditionFailed,
    /// The versions to read were garbage-collected, or lie before a recovery or a restore.
    TooOld,
    /// The write may or may not have been applied. Read before you write again.
    Undetermined,
    /// The program has ended its transaction with [`Error::abort`].
    Aborted,
    /// A server's response violates the protocol.
    Protocol,
}

/// What the caller can do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The request has to be changed.
    Refused,
    /// The cluster cannot be reached: check the addresses and whether it runs.
    Unreachable,
    /// The same call may succeed later.
    Unavailable,
    /// Another transaction was first: read again and retry with a new transaction.
    Conflict,
    /// The write may have been applied: read before writing again.
    Undetermined,
}

/// The words that follow a transaction in a message and name its client, if that is known.
pub(crate) fn of_client(holder: &str) -> String {
    if holder.is_empty() { String::new() } else { format!(" of the client {holder:?}") }
}

fn state_of(version: u64) -> String {
    match version {
        0 => "is absent".to_owned(),
        version => format!("has the version {version}"),
    }
}

/// The budget of a step is what its call had left, which has many digits.
fn rounded(budget: Duration) -> Duration {
    let millis = budget.as_micros().div_ceil(1000);
    Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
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
    pub fn abort(cause: impl Into<BoxedError>) -> Error {
        Error::Aborted(AbortCause(Arc::new(cause.into())))
    }

    /// Takes out the error that was passed to [`Error::abort`]. Returns `self` if there is none, if
    /// it is not an `E`, or if a clone of `self` shares it.
    pub fn downcast<E: std::error::Error + 'static>(self) -> Result<E> {
        let Error::Aborted(AbortCause(shared)) = self else { return Err(self) };
        let cause = Arc::try_unwrap(shared).map_err(|shared| Error::Aborted(AbortCause(shared)))?;
        cause.downcast().map(|own| *own).map_err(Error::abort)
    }

    pub(crate) fn invalid(field: &'static str, reason: impl ToString) -> Error {
        Error::InvalidArgument { field, reason: reason.to_string() }
    }

    /// What has happened, as far as it matters for the caller's next step.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::InvalidArgument { .. } | Error::TooLarge { .. } => ErrorKind::InvalidInput,
            Error::Refused(_) => ErrorKind::Refused,
            Error::Unreachable(_) | Error::Timeout { .. } | Error::Locked { .. } => {
                ErrorKind::Unavailable
            }
            Error::Conflict(_) | Error::Deadlock { .. } | Error::RolledBack(_) => {
                ErrorKind::Conflict
            }
            Error::AlreadyExists { .. } => ErrorKind::AlreadyExists,
            Error::ConditionFailed { .. } => ErrorKind::ConditionFailed,
            Error::TooOld(_) | Error::HistoryBreak(_) => ErrorKind::TooOld,
            Error::Undetermined(_) => ErrorKind::Undetermined,
            Error::Malformed(_) => ErrorKind::Protocol,
            Error::Aborted(_) => ErrorKind::Aborted,
        }
    }

    /// The class of the error. The exit codes of the command line are derived from it.
    pub fn class(&self) -> Class {
        match self.kind() {
            ErrorKind::Unavailable if matches!(self, Error::Unreachable(_)) => Class::Unreachable,
            ErrorKind::Unavailable => Class::Unavailable,
            ErrorKind::Conflict | ErrorKind::AlreadyExists | ErrorKind::ConditionFailed => {
                Class::Conflict
            }
            ErrorKind::Undetermined => Class::Undetermined,
            ErrorKind::InvalidInput
            | ErrorKind::Refused
            | ErrorKind::TooOld
            | ErrorKind::Aborted
            | ErrorKind::Protocol => Class::Refused,
        }
    }

    /// Whether a new transaction that repeats all reads and writes may succeed.
    pub fn is_conflict(&self) -> bool {
        self.kind() == ErrorKind::Conflict
    }

    /// Whether a watch or a snapshot has ended because its keys were changed in a way that their
    /// versions do not tell: by a recovery, a restore or a destroyed range, for example.
    pub fn is_history_break(&self) -> bool {
        matches!(self, Error::HistoryBreak(_))
    }

    /// Whether the same call may succeed if it is repeated. False for an undetermined write, which
    /// the caller has to check first.
    pub fn is_retryable(&self) -> bool {
        self.kind() == ErrorKind::Unavailable
    }
}
