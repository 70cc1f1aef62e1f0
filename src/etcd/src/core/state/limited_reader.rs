//! A transaction whose reads pass a limit.
//!
//! The limits are the time of a read ([`ReadTimeout`]), the memory of its pages (`meter`), and the
//! bytes that all reads await together (`log::scan_window`). A view may have several.

use std::sync::Arc;

use bytes::Bytes;
use client::{Pair, ScanOptions};
use futures::future::{BoxFuture, Either, select};

use crate::core::error::{Error, Result};
use crate::core::store::{Page, Row, Space, Transaction};

/// A read that has not been polled yet.
pub(crate) type Read<'a, T> = BoxFuture<'a, Result<T>>;

/// Delays, ends or counts reads.
pub(crate) trait ReadLimit: Send + Sync {
    /// `known_bytes` is the size of the values, or 0 if that is unknown.
    fn get<'a>(&'a self, read: Read<'a, Vec<Pair>>, _known_bytes: usize) -> Read<'a, Vec<Pair>> {
        read
    }

    /// `values_max` is the most values that the page can have.
    fn scan<'a>(&'a self, read: Read<'a, Page>, values_max: u64) -> Read<'a, Page>;
}

pub(super) struct LimitedReader {
    pub(super) txn: Arc<dyn Transaction>,
    pub(super) limit: Arc<dyn ReadLimit>,
}

impl Transaction for LimitedReader {
    fn timestamp(&self) -> u64 {
        self.txn.timestamp()
    }

    fn get(&self, keys: Vec<Bytes>) -> Read<'_, Vec<Pair>> {
        self.limit.get(self.txn.get(keys), 0)
    }

    fn get_large(&self, keys: Vec<Bytes>, bytes: usize) -> Read<'_, Vec<Pair>> {
        self.limit.get(self.txn.get_large(keys, bytes), bytes)
    }

    fn scan(&self, options: ScanOptions) -> Read<'_, Page> {
        let values_max = values_max(&options);
        self.limit.scan(self.txn.scan(options), values_max)
    }

    fn scan_in_bulk(&self, options: ScanOptions) -> Read<'_, Page> {
        let values_max = values_max(&options);
        self.limit.scan(self.txn.scan_in_bulk(options), values_max)
    }

    fn at(&self, timestamp: u64) -> Option<Arc<dyn Transaction>> {
        let txn = self.txn.at(timestamp)?;
        Some(Arc::new(LimitedReader { txn, limit: Arc::clone(&self.limit) }))
    }

    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result> {
        self.txn.commit(rows, space)
    }
}

fn values_max(options: &ScanOptions) -> u64 {
    if options.keys_only { 0 } else { options.limit.unwrap_or(u64::MAX) }
}

/// Ends a read with [`Error::Stalled`] after some time. The function starts the timer of one read.
pub(super) struct ReadTimeout(pub(super) Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>);

impl ReadTimeout {
    fn limit<'a, T: 'a>(&self, read: Read<'a, T>) -> Read<'a, T> {
        let end = (self.0)();
        Box::pin(async move {
            match select(read, end).await {
                Either::Left((outcome, _)) => outcome,
                Either::Right(_) => Err(Error::Stalled),
            }
        })
    }
}

impl ReadLimit for ReadTimeout {
    fn get<'a>(&'a self, read: Read<'a, Vec<Pair>>, _: usize) -> Read<'a, Vec<Pair>> {
        self.limit(read)
    }

    fn scan<'a>(&'a self, read: Read<'a, Page>, _: u64) -> Read<'a, Page> {
        self.limit(read)
    }
}
