//! Where a verb writes: raw data, the open transaction, or a transaction for each call.
//!
//! Each write exists here in two forms, for raw data and for a transaction. The open transaction
//! and those of `--txn` share the second form: see [`TxnTarget::run`].

mod counter;

use bytes::Bytes;
use client::{Client, Mutation, ScanOptions, Transaction, TxnFuture, TxnOptions};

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

pub(crate) enum TxnTarget<'a> {
    Open(&'a mut Transaction),
    /// Each call is committed as a transaction of its own, and retried after a conflict.
    Autocommit(Client),
}

impl WriteTarget<'_> {
    /// The target outside of a transaction.
    pub(crate) fn new(client: Client, space: Space) -> WriteTarget<'static> {
        match space {
            Space::Raw => WriteTarget::Raw(client),
            Space::Transactional => WriteTarget::Transactional(TxnTarget::Autocommit(client)),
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
    range: ScanOptions,
) -> Result<(), Failure> {
    if space == Space::Raw {
        return Ok(client.delete_range(range.start, range.end).await?);
    }
    let snapshot = client.snapshot(client.timestamp().await?);
    let mut scanner = snapshot.scan(ScanOptions { keys_only: true, ..range });
    let (mut waiting, mut report) = (Vec::new(), DeletionReport::default());
    loop {
        while waiting.len() < DELETED_KEYS_MAX
            && let Some(page) = scanner.next_page().await?
        {
            waiting.extend(page.into_iter().map(|(key, _)| Mutation::Delete { key }));
        }
        let count = waiting.len().min(DELETED_KEYS_MAX);
        if count == 0 {
            return Ok(());
        }
        TxnTarget::Autocommit(client.clone()).write(waiting.drain(..count).collect()).await?;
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

impl TxnTarget<'_> {
    /// Runs `body` in the open transaction, or else in a new one with these options.
    async fn run<T>(
        self,
        options: TxnOptions,
        mut body: impl for<'t> FnMut(&'t mut Transaction) -> TxnFuture<'t, T, Failure>,
    ) -> Result<T, Failure> {
        match self {
            TxnTarget::Open(transaction) => body(transaction).await,
            TxnTarget::Autocommit(client) => Box::pin(client.run(options, body)).await,
        }
    }

    async fn write(self, mutations: Vec<Mutation>) -> Result<(), Failure> {
        let change = |mutation| match mutation {
            Mutation::Put { key, value } => Ok((key, Some(value))),
            Mutation::Delete { key } => Ok((key, None)),
            _ => Err(ttl_refused()),
        };
        let changes = mutations.into_iter().map(change).collect::<Result<Vec<_>, _>>()?;
        self.run(TxnOptions::optimistic(), move |transaction| {
            let changes = changes.clone();
            Box::pin(async move {
                for (key, value) in changes {
                    set(transaction, key, value).await?;
                }
                Ok(())
            })
        })
        .await
    }

    /// Locks a key, and replaces its value with the result of `change`, which is returned.
    async fn update(
        self,
        key: Bytes,
        change: impl Fn(Option<Bytes>) -> Result<Option<Bytes>, Failure> + Clone + Send + 'static,
    ) -> Result<Option<Bytes>, Failure> {
        self.run(TxnOptions::pessimistic(), move |transaction| {
            let (key, change) = (key.clone(), change.clone());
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
