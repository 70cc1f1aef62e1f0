//! The calls for raw keys as the protocol has them: with owned bytes, and times in seconds.
//!
//! [`crate::database::Raw`] offers them to programs. Servers that pass requests on call them
//! directly, so that they copy no value.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::client::Client;
use crate::core::arguments::{check_bound, check_key, check_value};
use crate::core::{Pair, RawWrite, Reply, Request};
use crate::error::{Error, Result};

#[doc(hidden)]
impl Client {
    /// Reads the value of a key.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>> {
        let key = key.into();
        check_key(&key)?;
        match self.run_single(Request::Get { key }).await? {
            Reply::Value(value) => Ok(value),
            other => Err(other.unexpected()),
        }
    }

    /// Sets the value of a key.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<()> {
        let key = key.into();
        let value = value.into();
        self.write_one(RawWrite::Put { key, value }).await.map(drop)
    }

    /// Sets the value of a key with a time to live in seconds, after which the key is removed; 0
    /// means no limit.
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl_seconds: u64,
    ) -> Result<()> {
        let key = key.into();
        let value = value.into();
        self.write_one(RawWrite::PutFor { key, value, ttl_seconds }).await.map(drop)
    }

    /// Reads the remaining time to live of a key in seconds, rounded up; 0 means no limit. `None`
    /// if the key does not exist.
    pub async fn ttl(&self, key: impl Into<Bytes>) -> Result<Option<u64>> {
        let key = key.into();
        check_key(&key)?;
        match self.run_single(Request::GetTtl { key }).await? {
            Reply::Ttl(ttl) => Ok(ttl),
            other => Err(other.unexpected()),
        }
    }

    /// Sets the value of a key if its current value is `expected` (`None`: the key does not exist).
    /// Returns whether the value was set, and the previous value. Applied exactly once in any write
    /// mode.
    pub async fn compare_and_swap(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        value: impl Into<Bytes>,
        ttl_seconds: u64,
    ) -> Result<(bool, Option<Bytes>)> {
        let key = key.into();
        let value = value.into();
        let swap = RawWrite::CompareAndSwap { key, expected, value, ttl_seconds };
        match self.write_one(swap).await? {
            Reply::Swapped { swapped, previous } => Ok((swapped, previous)),
            other => Err(other.unexpected()),
        }
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<()> {
        self.write_one(RawWrite::Delete { key: key.into() }).await.map(drop)
    }

    /// Appends bytes to a value; a missing key counts as empty. Returns the new length in bytes.
    /// Applied exactly once in any write mode.
    pub async fn append(&self, key: impl Into<Bytes>, suffix: impl Into<Bytes>) -> Result<u64> {
        let key = key.into();
        let suffix = suffix.into();
        match self.write_one(RawWrite::Append { key, suffix }).await? {
            Reply::Appended { length_bytes } => Ok(length_bytes),
            other => Err(other.unexpected()),
        }
    }

    /// Reads several keys. Returns those that exist, in the order of `keys`. Not a snapshot across
    /// regions.
    pub async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let request = Request::BatchGet { keys: keys.clone() };
        let mut found = BTreeMap::new();
        for part in self.run_batch(request, self.raw_extension()).await? {
            match part {
                (_, Reply::Pairs(pairs)) => found.extend(pairs),
                (Request::Get { key }, Reply::Value(value)) => {
                    found.extend(value.map(|value| (key, value)));
                }
                (_, other) => return Err(other.unexpected()),
            }
        }
        Ok(keys
            .into_iter()
            .filter_map(|key| found.get(&key).cloned().map(|value| (key, value)))
            .collect())
    }

    /// Sets several values. Atomic per region and message, not as a whole.
    pub async fn batch_put(&self, pairs: Vec<Pair>) -> Result<()> {
        self.write(pairs.into_iter().map(|(key, value)| RawWrite::Put { key, value }).collect())
            .await
    }

    /// Removes several keys. Atomic per region and message, not as a whole.
    pub async fn batch_delete(&self, keys: Vec<Bytes>) -> Result<()> {
        self.write(keys.into_iter().map(|key| RawWrite::Delete { key }).collect()).await
    }

    /// Applies several mutations. Atomic per region and message, not as a whole. If only some were
    /// applied, the error is `Undetermined`.
    pub async fn write(&self, mutations: Vec<RawWrite>) -> Result<()> {
        mutations.iter().try_for_each(check_mutation)?;
        if mutations.iter().any(|mutation| matches!(mutation, RawWrite::CompareAndSwap { .. })) {
            let reason = "a compare-and-swap must be the only mutation".to_owned();
            return Err(Error::InvalidArgument { field: "mutations", reason });
        }
        if mutations.is_empty() {
            return Ok(());
        }
        self.run_batch(Request::Write(mutations), self.raw_extension()).await.map(drop)
    }

    /// Removes all keys in [start, end); an empty `end` is +inf. Atomic per region.
    pub async fn delete_range(&self, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Result<()> {
        let start = start.into();
        let end = end.into();
        if !end.is_empty() && start >= end {
            return Ok(());
        }
        self.write(vec![RawWrite::DeleteRange { start, end }]).await
    }

    pub(crate) async fn write_one(&self, mutation: RawWrite) -> Result<Reply> {
        check_mutation(&mutation)?;
        self.run_single(Request::Write(vec![mutation])).await
    }

    /// Runs a request with a single key, which never spans regions.
    async fn run_single(&self, request: Request) -> Result<Reply> {
        self.call_for_key(request, self.raw_extension(), self.deadline()).await
    }
}

fn check_mutation(mutation: &RawWrite) -> Result<()> {
    match mutation {
        RawWrite::Put { key, value } | RawWrite::PutFor { key, value, .. } => {
            check_key(key).and_then(|()| check_value(value))
        }
        RawWrite::CompareAndSwap { key, expected, value, .. } => {
            check_key(key)?;
            expected.iter().try_for_each(|expected| check_value(expected))?;
            check_value(value)
        }
        RawWrite::Append { key, suffix } => check_key(key).and_then(|()| check_value(suffix)),
        RawWrite::Delete { key } => check_key(key),
        RawWrite::DeleteRange { start, end } => check_bound(start).and_then(|()| check_bound(end)),
    }
}
