//! Where a verb reads: raw data, a snapshot, the open transaction, or a gateway.

use bytes::Bytes;
use client::database::{KeyValue, Raw, Result, Snapshot, Transaction};
use client::{Pair, ScanOptions};
use futures::stream::{BoxStream, StreamExt, TryStreamExt};

use crate::etcd_keys::EtcdKeys;

pub(crate) enum ReadSource<'a> {
    Raw(Raw),
    /// Transactional data as of a timestamp.
    Snapshot(Snapshot),
    /// Transactional data as of the start of the open transaction, with its own writes.
    Transaction(&'a Transaction),
    Etcd(EtcdKeys),
}

impl ReadSource<'_> {
    pub(crate) async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        match self {
            ReadSource::Raw(raw) => raw.get(key).await,
            ReadSource::Snapshot(snapshot) => snapshot.get(key).await,
            ReadSource::Transaction(transaction) => transaction.get(key).await,
            ReadSource::Etcd(etcd) => Ok(etcd.batch_get(vec![key]).await?.pop().map(|pair| pair.1)),
        }
    }

    /// The pairs of those keys that exist, in the order of `keys`.
    pub(crate) async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        match self {
            ReadSource::Raw(raw) => raw.get_many(keys).await.map(pairs),
            ReadSource::Snapshot(snapshot) => snapshot.get_many(keys).await.map(pairs),
            ReadSource::Transaction(transaction) => transaction.get_many(keys).await.map(pairs),
            ReadSource::Etcd(etcd) => etcd.batch_get(keys).await,
        }
    }

    /// The remaining seconds of a value, 0 if it does not expire; `None` if the key does not exist.
    pub(crate) async fn ttl(&self, key: Bytes) -> Result<Option<u64>> {
        let ReadSource::Raw(raw) = self else { return Ok(self.get(key).await?.map(|_| 0)) };
        let expiry = raw.expiry(key).await?;
        Ok(expiry.map(|expiry| expiry.remaining.unwrap_or_default().as_secs()))
    }

    /// Returns the pages of a scan.
    pub(crate) fn scan(&self, options: ScanOptions) -> BoxStream<'_, Result<Vec<Pair>>> {
        let scan = match self {
            ReadSource::Raw(raw) => raw.scan(options),
            ReadSource::Snapshot(snapshot) => snapshot.scan(options),
            ReadSource::Transaction(transaction) => transaction.scan(options),
            ReadSource::Etcd(etcd) => return etcd.scan(options).boxed(),
        };
        scan.into_pages().map_ok(pairs).boxed()
    }
}

/// Converts results into the pairs that the output takes.
pub(crate) fn pairs(found: Vec<KeyValue>) -> Vec<Pair> {
    found.into_iter().map(|pair| (pair.key, pair.value)).collect()
}
