//! Transactions: the public API. `locks` has the pessimistic locks, and `end` the commit.
//!
//! Reads see the state at the start of the transaction, and take no locks. The commit validates
//! them, unless the [`Mode`] is snapshot isolation. A pessimistic transaction locks each key when
//! it writes it. If it has read the key before, it validates that read as soon as it has the lock.
//!
//! A commit with an unknown outcome ends as [`Error::Undetermined`]. A transaction that is dropped
//! before its end is rolled back in the background and reported; see [`Client::on_notice`].
//!
//! All futures may be dropped before their end. An interrupted request for locks releases them in
//! the background; an interrupted rollback, or a commit that has begun to write, is completed
//! there.

mod end;
mod full_disk;
mod locks;
mod options;
mod reserved;
mod scan;
mod transact;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::kvrpcpb::DiskFullOpt;

use self::locks::HeldLocks;
use super::buffer::Buffer;
use super::read_set::ReadSet;
use super::snapshot::Snapshot;
use crate::client::Client;
use crate::core::arguments::{check_key, check_value};
use crate::core::{Instant, Pair};
use crate::error::{Error, Result};
use crate::key_value::{KeyValue, all_owned, named, owned};
use crate::readers::ReaderKind;

pub use full_disk::SpaceOutcome;
pub use options::{Mode, TxnOptions};
pub(crate) use scan::TransactionPages;
pub(crate) use transact::note_waiting;

/// A running transaction. It reads the state at its start together with its own writes, which
/// others see only after the commit.
#[derive(Debug)]
#[must_use = "a transaction that is dropped is rolled back"]
pub struct Transaction {
    snapshot: Snapshot,
    options: TxnOptions,
    disk_full_opt: DiskFullOpt,
    began: Instant,
    buffer: Buffer,
    /// What was read at the start timestamp. It stays empty if the commit checks nothing of it.
    reads: Mutex<ReadSet>,
    checks_breaks: bool,
    /// A pessimistic transaction has these from its first lock on.
    held: Option<HeldLocks>,
    /// The last request for locks has failed with a conflict, so a new transaction may succeed.
    has_lock_conflicted: bool,
    /// The commit timestamp need only be above this one, so the commit asks for no other bound.
    lower_bound: Option<u64>,
    ended: bool,
}

impl Client {
    /// Begins a transaction. It sees everything that was committed before this call.
    #[doc(hidden)]
    pub async fn begin(&self, options: TxnOptions) -> Result<Transaction> {
        Ok(self.begin_at(self.timestamp().await?, options))
    }

    fn begin_at(&self, start_ts: u64, options: TxnOptions) -> Transaction {
        Transaction {
            snapshot: self.snapshot_for(ReaderKind::Transaction, start_ts),
            options,
            disk_full_opt: DiskFullOpt::NotAllowedOnFull,
            began: self.now(),
            buffer: Buffer::default(),
            reads: Mutex::default(),
            checks_breaks: true,
            held: None,
            has_lock_conflicted: false,
            lower_bound: None,
            ended: false,
        }
    }
}

impl Transaction {
    /// The start timestamp: all reads are at this timestamp. It also identifies the transaction in
    /// error messages.
    pub fn start_ts(&self) -> u64 {
        self.snapshot.timestamp()
    }

    /// The mode in which the transaction was begun.
    pub fn mode(&self) -> Mode {
        self.options.mode
    }

    fn is_serializable(&self) -> bool {
        self.options.mode != Mode::SnapshotIsolation
    }

