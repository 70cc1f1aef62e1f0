//! [`Client`], and the state that its clones share. Its calls are in the folders of their subjects.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use parking_lot::Mutex;
use proto::flotillapb::{HistoryBreaks, RawCf};

use crate::background::Background;
use crate::core::breaks::KnownRevision;
use crate::core::{Core, Instant, Settings, WriteMode};
use crate::error::{Error, Result};
use crate::inquiries::Inquiries;
use crate::readers::Readers;
use crate::timestamp::{check_not_after, physical_ms};
use crate::transport::{Timestamp, Transport};

/// The calls for tools: regions, stores, history and garbage collection. Programs read and write
/// through a [`crate::Database`], which converts from a client.
///
/// Clones are cheap: they share connections, region cache and sessions, and may be used
/// concurrently.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    pub(crate) settings: Settings,
}

/// What all clones of a client have in common.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) transport: Arc<dyn Transport>,
    /// The column family of the raw calls that name none.
    pub(crate) raw_cf: RawCf,
    core: Mutex<Core>,
    pub(crate) inquiries: Inquiries,
    /// How many client ids to allocate next time.
    pub(crate) client_id_count: AtomicU32,
    pub(crate) background: Background,
    pub(crate) readers: Arc<Readers>,
    /// The highest timestamp that was received, if there was one.
    latest: Mutex<Option<Timestamp>>,
    pub(crate) known_revision: Mutex<KnownRevision>,
    /// The latest record of breaks that was fetched. A fetch holds the lock.
    pub(crate) breaks: tokio::sync::Mutex<Arc<HistoryBreaks>>,
}

impl Client {
    /// A client with empty caches, whose raw calls use the column family `raw_cf`.
    #[doc(hidden)]
    pub fn over(transport: Arc<dyn Transport>, settings: Settings, raw_cf: RawCf) -> Client {
        let shared = Shared {
            raw_cf,
            core: Mutex::new(Core::new(settings, transport.random())),
            inquiries: Inquiries::default(),
            client_id_count: AtomicU32::new(1),
            background: Background::new(Arc::clone(&transport)),
            readers: Readers::new(Arc::clone(&transport)),
            latest: Mutex::default(),
            known_revision: Mutex::default(),
            breaks: tokio::sync::Mutex::default(),
            transport,
        };
        Client { shared: Arc::new(shared), settings }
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

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.transport().cluster_id()
    }

    /// The client's clock, tasks and network.
    #[doc(hidden)]
    pub fn transport(&self) -> &dyn Transport {
        &*self.shared.transport
    }

    /// Runs `work` with the core locked. The lock is never held across an await.
    #[doc(hidden)]
    pub fn with_core<R>(&self, work: impl FnOnce(&mut Core) -> R) -> R {
        work(&mut self.shared.core.lock())
    }

    pub(crate) fn now(&self) -> Instant {
        self.transport().now()
    }

    /// The deadline of a call that begins now.
    pub(crate) fn deadline(&self) -> Instant {
        self.now() + self.settings.budget
    }

    /// Gets a timestamp from the scheduler. It is unique in the cluster and higher than any that
    /// was returned before this call. The upper bits are milliseconds since 1970, the lowest 18
    /// bits a counter.
    pub async fn timestamp(&self) -> Result<u64> {
        self.last_of_timestamps(1, self.settings.trying_time()).await
    }

    /// Like [`Client::timestamp`], as a step of a call with this deadline.
    pub(crate) async fn timestamp_before(&self, deadline: Instant) -> Result<u64> {
        self.last_of_timestamps(1, deadline.since(self.now())).await
    }

    /// Allocates consecutive timestamps, and returns the last.
    pub(crate) async fn last_of_timestamps(&self, count: u16, budget: Duration) -> Result<u64> {
        let asked_at = self.now();
        let received = self.transport().timestamps(count, budget).await?;
        // Concurrent calls may get here in any order.
        let mut latest = self.shared.latest.lock();
        let highest = latest.filter(|known| known.value > received.value).unwrap_or(received);
        *latest = Some(highest);
        self.shared.known_revision.lock().on_timestamp(highest.breaks_revision, asked_at);
        Ok(received.value)
    }

    /// The highest timestamp that this client or one of its clones has received.
    pub(crate) fn latest_timestamp(&self) -> Option<Timestamp> {
        *self.shared.latest.lock()
    }

    /// Fails unless the last timestamp has come from a cluster that has its first regions.
    pub(crate) fn require_bootstrapped(&self) -> Result<()> {
        if self.latest_timestamp().is_some_and(|latest| latest.is_bootstrapped) {
            return Ok(());
        }
        let reason = "the cluster has no regions yet, or is being recovered, or has a version \
                      before 0.2.0";
        Err(Error::Refused(reason.to_owned()))
    }

    /// Fails unless the cluster has its first regions. That mostly needs no call.
    #[doc(hidden)]
    pub async fn require_regions(&self) -> Result<()> {
        if self.require_bootstrapped().is_err() {
            self.timestamp().await?;
        }
        self.require_bootstrapped()
    }

    /// Checks a timestamp that a caller has named in `field`, or gets a new one.
    #[doc(hidden)]
    pub async fn timestamp_or_now(&self, field: &'static str, at: Option<u64>) -> Result<u64> {
        let latest = self.latest_timestamp().filter(|latest| latest.is_bootstrapped);
        if let Some(at) = at.filter(|at| latest.is_some_and(|latest| *at <= latest.value)) {
            return Ok(at);
        }
        // A commit's timestamp may be the one that the scheduler gives out next.
        let now = self.timestamp().await?;
        self.require_bootstrapped()?;
        let at = at.unwrap_or(now);
        check_not_after(field, at, now).map(|()| at)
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
        self.shared.background.set_handler(Arc::new(handler));
    }

    /// Waits until no background task of this client or a clone is running: commits and rollbacks
    /// for which calls do not wait, or whose callers have stopped waiting. A process that exits
    /// without them leaves locks behind that other clients have to resolve. Returns false if some
    /// are still running after `timeout`. Includes [`Client::release_barrier`].
    pub async fn wait_for_background_tasks(&self, timeout: Duration) -> bool {
        let all = Box::pin(async {
            self.release_barrier().await;
            self.shared.background.until_idle().await;
        });
        self.transport().within(timeout, all).await.is_some()
    }

    /// Removes the barrier of garbage collection at once if the snapshots and transactions that
    /// needed it have ended. Otherwise that takes some seconds, or a minute if the process exits.
    /// Makes no call if there is no barrier.
    pub async fn release_barrier(&self) {
        self.shared.readers.release_unused().await;
    }
}
