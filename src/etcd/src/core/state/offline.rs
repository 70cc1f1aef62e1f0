//! The view from which a gateway without a cluster answers serializable reads.
//!
//! If the cache has as many keys as the base, it has all of them. Only then can the gateway list
//! any range, and tell that a key does not exist.

use std::sync::Arc;

use bytes::Bytes;
use client::{Pair, ScanOptions};
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;

use super::cache::Cache;
use super::view::{Base, View};
use crate::core::error::{Error, Result, require};
use crate::core::keys;
use crate::core::store::{Page, Row, Space, Transaction};

/// Each read collects the keys anew, so this bounds its cost.
const KEYS_MAX: u64 = 4096;

/// The base of a view whose layers have all keys. It adds none, and does not know other rows.
struct WithoutKeys {
    timestamp: u64,
}

fn is_value_row(key: &Bytes) -> bool {
    key.starts_with(&keys::value(b""))
}

impl Transaction for WithoutKeys {
    fn timestamp(&self) -> u64 {
        self.timestamp
    }

    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        let known = require(keys.iter().all(is_value_row), Error::Stalled);
        Box::pin(ready(known.map(|()| Vec::new())))
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        let known = require(is_value_row(&options.start), Error::Stalled);
        Box::pin(ready(known.map(|()| Page { pairs: Vec::new(), is_last: true })))
    }

    fn commit(&self, _: Vec<Row>, _: Space) -> BoxFuture<'_, Result> {
        Box::pin(ready(Err(Error::Stalled)))
    }
}

impl View {
    /// The same state without a need for the stores, if all its keys are in memory.
    pub(crate) fn offline(&self) -> Option<View> {
        let applied = self.base.applied;
        if applied.keys > KEYS_MAX {
            return None;
        }
        let rows = self.cache.lock().existing_rows(applied.sequence, &keys::value(b""));
        if rows.size() as u64 != applied.keys {
            return None;
        }
        let mut view = self.clone();
        view.add_oldest_layer(rows);
        let txn = Arc::new(WithoutKeys { timestamp: self.base.txn.timestamp() });
        view.base = Arc::new(Base { txn, applied });
        // The empty answers of that base must not reach the cache of the other views.
        view.cache = Arc::new(Mutex::new(Cache::new(applied.sequence, 0)));
        Some(view)
    }
}
