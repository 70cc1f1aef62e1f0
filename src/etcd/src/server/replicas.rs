//! The replicas of a node's own store, as the core reads them when the cluster does not answer.

use std::sync::Arc;

use bytes::Bytes;
use client::{Pair, ScanOptions};
use futures::future::{BoxFuture, ready};
use tokio::task::spawn_blocking;

use crate::core::{
    Error, Limits, Page, Result, Row, Space, Transaction, check_whole_copy, successor,
};

/// Takes a snapshot of a range of keys, or says why the store cannot. It may wait for the disk.
pub type OpenReplicas = Arc<dyn Fn(&ScanOptions) -> Outcome<ScanReplicas> + Send + Sync>;
/// Returns the first pairs of a range in such a snapshot. It may wait for the disk.
pub type ScanReplicas = Arc<dyn Fn(&ScanOptions) -> Outcome<Vec<Pair>> + Send + Sync>;

type Outcome<T> = std::result::Result<T, String>;

/// Checks that the replicas have all data under a prefix, and all of one moment.
pub async fn check_replicas(open: &OpenReplicas, prefix: &str) -> Result {
    let replicas: Arc<dyn Transaction> = Arc::new(Replicas::open(open, prefix).await?);
    Box::pin(check_whole_copy(&replicas, &Limits::default())).await
}

/// A snapshot of the keys under a prefix.
pub(super) struct Replicas {
    prefix: Bytes,
    scan: ScanReplicas,
}

impl Replicas {
    pub(super) async fn open(open: &OpenReplicas, prefix: &str) -> Result<Replicas> {
        let open = Arc::clone(open);
        let prefix = Bytes::from(prefix.to_owned());
        let range = ScanOptions::prefix(prefix.clone());
        let opened = spawn_blocking(move || open(&range)).await.map_err(|_| Error::Stopped)?;
        Ok(Replicas { prefix, scan: opened.map_err(Error::NoWholeCopy)? })
    }

    async fn scan_each(&self, mut ranges: Vec<ScanOptions>) -> Result<Vec<Pair>> {
        for range in &mut ranges {
            range.start = [&self.prefix[..], &range.start].concat().into();
            range.end = [&self.prefix[..], &range.end].concat().into();
        }
        let scan = Arc::clone(&self.scan);
        let scanning = move || ranges.iter().map(&*scan).collect::<Outcome<Vec<_>>>();
        let pages = spawn_blocking(scanning).await.map_err(|_| Error::Stopped)?;
        let pairs = pages.map_err(Error::Refused)?.into_iter().flatten();
        Ok(pairs.map(|(key, value)| (key.slice(self.prefix.len()..), value)).collect())
    }
}

impl Transaction for Replicas {
    fn timestamp(&self) -> u64 {
        u64::MAX
    }

    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        let ranges = keys.iter().map(|key| ScanOptions::range(key.clone(), successor(key)));
        Box::pin(self.scan_each(ranges.collect()))
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        Box::pin(async {
            let pairs = self.scan_each(vec![options]).await?;
            Ok(Page { is_last: pairs.is_empty(), pairs })
        })
    }

    fn commit(&self, _: Vec<Row>, _: Space) -> BoxFuture<'_, Result> {
        Box::pin(ready(Err(Error::NoLeader)))
    }
}
