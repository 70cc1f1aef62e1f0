//! The one interface through which all systems get their load.

pub(crate) mod etcd;
pub(crate) mod flotilla;
pub(crate) mod storage;
pub(crate) mod unary;

use std::sync::Arc;

use bytes::Bytes;
use client::{KeyRange, Pair};
use futures::stream::BoxStream;

use crate::error::{Result, failed};

pub(crate) const SCAN_ROWS: u64 = 100;

/// The connections to a system. Each client always uses the same one.
pub(crate) type Drivers = Vec<Arc<dyn Driver>>;

/// Computes the new value of a key from its old one.
pub(crate) type Change = fn(Option<&Bytes>) -> Result<Bytes>;

/// The number of changes in each delivery of a watch, which is never zero.
pub(crate) type Changes = BoxStream<'static, Result<usize>>;

/// How all keys are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Listing {
    /// With their values, in pages at one revision, as Kubernetes reads them.
    Pages,
    KeysOnly,
    CountOnly,
}

/// Reads are linearizable; writes are durable when they return.
#[tonic::async_trait]
pub(crate) trait Driver: Send + Sync {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>>;

    async fn put(&self, key: Bytes, value: Bytes) -> Result {
        self.write(vec![(key, value)]).await
    }

    /// Reads a range of [`SCAN_ROWS`] keys with their values. Returns how many it found.
    async fn scan(&self, start: Bytes, end: Bytes) -> Result<usize>;

    async fn write(&self, pairs: Vec<Pair>) -> Result;

    /// Writes an existing key in the cheapest transaction that the system has.
    async fn overwrite(&self, key: Bytes, value: Bytes) -> Result {
        self.put(key, value).await
    }

    /// Writes a new key, as the programs of this system do.
    async fn create(&self, key: Bytes, value: Bytes) -> Result {
        self.put(key, value).await
    }

    /// Lists all keys, and returns their number.
    async fn list_all(&self, _listing: Listing) -> Result<u64> {
        Err(failed("the driver does not list keys"))
    }

    /// Reads keys from one snapshot.
    async fn read(&self, _keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        Err(failed("the system has no transactions"))
    }

    /// Reads and writes keys atomically; repeats this after a conflict.
    async fn update(&self, _keys: Vec<Bytes>, _change: Change) -> Result {
        Err(failed("the system has no transactions"))
    }

    /// Reads the first `limit` rows of a range.
    async fn first_rows(&self, _start: Bytes, _end: Bytes, _limit: u64) -> Result<Vec<Pair>> {
        Err(failed("the driver does not return rows"))
    }

    async fn write_expiring(&self, _pairs: Vec<Pair>, _ttl_seconds: u64) -> Result {
        Err(failed("the driver has no expiry"))
    }

    async fn delete(&self, _keys: Vec<Bytes>) -> Result {
        Err(failed("the driver does not delete keys"))
    }

    async fn delete_range(&self, _start: Bytes, _end: Bytes) -> Result {
        Err(failed("the driver does not delete ranges"))
    }

    /// Watches a range for the writes after this call.
    async fn watch(&self, _range: KeyRange) -> Result<Changes> {
        Err(failed("the driver has no watches"))
    }

    /// Whether calls block, so that each client needs a thread.
    fn blocks(&self) -> bool {
        false
    }
}
