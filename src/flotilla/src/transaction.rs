//! The transaction that is open in a shell or script.
//!
//! Invariant: a write between `begin` and `commit` or `rollback` never goes to raw data, even if
//! the transaction has already failed or could not be started.

use std::time::Duration;

use client::Database;
use client::database::{Mode, Snapshot, Transaction};

use crate::failure::Failure;
use crate::past_time;
use crate::read_source::ReadSource;
use crate::timestamp_arg::{self, TimestampArg};

/// How long a process waits before it exits for its transactions' locks to be resolved. Later
/// readers resolve the rest.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of `begin` and `txn`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TxnArgs {
    /// Lock each key when it is written, and wait for other transactions; without this, conflicts
    /// are detected at commit
    #[arg(long, conflicts_with_all = ["read_only", "at"])]
    pub(crate) pessimistic: bool,
    /// Fail if a key or range that was read has changed; this is the default
    #[arg(long, conflicts_with_all = ["read_only", "at"])]
    pub(crate) serializable: bool,
    /// Commit even if a key or range that was only read has changed, which allows write skew
    #[arg(long, conflicts_with_all = ["serializable", "pessimistic", "read_only", "at"])]
    pub(crate) snapshot_isolation: bool,
    /// Refuse writes
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Read data as of this time, and refuse writes: 'now', '5m ago', 2026-12-17T20:03:18Z, a
    /// timestamp, or TIMESTAMP@CLUSTER
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    pub(crate) at: Option<TimestampArg>,
}

impl TxnArgs {
    fn mode(&self) -> Mode {
        if self.pessimistic {
            Mode::Pessimistic
        } else if self.snapshot_isolation {
            Mode::SnapshotIsolation
        } else {
            Mode::Serializable
        }
    }
}

/// What `begin` opened.
#[derive(Debug)]
pub(crate) enum OpenTxn {
    ReadWrite(Box<Transaction>),
    /// Reads at one timestamp.
    ReadOnly(Snapshot),
    /// Rolled back because of an error, or never started. It stays open, refusing every
    /// operation, until the user enters `commit` or `rollback`.
    Failed {
        start_ts: u64,
        reason: String,
    },
}

impl OpenTxn {
    /// Starts a transaction, or takes a snapshot.
    pub(crate) async fn begin(db: &Database, args: &TxnArgs) -> Result<OpenTxn, Failure> {
        if args.read_only || args.at.is_some() {
            let at = args.at.unwrap_or(TimestampArg::Now);
            return Ok(OpenTxn::ReadOnly(snapshot(db, at).await?));
        }
        Ok(OpenTxn::ReadWrite(Box::new(db.begin(args.mode()).await?)))
    }

    /// The state after a `begin` has failed: the lines after it still run, and their writes must
    /// not go to raw data.
    pub(crate) fn not_started(failure: &Failure) -> OpenTxn {
        OpenTxn::Failed { start_ts: 0, reason: format!("it was not started ({failure})") }
    }

    /// The start timestamp, which identifies the transaction; of a snapshot, the timestamp it reads
    /// at.
    pub(crate) fn timestamp(&self) -> u64 {
        match self {
            OpenTxn::ReadWrite(transaction) => transaction.start_ts(),
            OpenTxn::ReadOnly(snapshot) => snapshot.timestamp(),
            OpenTxn::Failed { start_ts, .. } => *start_ts,
        }
    }

    /// The shell's prompt: the last digits of the start timestamp, and a star if there are
    /// uncommitted writes.
    pub(crate) fn prompt(&self) -> String {
        let start_ts = self.timestamp().to_string();
        let digits = &start_ts[start_ts.len().saturating_sub(4)..];
        match self {
            OpenTxn::ReadWrite(transaction) if transaction.key_count() == 0 => {
                format!("[txn …{digits}]> ")
            }
            OpenTxn::ReadWrite(_) => format!("[txn …{digits}]*> "),
            OpenTxn::ReadOnly(snapshot) => {
                format!("[at {}]> ", timestamp_arg::show(snapshot.timestamp()))
            }
            OpenTxn::Failed { .. } => format!("[txn …{digits} failed]> "),
        }
    }

    /// Sets the time limit of the following operations.
    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        match self {
            OpenTxn::ReadWrite(transaction) => transaction.set_timeout(timeout),
            OpenTxn::ReadOnly(snapshot) => snapshot.set_timeout(timeout),
            OpenTxn::Failed { .. } => {}
        }
    }

    /// The transaction, for a verb that writes.
    pub(crate) fn writable(&mut self) -> Result<&mut Transaction, Failure> {
        match self {
            OpenTxn::ReadWrite(transaction) => Ok(transaction),
            OpenTxn::ReadOnly(_) => {
                let reason = "this transaction is read-only; `rollback` ends it";
                Err(Failure::Usage(reason.to_owned()))
            }
            OpenTxn::Failed { reason, .. } => Err(failed(reason)),
        }
    }

    /// Where a verb reads.
    pub(crate) fn read_source(&self) -> Result<ReadSource<'_>, Failure> {
        match self {
            OpenTxn::ReadWrite(transaction) => Ok(ReadSource::Transaction(transaction)),
            OpenTxn::ReadOnly(snapshot) => Ok(ReadSource::Snapshot(snapshot.clone())),
            OpenTxn::Failed { reason, .. } => Err(failed(reason)),
        }
    }

    /// The state after a command has failed. A transaction that may write is rolled back, so that
    /// no part of it is committed. A snapshot stays usable.
    pub(crate) async fn after(self, failure: &Failure) -> OpenTxn {
        let OpenTxn::ReadWrite(transaction) = self else { return self };
        let start_ts = transaction.start_ts();
        // A slow rollback goes on in the background. Locks that it cannot release expire.
        let _ = tokio::time::timeout(SETTLE_TIMEOUT, transaction.rollback()).await;
        let reason = format!("it was rolled back after an error ({failure})");
        OpenTxn::Failed { start_ts, reason }
    }
}

fn failed(reason: &str) -> Failure {
    Failure::TransactionFailed(format!("{reason}; `rollback` ends it"))
}

/// Why `commit`, `rollback`, `lock` or `insert` is refused outside of a transaction.
pub(crate) fn none_open() -> Failure {
    Failure::Usage("no transaction is open: start one with `begin`".to_owned())
}

/// A snapshot of the transactional data at a time.
pub(crate) async fn snapshot(db: &Database, at: TimestampArg) -> Result<Snapshot, Failure> {
    if matches!(at, TimestampArg::Now) {
        return Ok(db.snapshot().await?);
    }
    let timestamp = past_time::resolve(db, "--at", at).await?;
    Ok(db.snapshot_at(timestamp).await?)
}
