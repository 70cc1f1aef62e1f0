//! A store's connections to other stores and to the scheduler.

use std::sync::{Arc, OnceLock};

use admission::Acceptor;
use proto::ids::StoreId;
use raftstore::worker::{PREFETCH_THREADS, Router, StoreEnvironment};
use raftstore::{LocalReader, StoreMsg};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use transport::{Identity, Transport};

use super::incarnations::StoreIncarnations;
use super::port::StorePort;
use super::region_heartbeats::RegionHeartbeats;
use super::store_addresses::StoreAddresses;
use crate::config::Config;
use crate::counters::Counters;
use crate::disk_space::{DiskReports, DiskSpace};
use crate::read_pool::ReadPool;
use crate::scheduler_client::{SchedulerClient, StoreResolver};

/// A callback that gets the reason when a thread of the store has failed.
pub(super) type OnFatal = Box<dyn FnOnce(&str) + Send>;

/// The connections are created before the store's threads, which need them.
/// [`Connections::connect`] then sets the router, through which they send messages to the store.
pub(super) struct Connections {
    pub(super) acceptor: Arc<Acceptor>,
    pub(super) store_addresses: StoreAddresses,
    pub(super) region_heartbeats: Arc<RegionHeartbeats>,
    pub(super) counters: Arc<transport::Counters>,
    pub(super) disk_space: Arc<DiskSpace>,
    pub(super) incarnations: Arc<StoreIncarnations>,
    router: Arc<OnceLock<Router>>,
}

impl Connections {
    pub(super) fn new(
        config: &Config,
        identity: Identity,
        incarnations: Arc<StoreIncarnations>,
        scheduler: &Arc<SchedulerClient>,
        port: &StorePort,
        log: &slog::Logger,
    ) -> Connections {
        let router = Arc::new(OnceLock::<Router>::new());
        let counters = Arc::new(transport::Counters::default());
        let store_router = router.clone();
        let on_unreachable = Arc::new(move |store: StoreId| {
            if let Some(router) = store_router.get() {
                // Fails only if the store has stopped.
                let _ = router.send(StoreMsg::Unreachable { store });
            }
        });
        let parts = transport::TransportOptions {
            identity,
            role: admission::NodeRole::Store,
            security: config.security.clone(),
            resolve: Arc::new(StoreResolver {
                scheduler: scheduler.clone(),
                runtime: Handle::current(),
            }),
            on_unreachable,
            snapshot_bytes_per_second: config.snapshot_bytes_per_second,
            counters: counters.clone(),
        };
        let transport = Transport::new(parts, port.link_runtime.clone(), log.clone())
            .with_queued_bytes_max(config.memory().raft_messages);
        transport.send_incarnations(incarnations.clone());
        let store_addresses = StoreAddresses::load(&config.data_dir, transport, log);
        Connections {
            acceptor: port.acceptor.clone(),
            store_addresses,
            region_heartbeats: Arc::new(RegionHeartbeats::new()),
            counters,
            disk_space: Arc::default(),
            incarnations,
            router,
        }
    }

    pub(super) fn store_environment(
        &self,
        on_fatal: OnFatal,
        counters: &Counters,
        log: &slog::Logger,
    ) -> std::io::Result<StoreEnvironment> {
        let transport = Arc::new(self.store_addresses.transport.clone());
        // The pool is not that of the clients, so that no number of gets delays a committed write.
        let pool = ReadPool::new("prefetch", PREFETCH_THREADS, counters.disk_waits.clone())?;
        Ok(StoreEnvironment {
            transport,
            placement: self.region_heartbeats.clone(),
            start_read: Box::new(move |read| pool.run(read)),
            on_fatal,
            log: log.clone(),
        })
    }

    pub(super) fn with_disk_reports<T>(&self, inner: T) -> Arc<DiskReports<T>> {
        Arc::new(DiskReports { inner, disk_space: self.disk_space.clone() })
    }

    pub(super) fn connect(&self, router: Router, reader: LocalReader) {
        self.disk_space.connect(router.clone(), reader);
        assert!(self.router.set(router).is_ok(), "`connect` is called once");
    }
}

/// The callback for failed threads, and the channel that receives the reason.
pub(super) fn fatal_error_channel() -> (OnFatal, oneshot::Receiver<String>) {
    let (fail, failed) = oneshot::channel();
    let on_fatal = move |reason: &str| {
        // Fails only while the process is stopping.
        let _ = fail.send(reason.to_owned());
    };
    (Box::new(on_fatal), failed)
}
