//! The calls for raw keys.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::batch::{Batch, Write};
use super::results::Results;
use super::scan::Scan;
use super::watch::{self, RawChange};
use crate::client::Client;
use crate::core::RawWrite;
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::key_value::{KeyValue, all_owned, named, owned};
use crate::raw::entries::Entry;
use crate::scan_options::ScanOptions;

/// The raw keys of a cluster, which transactions do not see. Each key is linearizable, and a write
/// that has to be retried takes effect once. A call with several keys is not atomic.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
/// # let db = client::Database::connect(cluster.endpoints()).await?;
/// use std::time::Duration;
///
/// let claims = db.raw().with_ttl(Duration::from_secs(600));
/// assert!(claims.put_if_absent("job/7", "worker-1").await?.swapped);
///
/// let second = claims.put_if_absent("job/7", "worker-2").await?;
/// assert!(!second.swapped);
/// assert_eq!(second.previous, Some("worker-1".into()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Raw {
    pub(super) client: Client,
    ttl: Option<Duration>,
}

/// The result of a conditional write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the condition may not have held"]
pub struct Swap {
    /// Whether the condition held, so that the key was written.
    pub swapped: bool,
    /// The value that the key had, or `None` if it did not exist.
    pub previous: Option<Bytes>,
}

/// When a raw value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The remaining time, rounded up to seconds, or `None` if the value does not expire.
    pub remaining: Option<Duration>,
}

/// A raw value and its expiry, as [`Raw::entry`] has read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawEntry(Entry);

impl RawEntry {
    /// The value.
    pub fn value(&self) -> &[u8] {
        &self.0.value
    }

    /// The time at which the value expires, or `None` if it does not.
    pub fn expires_at(&self) -> Option<SystemTime> {
        match self.0.expires_at_ms {
            0 => None,
            unix_ms => Some(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)),
        }
    }
}

impl Raw {
    pub(super) fn new(client: Client) -> Raw {
        Raw { client, ttl: None }
    }

    /// Returns a handle whose puts and swaps write values that expire after `ttl`. The time is
    /// rounded up to seconds, and must not be zero. It does not apply to [`Raw::append`] and
    /// [`Raw::replace`].
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Raw {
        Raw { client: self.client.clone(), ttl: Some(ttl) }
    }

    /// Reads the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.get(owned(key)).await
    }

    /// Reads several keys, and returns those that exist, in the order of `keys`.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { Ok(named(self.client.batch_get(keys).await?)) }
    }

    /// Reads when a value expires. Returns `None` if the key does not exist.
    pub async fn expiry(&self, key: impl AsRef<[u8]>) -> Result<Option<Expiry>> {
        Ok(match self.client.ttl(owned(key)).await? {
            None => None,
            Some(0) => Some(Expiry { remaining: None }),
            Some(seconds) => Some(Expiry { remaining: Some(Duration::from_secs(seconds)) }),
        })
    }

    /// Reads a value together with its expiry, for example to [replace](Raw::replace) it.
    pub async fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<RawEntry>> {
        Ok(self.client.get_entry(owned(key)).await?.map(RawEntry))
    }

    /// Scans a range. Each page is read at one moment, but the whole scan is not a snapshot.
    pub fn scan(&self, range: impl Into<ScanOptions>) -> Scan<'static> {
        self.client.scan(range.into())
    }

    /// Sets the value of a key.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let put = put_of(owned(key), owned(value), self.ttl)?;
        self.client.write_one(put).await?;
        Ok(())
    }

    /// Sets several values. If only some were set, the error is
    /// [`Undetermined`](super::ErrorKind::Undetermined).
    pub fn put_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> impl Future<Output = Result<()>> + Send {
        let puts = pairs.into_iter().map(|(key, value)| put_of(owned(key), owned(value), self.ttl));
        let puts: Result<Vec<RawWrite>> = puts.collect();
        async { self.client.write(puts?).await }
    }

    /// Applies the puts and deletions of a batch. If only some were applied, the error is
    /// [`Undetermined`](super::ErrorKind::Undetermined).
    pub async fn write(&self, batch: Batch) -> Result<()> {
        let mut mutations = Vec::with_capacity(batch.writes.len());
        for write in batch.writes {
            mutations.push(match write {
                Write::Put { key, value, ttl } => put_of(key, value, ttl.or(self.ttl))?,
                Write::Delete { key } => RawWrite::Delete { key },
            });
        }
        self.client.write(mutations).await
    }

    /// Sets the value of a key if the key does not exist.
    pub async fn put_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Swap> {
        self.swap(owned(key), None, owned(value)).await
    }

    /// Sets the value of a key if its current value is `expected`.
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Swap> {
        self.swap(owned(key), Some(owned(expected)), owned(value)).await
    }

    /// A compare-and-swap that keeps the expiry. It sets the value if the key still has the value
    /// and the expiry of `entry`, and returns whether it has done so.
    pub async fn replace(&self, entry: RawEntry, value: impl AsRef<[u8]>) -> Result<bool> {
        self.client.replace_entry(entry.0, owned(value)).await
    }

    /// Removes a key if its current value is `expected`.
    pub async fn compare_and_delete(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
    ) -> Result<Swap> {
        let (swapped, previous) =
            self.client.compare_and_delete(owned(key), owned(expected)).await?;
        Ok(Swap { swapped, previous })
    }

    /// Appends to a value, and returns its new length in bytes. A missing key counts as empty.
    pub async fn append(&self, key: impl AsRef<[u8]>, suffix: impl AsRef<[u8]>) -> Result<u64> {
        self.client.append(owned(key), owned(suffix)).await
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.client.delete(owned(key)).await
    }

    /// Removes several keys.
    pub fn delete_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<()>> + Send {
        let keys = all_owned(keys);
        async { self.client.batch_delete(keys).await }
    }

    /// Removes all keys of a range.
    pub async fn delete_range(&self, range: impl Into<KeyRange>) -> Result<()> {
        let KeyRange { start, end } = range.into();
        self.client.delete_range(start, end).await
    }

    /// Follows up to 10,000 keys. The first item has all pairs of the range, and each later one the
    /// keys that have changed. Values in between may be skipped, but never the newest one. Errors
    /// are as for [`Database::watch`](super::Database::watch).
    pub fn watch(&self, range: impl Into<KeyRange>) -> Results<'static, Vec<RawChange>> {
        watch::raw_changes(self.client.watch_raw(range.into()))
    }

    async fn swap(&self, key: Bytes, expected: Option<Bytes>, value: Bytes) -> Result<Swap> {
        let ttl_seconds = ttl_seconds(self.ttl)?;
        let (swapped, previous) =
            self.client.compare_and_swap(key, expected, value, ttl_seconds).await?;
        Ok(Swap { swapped, previous })
    }
}

fn put_of(key: Bytes, value: Bytes, ttl: Option<Duration>) -> Result<RawWrite> {
    Ok(match ttl_seconds(ttl)? {
        0 => RawWrite::Put { key, value },
        ttl_seconds => RawWrite::PutFor { key, value, ttl_seconds },
    })
}

/// The time to live as the protocol has it, where 0 means that a value does not expire.
fn ttl_seconds(ttl: Option<Duration>) -> Result<u64> {
    match ttl {
        None => Ok(0),
        Some(Duration::ZERO) => Err(Error::invalid("time to live", "it must not be zero")),
        Some(ttl) => Ok(ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0))),
    }
}
