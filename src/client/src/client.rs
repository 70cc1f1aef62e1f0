//! [`Client`]: connecting, and the calls for regions and stores.

use std::sync::Arc;
use std::time::Duration;

use proto::flotillapb::RawCf;
use proto::ids::{RegionId, StoreId};
use proto::metapb::{Peer, Region};
use security::Security;

use crate::core::{Settings, WriteMode};
use crate::error::{Error, Result};
use crate::grpc::scheduler::{Scheduler, SchedulerError};
use crate::grpc::{Connections, Driver};
use crate::timestamp::physical_ms;

/// The calls for tools: regions, stores, history and garbage collection. Programs read and write
/// through a [`crate::Database`], which converts from a client.
///
/// Clones are cheap: they share connections, region cache and sessions, and may be used
/// concurrently.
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
        self.driver.transport.scheduler.stores().await.map_err(SchedulerError::into_unreachable)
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
        self.driver
            .transport
            .scheduler
            .region_by_id(id)
            .await
            .map_err(SchedulerError::into_unreachable)
    }

    /// Gets all regions and their leaders from the scheduler, in key order.
    pub async fn regions(&self) -> Result<Vec<(Region, Option<Peer>)>> {
        self.driver
            .transport
            .scheduler
            .all_regions()
            .await
            .map_err(SchedulerError::into_unreachable)
    }

    /// The address of the store that leads the region of a transactional key, as far as earlier
    /// calls have shown. It makes no call.
    pub fn cached_leader_address(&self, key: &[u8]) -> Option<String> {
        let key = proto::codec::encode(key);
        let leader =
            self.driver.with_core(|core| Some(core.regions.locate(&key)?.leader?.store_id))?;
        self.driver.transport.stores.cached_address(leader.into())
    }

    /// Gets the description of a store, with its address, from the scheduler.
    pub async fn store(&self, id: StoreId) -> Result<Option<proto::metapb::Store>> {
        self.driver.transport.scheduler.store(id).await.map_err(SchedulerError::into_unreachable)
    }
}
