//! [`Client`]: connecting, and the calls for raw keys and for regions and stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::flotillapb::RawCf;
use proto::ids::{RegionId, StoreId};
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use proto::metapb::{Peer, Region};
use security::Security;

use crate::connections::{Connections, Driver};
use crate::core::txn::physical_ms;
use crate::core::{Mutation, Pair, Reply, Request, Settings, WriteMode};
use crate::error::{Error, Result};
use crate::scheduler::Scheduler;

/// A client of one cluster. Clones are cheap: they share connections, region cache and sessions,
/// and may be used concurrently.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) driver: Arc<Driver>,
    pub(crate) settings: Settings,
}

impl Client {
    /// Connects to the first scheduler in `endpoints` (host:port) that responds, and gets the
    /// addresses of the others from it.
    pub async fn connect(endpoints: &[String], settings: Settings) -> Result<Client> {
        Client::connect_with(endpoints, settings, &Security::default()).await
    }

    /// Like [`Client::connect`], with mutual TLS if `security` has certificates.
    pub async fn connect_with(
        endpoints: &[String],
        settings: Settings,
        security: &Security,
    ) -> Result<Client> {
        let scheduler = Arc::new(Scheduler::connect(endpoints, security).await?);
        tokio::spawn(Scheduler::follow_members(Arc::downgrade(&scheduler)));
        let driver = Arc::new(Driver::new(Connections::new(scheduler), settings));
        Ok(Client { driver, settings })
    }

    /// The settings of this client's calls.
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// A client with other settings on the same connections.
    pub fn with_settings(&self, settings: Settings) -> Client {
        Client { settings, ..self.clone() }
    }

    /// A client with another write mode on the same connections.
    pub fn with_write_mode(&self, write_mode: WriteMode) -> Client {
        self.with_settings(Settings { write_mode, ..self.settings })
    }

    /// A client of the same cluster, with connections of its own, whose raw calls use a column
    /// family. That holds for all calls but `append`, and only in the default write mode.
    #[doc(hidden)]
    pub fn in_column_family(&self, cf: RawCf) -> Client {
        let connections = Connections::new(Arc::clone(&self.driver.transport.scheduler));
        let mut driver = Driver::new(connections, self.settings);
        driver.raw_cf = cf;
        Client { driver: Arc::new(driver), settings: self.settings }
    }

    /// The connection to the schedulers, for calls that this type does not offer.
    pub fn scheduler(&self) -> &Scheduler {
        &self.driver.transport.scheduler
    }

    /// Gets the descriptions of all stores that have not been removed.
    pub async fn stores(&self) -> Result<Vec<proto::metapb::Store>> {
        self.driver.transport.scheduler.stores().await.map_err(Error::Unreachable)
    }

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
        self.write_one(Mutation::Put { key, value }).await.map(drop)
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
        self.write_one(Mutation::PutFor { key, value, ttl_seconds }).await.map(drop)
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
        let swap = Mutation::CompareAndSwap { key, expected, value, ttl_seconds };
        match self.write_one(swap).await? {
            Reply::Swapped { swapped, previous } => Ok((swapped, previous)),
            other => Err(other.unexpected()),
        }
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<()> {
        self.write_one(Mutation::Delete { key: key.into() }).await.map(drop)
    }

