//! Where a verb writes: raw data, the open transaction, or a transaction for each call.
//!
//! Each write exists here in two forms, for raw data and for a transaction. The open transaction
//! and those of `--txn` share the second form: see [`TxnTarget::run`], which also asks the
//! [`Guard`] of the gateways' data.

mod counter;

use bytes::Bytes;
use client::{Client, Mutation, ScanOptions, Transaction, TxnFuture, TxnOptions};
use etcd::Guard;

use crate::failure::Failure;
use crate::output::{counted, note};
use crate::space::Space;

/// Keys that one transaction deletes of a range. Also the longest keys stay within its limits.
pub(crate) const DELETED_KEYS_MAX: usize = 4_096;

/// Why a time to live is refused.
pub(crate) const NO_EXPIRY: &str = "transactional data does not expire";

pub(crate) enum WriteTarget<'a> {
    Raw(Client),
    Transactional(TxnTarget<'a>),
}

pub(crate) struct TxnTarget<'a> {
    client: Client,
    guard: Guard,
    /// Without it, each call is a transaction of its own, which is retried after a conflict.
    open: Option<&'a mut Transaction>,
}

impl WriteTarget<'_> {
    /// The target outside of a transaction.
    pub(crate) fn new(client: Client, space: Space, guard: &Guard) -> WriteTarget<'static> {
        match space {
            Space::Raw => WriteTarget::Raw(client),
            Space::Transactional => WriteTarget::Transactional(TxnTarget::new(client, guard, None)),
        }
    }

    /// Sets a value; with `ttl_seconds` 0 it does not expire.
    pub(crate) async fn put(
        self,
        key: Bytes,
        value: Bytes,
        ttl_seconds: u64,
    ) -> Result<(), Failure> {
        match self {
            WriteTarget::Raw(client) if ttl_seconds == 0 => Ok(client.put(key, value).await?),
            WriteTarget::Raw(client) => Ok(client.put_with_ttl(key, value, ttl_seconds).await?),
            WriteTarget::Transactional(target) => {
                refuse_ttl(ttl_seconds > 0)?;
                target.write(vec![Mutation::Put { key, value }]).await
            }
        }
    }

    /// Applies puts and deletions of keys. In raw data they are atomic only within each region.
    pub(crate) async fn write(self, mutations: Vec<Mutation>) -> Result<(), Failure> {
        match self {
            WriteTarget::Raw(client) => Ok(client.write(mutations).await?),
            WriteTarget::Transactional(target) => target.write(mutations).await,
        }
    }

    /// Returns the new length of the value.
    pub(crate) async fn append(self, key: Bytes, suffix: Bytes) -> Result<u64, Failure> {
        match self {
            WriteTarget::Raw(client) => Ok(client.append(key, suffix).await?),
            WriteTarget::Transactional(target) => {
                let appended = move |old: Option<Bytes>| {
                    Ok(Some([old.unwrap_or_default(), suffix.clone()].concat().into()))
                };
                Ok(target.update(key, appended).await?.unwrap_or_default().len() as u64)
            }
        }
    }

    /// Replaces the value `old` with `new`; `None` stands for a missing key.
    pub(crate) async fn swap(
        self,
        key: Bytes,
        old: Option<Bytes>,
        new: Option<Bytes>,
        ttl_seconds: u64,
    ) -> Result<(), Failure> {
        match self {
            WriteTarget::Raw(client) => {
                let (swapped, current) = match (old, new) {
                    (old, Some(new)) => client.compare_and_swap(key, old, new, ttl_seconds).await?,
                    (Some(old), None) => client.compare_and_delete(key, old).await?,
                    (None, None) => client.get(key).await.map(|found| (found.is_none(), found))?,
                };
                if swapped { Ok(()) } else { Err(Failure::NotSwapped(current)) }
            }
            WriteTarget::Transactional(target) => {
                refuse_ttl(ttl_seconds > 0)?;
                let swapped = move |current| match current == old {
                    true => Ok(new.clone()),
                    false => Err(Failure::NotSwapped(current)),
                };
                target.update(key, swapped).await.map(drop)
            }
        }
    }

    /// Adds to a decimal number, and returns the new value. With `ttl_seconds` 0 it keeps its
    /// expiry.
    pub(crate) async fn increment(
        self,
        key: Bytes,
        step: i64,
        ttl_seconds: u64,
    ) -> Result<Bytes, Failure> {
        match self {
            WriteTarget::Raw(client) => counter::increment(&client, key, step, ttl_seconds).await,
            WriteTarget::Transactional(target) => {
                refuse_ttl(ttl_seconds > 0)?;
                let sum = move |old: Option<Bytes>| counter::add(old.as_deref(), step).map(Some);
                Ok(target.update(key, sum).await?.unwrap_or_default())
            }
        }
    }

    /// Sets the time to live of a value; 0 means no limit. Returns whether the key exists.
    pub(crate) async fn expire(self, key: Bytes, ttl_seconds: u64) -> Result<bool, Failure> {
        match self {
            WriteTarget::Raw(client) => counter::expire(&client, key, ttl_seconds).await,
            WriteTarget::Transactional(_) => Err(Failure::Usage(NO_EXPIRY.to_owned())),
        }
    }
}