    /// Sets the timeout of the following calls. Within [`transact`](crate::Database::transact),
    /// they also end with the timeout of that call.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.snapshot.set_timeout(timeout);
    }

    /// Number of keys that were written or locked.
    pub fn key_count(&self) -> usize {
        self.buffer.len()
    }

    /// Lets the commit succeed although the transaction has read across a break in history. The
    /// caller must check [`Client::breaks`].
    pub fn ignore_breaks(&mut self) {
        self.checks_breaks = false;
    }

    /// The set of reads, if the commit checks it.
    fn checked_reads(&self) -> Option<&Mutex<ReadSet>> {
        (self.checks_breaks || self.is_serializable()).then_some(&self.reads)
    }

    fn note_reads(&self, keys: &[Bytes]) {
        if let Some(reads) = self.checked_reads() {
            let mut reads = reads.lock();
            keys.iter().for_each(|key| reads.add_key(key));
        }
    }

    /// Reads a key: the transaction's own write, or the value that it has locked, or else the value
    /// at its start.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_owned(owned(key)).await
    }

    /// Like [`Transaction::get`], without copying the key.
    #[doc(hidden)]
    pub async fn get_owned(&self, key: Bytes) -> Result<Option<Bytes>> {
        if let Some(own) = self.buffer.get(&key) {
            return Ok(own);
        }
        if self.holds_lock(&key) {
            return Ok(self.read_locked(vec![key]).await?.pop().map(|(_, value)| value));
        }
        let value = self.snapshot.get_owned(key.clone()).await?;
        self.note_reads(&[key]);
        Ok(value)
    }

    /// Reads keys with a pessimistic lock. They cannot change, so they need no validation.
    fn read_locked(&self, keys: Vec<Bytes>) -> BoxFuture<'static, Result<Vec<Pair>>> {
        let held = self.held.as_ref().expect("the keys are locked");
        let snapshot = self.snapshot.as_of(held.locks.for_update_ts);
        Box::pin(async move { snapshot.batch_get(keys).await })
    }

    /// Reads several keys, and returns those that exist, in the order of `keys`.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { self.batch_get(keys).await.map(named) }
    }

    /// Like [`Transaction::get_many`], without copying the keys.
    #[doc(hidden)]
    pub async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        let (own, others): (Vec<Bytes>, Vec<Bytes>) =
            keys.iter().cloned().partition(|key| self.buffer.get(key).is_some());
        let (locked, others): (Vec<Bytes>, Vec<Bytes>) =
            others.into_iter().partition(|key| self.holds_lock(key));
        let mut found = BTreeMap::from_iter(self.snapshot.batch_get(others.clone()).await?);
        self.note_reads(&others);
        if !locked.is_empty() {
            found.extend(self.read_locked(locked).await?);
        }
        for key in own {
            if let Some(Some(value)) = self.buffer.get(&key) {
                found.insert(key, value);
            }
        }
        Ok(keys.into_iter().filter_map(|key| found.get(&key).cloned().map(|v| (key, v))).collect())
    }

    /// Reads a key and locks it. In a pessimistic transaction no other transaction can write the
    /// key until this one ends, and the result is the latest value, which may be newer than the
    /// snapshot. If the key was read before and has changed, the call fails with a conflict. In the
    /// other modes the commit fails if another transaction has written the key.
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let pairs = self.batch_get_for_update(vec![owned(key)]).await?;
        Ok(pairs.into_iter().next().map(|(_, value)| value))
    }

    /// Like [`Transaction::get_for_update`], for several keys. Returns those that exist, in the
    /// order of `keys`.
    pub fn get_many_for_update(
        &mut self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { self.batch_get_for_update(keys).await.map(named) }
    }

    /// Like [`Transaction::get_many_for_update`], without copying the keys.
    #[doc(hidden)]
    pub async fn batch_get_for_update(&mut self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let mut values = match self.options.mode {
            Mode::Serializable | Mode::SnapshotIsolation => {
                self.note_reads(&keys);
                self.snapshot.batch_get(keys.clone()).await?.into_iter().collect()
            }
            Mode::Pessimistic => self.acquire(&keys, true).await?,
        };
        for key in &keys {
            match self.buffer.get(key) {
                Some(Some(own)) => drop(values.insert(key.clone(), own)),
                Some(None) => drop(values.remove(key)),
                None => {}
            }
            self.buffer.lock(key.clone())?;
        }
        let found = |key: Bytes| values.get(&key).cloned().map(|value| (key, value));
        Ok(keys.into_iter().filter_map(found).collect())
    }

    /// Locks keys like [`Transaction::get_for_update`], without reading them.
    pub async fn lock_keys(&mut self, keys: Vec<Bytes>) -> Result<()> {
        keys.iter().try_for_each(|key| check_key(key))?;
        self.lock_if_pessimistic(&keys).await?;
        keys.into_iter().try_for_each(|key| self.buffer.lock(key))
    }

    /// Sets the value of a key.
    pub async fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write(owned(key), Some(owned(value))).await
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(owned(key), None).await
    }

    /// Sets a value without copying it, or with `None` removes the key.
    #[doc(hidden)]
    pub async fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        check_key(&key).and(value.as_deref().map_or(Ok(()), check_value))?;
        self.lock_if_pessimistic(std::slice::from_ref(&key)).await?;
        match value {
            Some(value) => self.buffer.put(key, value),
            None => self.buffer.delete(key),
        }
    }

    /// Sets the value of a key that must not exist. Otherwise the error is
    /// [`Error::AlreadyExists`]: returned here in a pessimistic transaction, and by the commit in
    /// an optimistic one.
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.insert_owned(owned(key), owned(value)).await
    }

    /// Like [`Transaction::insert`], without copying the pair.
    #[doc(hidden)]
    pub async fn insert_owned(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        check_key(&key).and_then(|()| check_value(&value))?;
        if self.options.mode != Mode::Pessimistic {
            if self.is_serializable() {
                // The commit depends on the absence of the key, even if it is deleted again.
                self.note_reads(std::slice::from_ref(&key));
            }
            return self.buffer.insert(key, value);
        }
        // An existing key stays locked too, because the transaction may go on and depend on it.
        let existing = match self.buffer.get(&key) {
            Some(own) => own,
            None => self.get_for_update(&key).await?,
        };
        if existing.is_some() {
            return Err(Error::AlreadyExists { key });
        }
        self.buffer.put(key, value)
    }
}
