//! Where a verb writes: raw data, the open transaction, or a transaction for each call.
//!
//! Each write exists here in two forms, for raw data and for a transaction. The open transaction
//! and those of `--txn` share the second form: see [`TxnTarget::run`], which also asks the
//! [`RowProtection`] of the gateways' data.

mod counter;

use std::slice;
use std::time::Duration;

use bytes::Bytes;
use client::database::{self, Batch, Mode, Raw, Transaction, Writes};
use client::{Database, KeyRange, ScanOptions};
use etcd::RowProtection;
use futures::TryStreamExt;

use crate::failure::Failure;
use crate::output::{counted, note};
use crate::progress;
use crate::space::Space;

/// Keys that one transaction deletes of a range. Also the longest keys stay within its limits.
pub(crate) const DELETED_KEYS_MAX: usize = 4_096;

/// Why a time to live is refused.
pub(crate) const NO_EXPIRY: &str = "transactional data does not expire";

/// One of several values that are written together.
pub(crate) struct Put {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// With 0 the value does not expire.
    pub(crate) ttl_seconds: u64,
}

pub(crate) enum WriteTarget<'a> {
    Raw(Database),
    Transactional(TxnTarget<'a>),
}

pub(crate) struct TxnTarget<'a> {
    db: Database,
    protection: RowProtection,
    /// Without it, each call is a transaction of its own, which is retried after a conflict.
    open: Option<&'a mut Transaction>,
}

impl WriteTarget<'_> {
    /// The target outside of a transaction.
    pub(crate) fn new(
        db: Database,
        space: Space,
        protection: &RowProtection,
    ) -> WriteTarget<'static> {
        match space {
            Space::Raw => WriteTarget::Raw(db),
            Space::Transactional => {
                WriteTarget::Transactional(TxnTarget::new(db, protection, None))
            }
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
            WriteTarget::Raw(db) => Ok(expiring(&db, ttl_seconds).put(key, value).await?),
            WriteTarget::Transactional(target) => {
                refuse_ttl(ttl_seconds > 0)?;
                target.write(vec![(key, Some(value))]).await
            }
        }
    }

    /// Sets several values. In raw data that is atomic only within each region.
    pub(crate) async fn put_many(self, puts: &[Put]) -> Result<(), Failure> {
        match self {
            WriteTarget::Raw(db) => Ok(db.raw().write(batch_of(puts)).await?),
            WriteTarget::Transactional(target) => {
                refuse_ttl(puts.iter().any(|put| put.ttl_seconds > 0))?;
                let changes = puts.iter().map(|put| (put.key.clone(), Some(put.value.clone())));
                target.write(changes.collect()).await
            }
        }
    }

    /// Deletes several keys. In raw data that is atomic only within each region.
    pub(crate) async fn delete_many(self, keys: &[Bytes]) -> Result<(), Failure> {
        match self {
            WriteTarget::Raw(db) => Ok(db.raw().delete_many(keys).await?),
            WriteTarget::Transactional(target) => {
                target.write(keys.iter().map(|key| (key.clone(), None)).collect()).await
            }
        }
    }

    /// Returns the new length of the value.
    pub(crate) async fn append(self, key: Bytes, suffix: Bytes) -> Result<u64, Failure> {
        match self {
            WriteTarget::Raw(db) => Ok(db.raw().append(key, suffix).await?),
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
            WriteTarget::Raw(db) => swap_raw(&expiring(&db, ttl_seconds), key, old, new).await,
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
            WriteTarget::Raw(db) => counter::increment(&db, key, step, ttl_seconds).await,
            WriteTarget::Transactional(target) => {
                refuse_ttl(ttl_seconds > 0)?;
                target.add(key, step).await
            }
        }
    }

    /// Sets the time to live of a value; 0 means no limit. Returns whether the key exists.
    pub(crate) async fn expire(self, key: Bytes, ttl_seconds: u64) -> Result<bool, Failure> {
        match self {
            WriteTarget::Raw(db) => counter::expire(&db, key, ttl_seconds).await,
            WriteTarget::Transactional(_) => Err(Failure::Usage(NO_EXPIRY.to_owned())),
        }
    }
}