    /// Appends bytes to a value; a missing key counts as empty. Returns the new length in bytes.
    /// Applied exactly once in any write mode.
    pub async fn append(&self, key: impl Into<Bytes>, suffix: impl Into<Bytes>) -> Result<u64> {
        let key = key.into();
        let suffix = suffix.into();
        match self.write_one(Mutation::Append { key, suffix }).await? {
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
        let deadline = self.driver.deadline(&self.settings);
        let request = Request::BatchGet { keys: keys.clone() };
        let mut found = BTreeMap::new();
        for reply in self.driver.batch(request, &self.settings, deadline).await? {
            match reply {
                Reply::Pairs(pairs) => found.extend(pairs),
                other => return Err(other.unexpected()),
            }
        }
        Ok(keys
            .into_iter()
            .filter_map(|key| found.get(&key).cloned().map(|value| (key, value)))
            .collect())
    }

    /// Sets several values. Atomic per region and message, not as a whole.
    pub async fn batch_put(&self, pairs: Vec<Pair>) -> Result<()> {
        self.write(pairs.into_iter().map(|(key, value)| Mutation::Put { key, value }).collect())
            .await
    }

    /// Removes several keys. Atomic per region and message, not as a whole.
    pub async fn batch_delete(&self, keys: Vec<Bytes>) -> Result<()> {
        self.write(keys.into_iter().map(|key| Mutation::Delete { key }).collect()).await
    }

    /// Applies several mutations. Atomic per region and message, not as a whole. If only some were
    /// applied, the error is `Undetermined`.
    pub async fn write(&self, mutations: Vec<Mutation>) -> Result<()> {
        mutations.iter().try_for_each(check_mutation)?;
        if mutations.iter().any(|mutation| matches!(mutation, Mutation::CompareAndSwap { .. })) {
            let reason = "a compare-and-swap must be the only mutation".to_owned();
            return Err(Error::InvalidArgument { field: "mutations", reason });
        }
        if mutations.is_empty() {
            return Ok(());
        }
        let deadline = self.driver.deadline(&self.settings);
        self.driver.batch(Request::Write(mutations), &self.settings, deadline).await.map(drop)
    }

    /// Removes all keys in [start, end); an empty `end` is +inf. Atomic per region.
    pub async fn delete_range(&self, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Result<()> {
        let start = start.into();
        let end = end.into();
        if !end.is_empty() && start >= end {
            return Ok(());
        }
        self.write(vec![Mutation::DeleteRange { start, end }]).await
    }

    pub(crate) async fn write_one(&self, mutation: Mutation) -> Result<Reply> {
        check_mutation(&mutation)?;
        self.run_single(Request::Write(vec![mutation])).await
    }

    /// Runs a request with a single key, which never spans regions.
    pub(crate) async fn run_single(&self, request: Request) -> Result<Reply> {
        let deadline = self.driver.deadline(&self.settings);
        let reply = self.driver.run_single(request, &self.settings, deadline).await?;
        Ok(reply.expect("a single key never spans regions"))
    }

    /// Gets a timestamp from the scheduler. It is unique in the cluster and higher than any that
    /// was returned before this call. The upper bits are milliseconds since 1970, the lowest 18
    /// bits a counter.
    pub async fn timestamp(&self) -> Result<u64> {
        self.driver.transport.tso.next(self.settings.budget).await
    }

    /// Refuses a timestamp of the caller that lies in the future.
    pub(crate) async fn check_not_ahead(&self, field: &'static str, timestamp: u64) -> Result<()> {
        /// Stores compute commit timestamps, which may exceed the last one of the scheduler.
        const AHEAD_MS_MAX: u64 = 1_000;
        let now = self.timestamp().await?;
        if physical_ms(timestamp) > physical_ms(now) + AHEAD_MS_MAX {
            let reason = format!("{timestamp} is ahead of the cluster's timestamp {now}");
            return Err(Error::InvalidArgument { field, reason });
        }
        Ok(())
    }

    /// Sets the handler for messages that belong to no call, for example that a transaction was
    /// dropped before its end. Without a handler they are printed to standard error. Applies to all
    /// clones of this client.
    pub fn on_notice(&self, handler: impl Fn(&str) + Send + Sync + 'static) {
        self.driver.transport.background.set_handler(Arc::new(handler));
    }

    /// Waits until no background task of this client or a clone is running: commits and rollbacks
    /// for which calls do not wait, or whose callers have stopped waiting. A process that exits
    /// without them leaves locks behind that other clients have to resolve. Returns false if some
    /// are still running after `timeout`. Includes [`Client::release_barrier`].
    pub async fn wait_for_background_tasks(&self, timeout: Duration) -> bool {
        let all = async {
            self.release_barrier().await;
            self.driver.transport.background.until_idle().await;
        };
        tokio::time::timeout(timeout, all).await.is_ok()
    }

    /// Removes the barrier of garbage collection at once if the snapshots and transactions that
    /// needed it have ended. Otherwise that takes some seconds, or a minute if the process exits.
    /// Makes no call if there is no barrier.
    pub async fn release_barrier(&self) {
        self.driver.transport.readers.release_unused().await;
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.driver.transport.scheduler.cluster_id()
    }

    /// Looks up a region and its leader by id at the scheduler.
    pub async fn region(&self, id: RegionId) -> Result<Option<(Region, Option<Peer>)>> {
        self.driver.transport.scheduler.region_by_id(id).await.map_err(Error::Unreachable)
    }

    /// Gets all regions and their leaders from the scheduler, in key order.
    pub async fn regions(&self) -> Result<Vec<(Region, Option<Peer>)>> {
        self.driver.transport.scheduler.all_regions().await.map_err(Error::Unreachable)
    }

    /// Gets the description of a store, with its address, from the scheduler.
    pub async fn store(&self, id: StoreId) -> Result<Option<proto::metapb::Store>> {
        self.driver.transport.scheduler.store(id).await.map_err(Error::Unreachable)
    }
}

pub(crate) fn check_key(key: &[u8]) -> Result<()> {
    let reason = match key.len() {
        0 => "it must not be empty".to_owned(),
        bytes if bytes > KEY_BYTES_MAX => format!("{bytes} bytes, the limit is {KEY_BYTES_MAX}"),
        _ => return Ok(()),
    };
    Err(Error::InvalidArgument { field: "key", reason })
}

pub(crate) fn check_bound(key: &[u8]) -> Result<()> {
    match key.is_empty() {
        true => Ok(()),
        false => check_key(key),
    }
}

pub(crate) fn check_value(value: &[u8]) -> Result<()> {
    if value.len() <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let reason = format!("{} bytes, the limit is {VALUE_BYTES_MAX}", value.len());
    Err(Error::InvalidArgument { field: "value", reason })
}

fn check_mutation(mutation: &Mutation) -> Result<()> {
    match mutation {
        Mutation::Put { key, value } | Mutation::PutFor { key, value, .. } => {
            check_key(key).and_then(|()| check_value(value))
        }
        Mutation::CompareAndSwap { key, expected, value, .. } => {
            check_key(key)?;
            expected.iter().try_for_each(|expected| check_value(expected))?;
            check_value(value)
        }
        Mutation::Append { key, suffix } => check_key(key).and_then(|()| check_value(suffix)),
        Mutation::Delete { key } => check_key(key),
        Mutation::DeleteRange { start, end } => check_bound(start).and_then(|()| check_bound(end)),
    }
}
