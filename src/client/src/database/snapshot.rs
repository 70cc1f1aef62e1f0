//! Reads of transactional keys outside of a transaction.

use std::time::Duration;

use bytes::Bytes;

use super::error::Result;
use super::scan::{Scan, Source};
use crate::key_range::KeyRange;
use crate::key_value::{KeyValue, all_owned, named, owned};

/// The transactional keys as they were at one moment. Garbage collection keeps that moment until
/// the last clone is dropped, for up to a day.
#[derive(Clone, Debug)]
pub struct Snapshot {
    inner: crate::Snapshot,
}

impl Snapshot {
    pub(super) fn new(inner: crate::Snapshot) -> Snapshot {
        Snapshot { inner }
    }

    /// The timestamp at which all reads take place.
    pub fn timestamp(&self) -> u64 {
        self.inner.timestamp()
    }

    /// Sets the timeout of the following reads.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.inner.set_budget(timeout);
    }

    /// Reads the value of a key.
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
        Scan::new(Source::Snapshot(&self.inner), range.into())
    }
}