/// Raw data whose new values have this time to live; with 0 they do not expire.
fn expiring(db: &Database, ttl_seconds: u64) -> Raw {
    match ttl_seconds {
        0 => db.raw().clone(),
        seconds => db.raw().with_ttl(Duration::from_secs(seconds)),
    }
}

fn batch_of(puts: &[Put]) -> Batch {
    let mut batch = Batch::new();
    for put in puts {
        match put.ttl_seconds {
            0 => batch.put(&put.key, &put.value),
            seconds => batch.put_with_ttl(&put.key, &put.value, Duration::from_secs(seconds)),
        }
    }
    batch
}

async fn swap_raw(
    raw: &Raw,
    key: Bytes,
    old: Option<Bytes>,
    new: Option<Bytes>,
) -> Result<(), Failure> {
    let swap = match (old, new) {
        (Some(old), Some(new)) => raw.compare_and_swap(key, old, new).await?,
        (None, Some(new)) => raw.put_if_absent(key, new).await?,
        (Some(old), None) => raw.compare_and_delete(key, old).await?,
        (None, None) => {
            let current = raw.get(key).await?;
            return if current.is_none() { Ok(()) } else { Err(Failure::NotSwapped(current)) };
        }
    };
    if swap.swapped { Ok(()) } else { Err(Failure::NotSwapped(swap.previous)) }
}

/// Deletes the keys of a range. Raw data is deleted atomically within each region. Transactional
/// data is deleted in key order, in transactions of [`DELETED_KEYS_MAX`] keys.
pub(crate) async fn delete_range(
    db: &Database,
    space: Space,
    protection: &RowProtection,
    range: ScanOptions,
) -> Result<(), Failure> {
    let keys = KeyRange { start: range.start.clone(), end: range.end.clone() };
    if space == Space::Raw {
        return Ok(db.raw().delete_range(keys).await?);
    }
    let deletion = Box::pin(protection.admit_deletion(db.client(), &range)).await?;
    let snapshot = db.snapshot().await?;
    let mut pages = snapshot.scan(keys).keys_only().into_pages();
    let mut waiting = Vec::new();
    let mut report = DeletionReport::default();
    loop {
        progress::report_count(report.keys as u64, "keys deleted");
        while waiting.len() < DELETED_KEYS_MAX
            && let Some(page) = pages.try_next().await?
        {
            let keys = page.into_iter().map(|pair| pair.key);
            waiting.extend(keys.filter(|key| !deletion.spares(key)).map(|key| (key, None)));
        }
        let count = waiting.len().min(DELETED_KEYS_MAX);
        if count == 0 {
            protection.note_deleted(db.client(), deletion).await;
            return Ok(());
        }
        let deletions: Vec<_> = waiting.drain(..count).collect();
        report.uncertain_keys = count;
        let outcome = Box::pin(db.transact(async |txn| set_all(txn, &deletions).await)).await;
        // An error says by itself whether the commit may have happened.
        report.uncertain_keys = 0;
        outcome?;
        report.keys += count;
        report.transactions += 1;
    }
}

/// Reports the committed deletions when it is dropped, so also after an error or Ctrl-C.
#[derive(Default)]
struct DeletionReport {
    keys: usize,
    transactions: usize,
    /// The keys of the transaction that is under way, which may commit even after Ctrl-C.
    uncertain_keys: usize,
}

impl Drop for DeletionReport {
    fn drop(&mut self) {
        let keys = counted(self.keys, "key");
        match self.transactions {
            0 => {}
            1 => note(&format!("deleted {keys} in one transaction")),
            count => note(&format!("deleted {keys} in {count} transactions, in key order")),
        }
        if self.uncertain_keys > 0 {
            let next = counted(self.uncertain_keys, "key");
            note(&format!("the next {next} may have been deleted too"));
        }
    }
}

