//! The transaction that is open in a shell or script, and the sources that verbs read from.
//!
//! Invariant: a write between `begin` and `commit` or `rollback` never goes to raw data, even if
//! the transaction has already failed or could not be started.

use std::time::Duration;

use bytes::Bytes;
use client::{
    Client, Pair, ScanOptions, Scanner, Snapshot, Transaction, TransactionScanner, TxnOptions,
};
use futures::TryStreamExt;

use crate::etcd_keys::{EtcdKeys, Pages};
use crate::failure::{Failure, explain};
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
    /// Refuse writes
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Read data as of this time, and refuse writes: 'now', '5m ago', 2026-12-17T20:03:18Z, or a
    /// timestamp
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    pub(crate) at: Option<TimestampArg>,
}

/// What `begin` opened.
#[derive(Debug)]
pub(crate) enum OpenTxn {
    ReadWrite(Box<Transaction>),
    /// Reads at one timestamp.
    ReadOnly(Snapshot),
    /// Rolled back because of a conflict, or never started. It stays open, refusing every
    /// operation, until the user enters `commit` or `rollback`.
    Failed {
        start_ts: u64,
        reason: String,
    },
}

impl OpenTxn {
    /// Starts a transaction, or takes a snapshot.
    pub(crate) async fn begin(client: &Client, args: &TxnArgs) -> Result<OpenTxn, Failure> {
        if args.read_only || args.at.is_some() {
            let at = args.at.unwrap_or(TimestampArg::Now);
            return Ok(OpenTxn::ReadOnly(snapshot(client, at).await?));
        }
        let options = match args.pessimistic {
            true => TxnOptions::pessimistic(),
            false => TxnOptions::optimistic(),
        };
        Ok(OpenTxn::ReadWrite(Box::new(client.begin(options).await?)))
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
            OpenTxn::ReadWrite(transaction) if transaction.is_empty() => {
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
            OpenTxn::ReadWrite(transaction) => transaction.set_budget(timeout),
            OpenTxn::ReadOnly(snapshot) => snapshot.set_budget(timeout),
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

    /// The state after an operation has failed. After a conflict or deadlock the transaction cannot
    /// continue, so it is rolled back to release its locks; other failures leave it as it is.
    pub(crate) async fn after(self, failure: &Failure) -> OpenTxn {
        match (self, failure) {
            (OpenTxn::ReadWrite(transaction), Failure::Client(error)) if error.is_conflict() => {
                let start_ts = transaction.start_ts();
                // Locks that cannot be released now expire.
                let _ = transaction.rollback().await;
                OpenTxn::Failed { start_ts, reason: explain(error) }
            }
            (txn, _) => txn,
        }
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
pub(crate) async fn snapshot(client: &Client, at: TimestampArg) -> Result<Snapshot, Failure> {
    let now = client.timestamp().await?;
    let timestamp = at.timestamp(now).map_err(|why| Failure::Usage(format!("--at: {why}")))?;
    Ok(client.snapshot(timestamp))
}

/// Where a verb reads.
pub(crate) enum ReadSource<'a> {
    Raw(Client),
    /// Transactional data as of a timestamp.
    Snapshot(Snapshot),
    /// Transactional data as of the start of the open transaction, with its own writes.
    Transaction(&'a Transaction),
    Etcd(EtcdKeys),
}

impl ReadSource<'_> {
    pub(crate) async fn get(&self, key: Bytes) -> client::Result<Option<Bytes>> {
        match self {
            ReadSource::Raw(client) => client.get(key).await,
            ReadSource::Snapshot(snapshot) => snapshot.get(key).await,
            ReadSource::Transaction(transaction) => transaction.get(key).await,
            ReadSource::Etcd(etcd) => Ok(etcd.batch_get(vec![key]).await?.pop().map(|pair| pair.1)),
        }
    }

    /// The pairs of those keys that exist, in the order of `keys`.
    pub(crate) async fn batch_get(&self, keys: Vec<Bytes>) -> client::Result<Vec<Pair>> {
        match self {
            ReadSource::Raw(client) => client.batch_get(keys).await,
            ReadSource::Snapshot(snapshot) => snapshot.batch_get(keys).await,
            ReadSource::Transaction(transaction) => transaction.batch_get(keys).await,
            ReadSource::Etcd(etcd) => etcd.batch_get(keys).await,
        }
    }

    /// The remaining seconds of a value, 0 if it does not expire; `None` if the key does not exist.
    pub(crate) async fn ttl(&self, key: Bytes) -> client::Result<Option<u64>> {
        match self {
            ReadSource::Raw(client) => client.ttl(key).await,
            _ => Ok(self.get(key).await?.map(|_| 0)),
        }
    }

    pub(crate) fn scan(&self, options: ScanOptions) -> ScanPages<'_> {
        match self {
            ReadSource::Raw(client) => ScanPages::Raw(Box::new(client.scan(options))),
            ReadSource::Snapshot(snapshot) => {
                ScanPages::Transactional(Box::new(snapshot.scan(options)))
            }
            ReadSource::Transaction(transaction) => {
                ScanPages::Transactional(Box::new(transaction.scan(options)))
            }
            ReadSource::Etcd(etcd) => ScanPages::Etcd(etcd.scan(options)),
        }
    }
}

/// A running scan.
pub(crate) enum ScanPages<'a> {
    Raw(Box<Scanner>),
    Transactional(Box<TransactionScanner<'a>>),
    Etcd(Pages<'a>),
}

impl ScanPages<'_> {
    /// The next pairs in scan order; `None` at the end.
    pub(crate) async fn next(&mut self) -> client::Result<Option<Vec<Pair>>> {
        match self {
            ScanPages::Raw(scanner) => scanner.next_page().await,
            ScanPages::Transactional(scanner) => scanner.next_page().await,
            ScanPages::Etcd(pages) => pages.try_next().await,
        }
    }
}
