//! The errors of commands, their messages and their exit codes. The message for a transaction names
//! the key, the transactions and times involved, and what the user can do.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | any other error |
//! | 2 | invalid command line or settings |
//! | 3 | the key, region, store, … does not exist |
//! | 4 | the cluster is unreachable |
//! | 5 | timeout, nothing was written; a retry is safe |
//! | 6 | conflict, deadlock, `insert` of an existing key, `cas` or `if` with another value |
//! | 7 | the cluster is not healthy |
//! | 9 | outcome unknown: the write may or may not have been applied |
//! | 130 | interrupted |

use std::io;
use std::path::Path;

pub(crate) use admin::text::key_argument;
use admin::text::of_client;
use bytes::Bytes;
use client::{Class, Conflict, Error};
use input::settings::SettingsError;

use crate::escape::{EscapeError, show};
use crate::timestamp_arg::{self, show_after};

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Invalid command line or settings.
    #[error("{0}")]
    Usage(String),
    #[error("not found: {0}")]
    NotFound(String),
    /// `cas` found this other value.
    #[error("not swapped: {}", describe_value(.0.as_deref()))]
    NotSwapped(Option<Bytes>),
    /// A write depends on a value that the key does not have, or not for long enough.
    #[error("{0}")]
    ConditionFailed(String),
    /// The open transaction has failed earlier, or was not started.
    #[error("the transaction has failed: {0}")]
    TransactionFailed(String),
    #[error("{}", explain(.0))]
    Client(#[source] Error),
    #[error("{0}")]
    Unhealthy(String),
    #[error("{context}: {error}")]
    Io {
        /// The file, stream or action.
        context: String,
        error: io::Error,
    },
    /// Invalid data in a file or on stdin.
    #[error("{0}")]
    Input(String),
    /// A server process could not start, or stopped with an error.
    #[error("{0}")]
    Server(String),
    /// Ctrl-C has ended the command.
    #[error("interrupted")]
    Interrupted,
    /// A command that a verb has run, or a signal, gives this exit code.
    #[error("the command ended with exit code {0}")]
    Child(u8),
}

/// Whether Ctrl-C has ended the read that returned this error.
pub(crate) fn is_interrupted(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|cause| cause.downcast_ref()), Some(Failure::Interrupted))
}

/// Describes the value that a comparison has found.
pub(crate) fn describe_value(current: Option<&[u8]>) -> String {
    match current {
        Some(current) => format!("the current value is '{}'", show(current)),
        None => "the key does not exist".to_owned(),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        // The body of a transaction returns its own failure inside an error of the library.
        error.downcast().unwrap_or_else(Failure::Client)
    }
}

impl From<security::SecurityError> for Failure {
    fn from(error: security::SecurityError) -> Failure {
        Failure::Usage(error.to_string())
    }
}

impl Failure {
    /// Wraps an I/O error.
    pub(crate) fn io(context: impl Into<String>) -> impl FnOnce(io::Error) -> Failure {
        let context = context.into();
        move |error| match is_interrupted(&error) {
            true => Failure::Interrupted,
            false => Failure::Io { context, error },
        }
    }

    /// Wraps an I/O error of a file or directory.
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> Failure + use<> {
        Failure::io(path.display().to_string())
    }

    /// A request that was refused, which has exit code 1.
    pub(crate) fn refused(reason: impl Into<String>) -> Failure {
        Failure::Client(Error::Refused(reason.into()))
    }