/// Deletes the keys of a range. Raw data is deleted atomically within each region. Transactional
/// data is deleted in key order, in transactions of [`DELETED_KEYS_MAX`] keys.
pub(crate) async fn delete_range(
    client: &Client,
    space: Space,
    guard: &Guard,
    range: ScanOptions,
) -> Result<(), Failure> {
    if space == Space::Raw {
        return Ok(client.delete_range(range.start, range.end).await?);
    }
    Box::pin(guard.admit_deletion(client, &range)).await?;
    let snapshot = client.snapshot(client.timestamp().await?);
    let mut scanner = snapshot.scan(ScanOptions { keys_only: true, ..range.clone() });
    let mut waiting = Vec::new();
    let mut report = DeletionReport::default();
    loop {
        while waiting.len() < DELETED_KEYS_MAX
            && let Some(page) = scanner.next_page().await?
        {
            waiting.extend(page.into_iter().map(|(key, _)| (key, None)));
        }
        let count = waiting.len().min(DELETED_KEYS_MAX);
        if count == 0 {
            guard.note_deleted(client, &range).await;
            return Ok(());
        }
        let deletions: Vec<_> = waiting.drain(..count).collect();
        Box::pin(client.run(TxnOptions::optimistic(), move |txn| set_all(txn, deletions.clone())))
            .await?;
        report.keys += count;
        report.transactions += 1;
    }
}

/// Reports the committed deletions when it is dropped, so also after an error or Ctrl-C.
#[derive(Default)]
struct DeletionReport {
    keys: usize,
    transactions: usize,
}

impl Drop for DeletionReport {
    fn drop(&mut self) {
        let keys = counted(self.keys, "key");
        match self.transactions {
            0 => {}
            1 => note(&format!("deleted {keys} in one transaction")),
            count => note(&format!("deleted {keys} in {count} transactions, in key order")),
        }
    }
}

impl<'a> TxnTarget<'a> {
    pub(crate) fn new(
        client: Client,
        guard: &Guard,
        open: Option<&'a mut Transaction>,
    ) -> TxnTarget<'a> {
        TxnTarget { client, guard: guard.clone(), open }
    }

    /// Runs `body`, which writes `keys`, in the open transaction, or else in a new one with these
    /// options.
    async fn run<T>(
        self,
        keys: Vec<Bytes>,
        options: TxnOptions,
        mut body: impl for<'t> FnMut(&'t mut Transaction) -> TxnFuture<'t, T, Failure>,
    ) -> Result<T, Failure> {
        Box::pin(self.guard.admit_keys(&self.client, &keys)).await?;
        match self.open {
            Some(transaction) => body(transaction).await,
            None => Box::pin(self.client.run(options, body)).await,
        }
    }

    /// Sets the value of a key that must not exist.
    pub(crate) async fn insert(self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        self.run(vec![key.clone()], TxnOptions::optimistic(), move |transaction| {
            let inserting = transaction.insert(key.clone(), value.clone());
            Box::pin(async move { Ok(inserting.await?) })
        })
        .await
    }

    async fn write(self, mutations: Vec<Mutation>) -> Result<(), Failure> {
        let change = |mutation| match mutation {
            Mutation::Put { key, value } => Ok((key, Some(value))),
            Mutation::Delete { key } => Ok((key, None)),
            _ => Err(ttl_refused()),
        };
        let changes = mutations.into_iter().map(change).collect::<Result<Vec<_>, _>>()?;
        let keys = changes.iter().map(|(key, _)| key.clone()).collect();
        self.run(keys, TxnOptions::optimistic(), move |txn| set_all(txn, changes.clone())).await
    }

    /// Locks a key, and replaces its value with the result of `change`, which is returned.
    async fn update(
        self,
        key: Bytes,
        change: impl Fn(Option<Bytes>) -> Result<Option<Bytes>, Failure> + Clone + Send + 'static,
    ) -> Result<Option<Bytes>, Failure> {
        self.run(vec![key.clone()], TxnOptions::pessimistic(), move |transaction| {
            let key = key.clone();
            let change = change.clone();
            Box::pin(async move {
                let old = transaction.get_for_update(key.clone()).await?;
                let new = change(old)?;
                set(transaction, key, new.clone()).await?;
                Ok(new)
            })
        })
        .await
    }
}

fn set_all(
    transaction: &mut Transaction,
    changes: Vec<(Bytes, Option<Bytes>)>,
) -> TxnFuture<'_, (), Failure> {
    Box::pin(async move {
        for (key, value) in changes {
            set(transaction, key, value).await?;
        }
        Ok(())
    })
}

async fn set(
    transaction: &mut Transaction,
    key: Bytes,
    value: Option<Bytes>,
) -> client::Result<()> {
    match value {
        Some(value) => transaction.put(key, value).await,
        None => transaction.delete(key).await,
    }
}

/// Refuses `--ttl` for a verb that uses transactional data.
pub(crate) fn refuse_ttl(has_ttl: bool) -> Result<(), Failure> {
    if has_ttl { Err(ttl_refused()) } else { Ok(()) }
}

fn ttl_refused() -> Failure {
    Failure::Usage(format!("--ttl cannot be used: {NO_EXPIRY}"))
}
