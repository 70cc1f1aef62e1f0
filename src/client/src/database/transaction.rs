//! The calls of a transaction.

use std::time::Duration;

use bytes::Bytes;

use super::error::Result;
use super::scan::{Scan, Source};
use crate::client::Client;
use crate::key_range::KeyRange;
use crate::key_value::{KeyValue, all_owned, named, owned};
use crate::transaction::{Mode, TxnOptions};

/// A running transaction. It reads the state at its start together with its own writes, which
/// others see only after the commit.
#[derive(Debug)]
#[must_use = "a transaction that is dropped is rolled back"]
pub struct Transaction {
    inner: crate::Transaction,
}

impl Transaction {
    pub(super) async fn begin(client: &Client, mode: Mode) -> Result<Transaction> {
        let inner = client.begin(TxnOptions { mode, ..TxnOptions::default() }).await?;
        Ok(Transaction { inner })
    }

    pub(super) fn into_inner(self) -> crate::Transaction {
        self.inner
    }

    pub(super) fn inner_mut(&mut self) -> &mut crate::Transaction {
        &mut self.inner
    }

    /// The mode in which the transaction was begun.
    pub fn mode(&self) -> Mode {
        self.inner.mode()
    }

    /// The start timestamp, at which reads take place. Errors name a transaction by it.
    pub fn start_ts(&self) -> u64 {
        self.inner.start_ts()
    }

    /// The number of keys that were written, or read for update.
    pub fn key_count(&self) -> usize {
        self.inner.len()
    }

    /// Sets the timeout of the following calls. Within
    /// [`transact`](super::Database::transact), they also end with the timeout of that call.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.inner.set_budget(timeout);
    }

    /// Reads the value of a key. Of a key that a pessimistic transaction has locked, that is the
    /// newest value.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.inner.get(owned(key)).await?)
    }

    /// Reads several keys, and returns those that exist, in the order of `keys`.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { Ok(named(self.inner.batch_get(keys).await?)) }
    }

    /// Scans a range.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan<'_> {
        Scan::new(Source::Transaction(&self.inner), range.into())
    }

    /// Reads a key that must not change until the commit. A pessimistic transaction locks it now,
    /// and gets its newest value, or a conflict if it has read an older one. In the other modes,
    /// the commit fails if the key has changed.
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.inner.get_for_update(owned(key)).await?)
    }

    /// Like [`Transaction::get_for_update`], for several keys. Returns those that exist, in the
    /// order of `keys`.
    pub fn get_many_for_update(
        &mut self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { Ok(named(self.inner.batch_get_for_update(keys).await?)) }
    }

    /// Sets the value of a key.
    pub async fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        Ok(self.inner.put(owned(key), owned(value)).await?)
    }

    /// Sets the value of a key that must not exist. If it does, a pessimistic transaction gets an
    /// [error](super::ErrorKind::AlreadyExists) from this call, and any other from its commit.
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        Ok(self.inner.insert(owned(key), owned(value)).await?)
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        Ok(self.inner.delete(owned(key)).await?)
    }

    /// Commits all writes at once. Returns the commit timestamp, or the start timestamp if there
    /// was nothing to commit. It fails with [`TooOld`](super::ErrorKind::TooOld) if a recovery or a
    /// destroyed range may have changed what the transaction has read.
    ///
    /// If the future is dropped, the outcome is unknown: a commit that has begun goes on in the
    /// background, and may succeed.
    pub async fn commit(self) -> Result<u64> {
        Ok(self.inner.commit().await?)
    }

    /// Discards the writes, and releases the locks. After an error, they remain until they expire.
    pub async fn rollback(self) -> Result<()> {
        Ok(self.inner.rollback().await?)
    }
}
