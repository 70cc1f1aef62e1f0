//! Transactions: `begin`, `lock`, `insert`, `commit` and `rollback` of the shell, and `txn`, which
//! runs a script as one transaction.
//!
//! Between `begin` and the end of the transaction, the verbs for data use transactional data: see
//! [`crate::transaction`].

pub(crate) mod script;

use crate::context::Context;
use crate::failure::Failure;
use crate::options::ValueForm;
use crate::output::{counted, note};
use crate::read_source::pairs;
use crate::timestamp_arg;
use crate::transaction::{OpenTxn, SETTLE_TIMEOUT, TxnArgs, none_open};

/// Verbs that exist only in the shell, because the transaction stays open from line to line.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TxnVerb {
    /// Start a transaction: until it ends, get, put, del, scan, … use transactional data
    Begin(Begin),
    /// Lock keys until the transaction ends, and print their current values
    Lock(Lock),
    /// Set the value of a key that must not exist yet; exit code 6 if it does
    Insert(Insert),
    /// Commit the open transaction: all its writes become visible at once; exit code 6 on a
    /// conflict
    Commit,
    /// Roll back the open transaction: none of its writes take effect
    Rollback,
}

impl TxnVerb {
    pub(crate) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        match self {
            TxnVerb::Begin(args) => begin(context, args).await,
            TxnVerb::Lock(args) => lock(context, args).await,
            TxnVerb::Insert(args) => insert(context, args).await,
            TxnVerb::Commit => commit(context).await,
            TxnVerb::Rollback => rollback(context).await,
        }
    }
}

/// Called when the shell exits or a verb was interrupted: rolls back a transaction that is still
/// open.
pub(crate) async fn end_session(context: &mut Context) {
    if let Some(OpenTxn::ReadWrite(transaction)) = &context.txn {
        let start_ts = transaction.start_ts();
        note(&format!("the transaction {start_ts} was not committed"));
        if let Err(failure) = rollback(context).await {
            note(&format!("the rollback failed, its locks will expire: {failure}"));
        }
    }
    // A snapshot that is still open may hold a barrier.
    context.txn = None;
    context.settle(SETTLE_TIMEOUT).await;
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The transaction reads the data that was committed before it started, and its own \
                  writes. It does not see raw data. --timeout applies to each of its operations. \
                  A command that fails rolls it back."
)]
pub(crate) struct Begin {
    #[command(flatten)]
    txn: TxnArgs,
}

pub(crate) async fn begin(context: &mut Context, args: Begin) -> Result<(), Failure> {
    context.refuse_with_etcd("a transaction", true)?;
    // A transaction whose `begin` has failed is replaced.
    if let Some(txn) = &context.txn
        && !matches!(txn, OpenTxn::Failed { start_ts: 0, .. })
    {
        let start_ts = txn.timestamp();
        let reason = format!("the transaction {start_ts} is open already; `rollback` ends it");
        return Err(Failure::Usage(reason));
    }
    let db = context.database().await?;
    let txn = OpenTxn::begin(&db, &args.txn).await?;
    let timestamp = txn.timestamp();
    let time = timestamp_arg::show(txn.timestamp());
    note(&match txn {
        OpenTxn::ReadWrite(_) => format!("transaction {timestamp}, started at {time}"),
        OpenTxn::ReadOnly(_) | OpenTxn::Failed { .. } => {
            format!("reading as of {time} ({timestamp})")
        }
    });
    context.txn = Some(txn);
    Ok(())
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "A pessimistic transaction waits until other transactions release the keys, then \
                  holds them. An optimistic one fails at commit if another transaction has written \
                  a key meanwhile."
)]
pub(crate) struct Lock {
    /// Keys; they need not exist
    #[arg(required = true)]
    keys: Vec<String>,
}

/// Locks the keys, and prints their values. A pessimistic transaction gets the newest ones.
pub(crate) async fn lock(context: &mut Context, args: Lock) -> Result<(), Failure> {
    let keys = context.keys(&args.keys)?;
    let transaction = context.writable_txn()?;
    let latest = pairs(transaction.get_many_for_update(&keys).await?);
    context.output.all_pairs(&latest)
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Insert {
    /// Key
    key: String,
    /// Value, as for `put`
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    form: ValueForm,
}

/// Inserts. Whether the key exists is checked at once in a pessimistic transaction, at commit in an
/// optimistic one.
pub(crate) async fn insert(context: &mut Context, args: Insert) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let value = context.value(&args.value, args.form)?;
    context.open_txn_target()?.insert(key, value).await
}

/// Commits the open transaction. Afterwards none is open, even if the commit failed.
pub(crate) async fn commit(context: &mut Context) -> Result<(), Failure> {
    match context.txn.take() {
        None => Err(none_open()),
        Some(OpenTxn::ReadOnly(_)) => Ok(()),
        Some(OpenTxn::Failed { reason, .. }) => Err(Failure::TransactionFailed(reason)),
        Some(OpenTxn::ReadWrite(transaction)) => {
            let keys = transaction.key_count();
            let start_ts = transaction.start_ts();
            let commit_ts = transaction.commit().await?;
            // The two timestamps are equal if nothing was written.
            if commit_ts != start_ts {
                let time = timestamp_arg::show(commit_ts);
                note(&format!("committed {} at {time} ({commit_ts})", counted(keys, "key")));
            }
            Ok(())
        }
    }
}

pub(crate) async fn rollback(context: &mut Context) -> Result<(), Failure> {
    match context.txn.take() {
        None => Err(none_open()),
        Some(OpenTxn::ReadOnly(_) | OpenTxn::Failed { .. }) => Ok(()),
        Some(OpenTxn::ReadWrite(transaction)) => {
            let keys = transaction.key_count();
            transaction.rollback().await?;
            if keys > 0 {
                note(&format!("rolled back {}", counted(keys, "key")));
            }
            Ok(())
        }
    }
}