impl<'a> TxnTarget<'a> {
    pub(crate) fn new(
        db: Database,
        protection: &RowProtection,
        open: Option<&'a mut Transaction>,
    ) -> TxnTarget<'a> {
        TxnTarget { db, protection: protection.clone(), open }
    }

    /// Runs `body`, which writes `keys`, in the open transaction, or else in a new one of `mode`.
    async fn run<T>(
        self,
        keys: Vec<Bytes>,
        mode: Mode,
        body: impl AsyncFnOnce(&mut Transaction) -> database::Result<T> + Clone,
    ) -> Result<T, Failure> {
        Box::pin(self.protection.admit_keys(self.db.client(), &keys)).await?;
        match self.open {
            Some(transaction) => Ok(Box::pin(body(transaction)).await?),
            None => Ok(Box::pin(self.db.transact_with(mode, body)).await?),
        }
    }

    /// Commits writes of `keys` by themselves, and returns their version.
    pub(crate) async fn commit(&self, keys: &[Bytes], writes: &Writes) -> Result<u64, Failure> {
        Box::pin(self.protection.admit_keys(self.db.client(), keys)).await?;
        Ok(Box::pin(self.db.commit(writes)).await?)
    }

    /// Adds to a counter, and returns the sum.
    async fn add(self, key: Bytes, step: i64) -> Result<Bytes, Failure> {
        if self.open.is_some() {
            let sum = move |old: Option<Bytes>| counter::add(old.as_deref(), step).map(Some);
            return Ok(self.update(key, sum).await?.unwrap_or_default());
        }
        let version = self.commit(slice::from_ref(&key), Writes::new().add(&key, step)).await?;
        let sum = async { self.db.snapshot_at(version).await?.get(&key).await };
        // Any other failure would tell a script that it may repeat the command.
        let unread = |error| format!("it was added, but the sum could not be read: {error}");
        let sum = sum.await.map_err(|error| database::Error::Undetermined(unread(error)))?;
        Ok(sum.unwrap_or_default())
    }

    /// Sets the value of a key that must not exist.
    pub(crate) async fn insert(self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let keys = vec![key.clone()];
        self.run(keys, Mode::Serializable, async |txn| txn.insert(&key, &value).await).await
    }

    /// Sets each key to its value, or deletes it if the value is `None`.
    async fn write(self, changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), Failure> {
        let keys = changes.iter().map(|(key, _)| key.clone()).collect();
        self.run(keys, Mode::Serializable, async |txn| set_all(txn, &changes).await).await
    }

    /// Locks a key, and replaces its value with the result of `change`, which is returned.
    async fn update(
        self,
        key: Bytes,
        change: impl Fn(Option<Bytes>) -> Result<Option<Bytes>, Failure>,
    ) -> Result<Option<Bytes>, Failure> {
        self.run(vec![key.clone()], Mode::Pessimistic, async |txn| {
            let old = txn.get_for_update(&key).await?;
            let new = change(old).map_err(database::Error::abort)?;
            set(txn, &key, new.as_deref()).await?;
            Ok(new)
        })
        .await
    }
}

async fn set_all(
    transaction: &mut Transaction,
    changes: &[(Bytes, Option<Bytes>)],
) -> database::Result<()> {
    for (key, value) in changes {
        set(transaction, key, value.as_deref()).await?;
    }
    Ok(())
}

async fn set(
    transaction: &mut Transaction,
    key: &[u8],
    value: Option<&[u8]>,
) -> database::Result<()> {
    match value {
        Some(value) => transaction.put(key, value).await,
        None => transaction.delete(key).await,
    }
}

/// Refuses `--ttl` for a verb that uses transactional data.
pub(crate) fn refuse_ttl(has_ttl: bool) -> Result<(), Failure> {
    if has_ttl {
        return Err(Failure::Usage(format!("--ttl cannot be used: {NO_EXPIRY}")));
    }
    Ok(())
}