    /// Whether stdout was closed by its reader, which counts as success (`scan | head`).
    pub(crate) fn is_broken_pipe(&self) -> bool {
        matches!(self, Failure::Io { error, .. } if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Whether no message is printed.
    pub(crate) fn is_silent(&self) -> bool {
        self.is_broken_pipe() || matches!(self, Failure::Child(_))
    }

    pub(crate) fn code(&self) -> u8 {
        match self {
            Failure::Usage(_) => 2,
            Failure::NotFound(_) => 3,
            Failure::NotSwapped(_)
            | Failure::ConditionFailed(_)
            | Failure::TransactionFailed(_) => 6,
            Failure::Client(error) => match error.class() {
                Class::Refused => 1,
                Class::Unreachable => 4,
                Class::Unavailable => 5,
                Class::Conflict => 6,
                Class::Undetermined => 9,
            },
            Failure::Unhealthy(_) => 7,
            Failure::Interrupted => 130,
            Failure::Child(code) => *code,
            Failure::Io { .. } if self.is_broken_pipe() => 0,
            Failure::Io { .. } | Failure::Input(_) | Failure::Server(_) => 1,
        }
    }
}

impl From<admin::Error> for Failure {
    fn from(error: admin::Error) -> Failure {
        match error {
            admin::Error::Client(error) => Failure::Client(error),
            admin::Error::NotFound(what) => Failure::NotFound(what),
            admin::Error::Unhealthy(problem) => Failure::Unhealthy(problem),
            admin::Error::BelowSafePoint(reason)
            | admin::Error::OtherCluster(reason)
            | admin::Error::PermissionDenied(reason) => Failure::refused(reason),
        }
    }
}

impl From<node::Error> for Failure {
    fn from(error: node::Error) -> Failure {
        match error {
            node::Error::Invalid(reason) => Failure::Usage(reason),
            node::Error::NotFound(what) => Failure::NotFound(what),
            node::Error::DirectoryInUse(reason) | node::Error::Failed(reason) => {
                Failure::Server(reason)
            }
            node::Error::Request(error) => error.into(),
            node::Error::Io { context, error } => Failure::Io { context, error },
        }
    }
}

impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Failure {
        match error {
            SettingsError::Invalid(reason) => Failure::Usage(reason),
            SettingsError::Io { path, error } => Failure::io(path)(error),
        }
    }
}

impl From<backup::Error> for Failure {
    fn from(error: backup::Error) -> Failure {
        use backup::Error;
        match error {
            Error::Cluster(error) => error.into(),
            Error::Usage(reason) => Failure::Usage(reason),
            Error::NotFound(what) => Failure::NotFound(what),
            Error::Unreadable(_) | Error::DirectoryInUse(_) => Failure::Input(error.to_string()),
            Error::NoMoment => Failure::Unhealthy(error.to_string()),
            Error::UnfinishedRestore(problem) | Error::BrokenHistory(problem) => {
                Failure::Unhealthy(problem)
            }
            Error::Superseded => Failure::refused(error.to_string()),
            // A reader that has gone is a failure here, unlike after a scan.
            Error::Stream(error) => Failure::Input(format!("cannot write to stdout: {error}")),
            Error::Io { context, error } => Failure::io(context)(error),
        }
    }
}

impl From<EscapeError> for Failure {
    fn from(error: EscapeError) -> Failure {
        Failure::Usage(error.to_string())
    }
}

/// The message for a client error.
pub(crate) fn explain(error: &Error) -> String {
    match error {
        Error::Conflict(conflict) => write_conflict(conflict),
        Error::Locked { key, holder_ts, holder, ttl_ms, .. } => format!(
            "the key '{key}' is locked by the transaction {}{}. Nothing was written: try again, or \
             wait longer (--timeout). If its client has died, the lock expires at {} (see `mvcc \
             {}`)",
            started(*holder_ts),
            of_client(holder),
            show_after(*holder_ts, *ttl_ms),
            key_argument(key),
            key = show(key),
        ),
        Error::Deadlock { key, holder_ts } => format!(
            "deadlock: this transaction waits for the key '{}', locked by the transaction {}, \
             which waits for this one. Nothing was written: start a new transaction, and lock keys \
             in the same order in all transactions",
            show(key),
            started(*holder_ts),
        ),
        Error::AlreadyExists { key } => {
            format!("the key '{}' already exists", show(key))
        }
        Error::RolledBack(why) => {
            format!("the transaction was rolled back: {why}. Nothing was written: start a new one")
        }
        Error::HistoryBreak(why) => why.clone(),
        Error::TooOld(why) => {
            format!("versions of that time may have been garbage-collected. {}", with_times(why))
        }
        other => other.to_string(),
    }
}

fn write_conflict(conflict: &Conflict) -> String {
    format!(
        "write conflict on the key '{}', nothing was written.\n  \
         The transaction {} wrote or locked the key and committed at {} ({}),\n  \
         after this one had started at {} ({}).\n  \
         Start a new transaction and read again, or use `txn --retry`, which does both.\n  \
         `begin --pessimistic` waits instead, for each key that you write or `lock`.",
        show(&conflict.key),
        started(conflict.other_start_ts),
        timestamp_arg::show(conflict.other_commit_ts),
        conflict.other_commit_ts,
        timestamp_arg::show(conflict.start_ts),
        conflict.start_ts,
    )
}

fn started(start_ts: u64) -> String {
    format!("{start_ts} (started {})", timestamp_arg::show(start_ts))
}

/// Adds the time of day after each timestamp in a message from a store.
fn with_times(text: &str) -> String {
    let word = |word: &str| match timestamp_arg::parse(word) {
        Ok(timestamp_arg::TimestampArg::Timestamp(timestamp)) => {
            format!("{word} ({})", timestamp_arg::show(timestamp))
        }
        _ => word.to_owned(),
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn errors_have_exit_codes() {
        let client = |error| Failure::Client(error).code();
        assert_eq!(client(Error::Refused(String::new())), 1);
        assert_eq!(client(Error::Unreachable(String::new())), 4);
        let budget = std::time::Duration::from_secs(1);
        assert_eq!(client(Error::Timeout { budget, last: String::new() }), 5);
        assert_eq!(client(Error::RolledBack(String::new())), 6);
        assert_eq!(client(Error::Undetermined(String::new())), 9);
        assert_eq!(Failure::NotFound(String::new()).code(), 3);
        assert_eq!(Failure::NotSwapped(None).code(), 6);
        assert_eq!(Failure::Unhealthy(String::new()).code(), 7);
        let closed = io::Error::from(io::ErrorKind::BrokenPipe);
        assert_eq!(Failure::io("stdout")(closed).code(), 0);
    }

    #[test]
    fn errors_of_administration_keep_their_messages_and_have_exit_codes() {
        let cases = [
            (admin::Error::refused("no"), 1),
            (admin::Error::BelowSafePoint("no".into()), 1),
            (admin::Error::OtherCluster("no".into()), 1),
            (admin::Error::PermissionDenied("no".into()), 1),
            (admin::Error::NotFound("no".into()), 3),
            (admin::Error::Unhealthy("no".into()), 7),
        ];
        for (error, code) in cases {
            let failure = Failure::from(error.clone());
            assert_eq!(failure.to_string(), error.to_string());
            assert_eq!(failure.code(), code);
        }
    }

    const STARTED: u64 = 1_797_537_798_123 << 18;

    #[test]
    fn a_key_in_a_suggested_command_is_one_word_in_both_shells() {
        assert_eq!(key_argument(b"order/a-1"), "order/a-1");
        for key in [&b"a'; del b; '"[..], b"-\0\\\"$x `y`!\xff", b"x'00'"] {
            let word = key_argument(key);
            let inner = word.strip_suffix(" --escaped").unwrap().trim_matches('"');
            assert!(inner.chars().all(|c| c.is_ascii_alphanumeric() || c == '\\'), "{word}");
            let [words] = &crate::tokenizer::split(&word).unwrap()[..] else { panic!("{word}") };
            assert_eq!(words.arguments(&clap::Command::new(""), true), [inner, "--escaped"]);
            assert_eq!(crate::escape::parse(inner).unwrap(), key);
        }
    }

    #[test]
    fn a_conflict_names_key_transaction_and_times() {
        let conflict = Conflict {
            key: b"a\0".as_slice().into(),
            start_ts: STARTED,
            other_start_ts: STARTED + 1,
            other_commit_ts: STARTED + (1_000 << 18),
        };
        let text = explain(&Error::Conflict(Box::new(conflict)));
        let expected =
            ["'a\\0'", &(STARTED + 1).to_string(), "2026-12-17T20:03:19.123Z", "read again"];
        for expected in expected {
            assert!(text.contains(expected), "{expected} is not in: {text}");
        }
    }

    #[test]
    fn a_read_below_the_safe_point_shows_its_time() {
        let why = format!("version: 5 is below the safe point {STARTED} of garbage collection");
        let text = explain(&Error::TooOld(why));
        assert!(
            text.contains(&format!("safe point {STARTED} (2026-12-17T20:03:18.123Z) of")),
            "{text}"
        );
    }
}
