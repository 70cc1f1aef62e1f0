//! Keeps the scheduler's last checkpoint: its id and timestamp windows, safe point, stores and
//! settings.
//!
//! The store reports it and gets the current one: at intervals, and before it asks whether it may
//! start or register. So a scheduler that was restored from a backup does not judge the store by
//! old records. `flotilla scheduler recover` reads it through the service `StoreInventory`.
//!
//! The exchange also reports the store's version, and brings that of the cluster. So a store has
//! closed its directory to older binaries before it gets its first region. It learns the revoked
//! names and the gateways' prefixes in the same way, and knows them after a restart without a
//! scheduler.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine::Engine;
use parking_lot::Mutex;
use proto::cluster_version::{ClusterVersion, Feature, VersionReport};
use proto::flotillapb::store_inventory_server::{StoreInventory, StoreInventoryServer};
use proto::flotillapb::{
    CheckpointReport, InventoryRequest, InventoryResponse, SchedulerCheckpoint, Settings,
};
use raftstore::store::{read_inventory, save_checkpoint};
use security::RevokedNames;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::RunError;
use crate::config::Config;
use crate::counters::Counters;
use crate::disk_space::DiskSpace;
use crate::kv::GatewayPrefixes;
use crate::scheduler_client::{SchedulerClient, SchedulerError};

/// The scheduler's margins and waits assume this interval.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Pause after a failure. A scheduler that starts waits for the report.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Checkpoints {
    /// The reference is weak: connections may outlive the store, and must not keep the engine open.
    engine: Weak<dyn Engine>,
    disk_space: Arc<DiskSpace>,
    /// The report, and the time when its checkpoint was read or first received. The window of an
    /// idle scheduler stands still, so only with this age does it bound the next timestamps.
    report: Mutex<(CheckpointReport, Instant)>,
    /// This lock is held during an exchange, so that checkpoints are saved in order.
    exchanging: tokio::sync::Mutex<()>,
    revoked_names: RevokedNames,
    pub(super) gateways: Arc<GatewayPrefixes>,
    counters: Arc<Counters>,
    log: slog::Logger,
}

impl Checkpoints {
    pub(super) fn open(
        config: &Config,
        engine: &Arc<dyn Engine>,
        address: &str,
        disk_space: &Arc<DiskSpace>,
        counters: &Arc<Counters>,
        log: &slog::Logger,
    ) -> Result<Arc<Checkpoints>, RunError> {
        let inventory = read_inventory(&**engine).map_err(|e| RunError::Refused(e.to_string()))?;
        let report = inventory.report.unwrap_or_default();
        let report = CheckpointReport { address: address.to_owned(), ..report };
        let gateways = Arc::new(GatewayPrefixes::default());
        let saved = report.checkpoint.iter().flat_map(|checkpoint| &checkpoint.registrations);
        saved.for_each(|record| gateways.update(record));
        let checkpoints = Arc::new(Checkpoints {
            gateways,
            engine: Arc::downgrade(engine),
            disk_space: disk_space.clone(),
            report: Mutex::new((report, Instant::now())),
            exchanging: tokio::sync::Mutex::default(),
            revoked_names: config.security.revoked_names.clone(),
            counters: counters.clone(),
            log: log.clone(),
        });
        checkpoints.apply(&checkpoints.settings());
        Ok(checkpoints)
    }

    /// Passes the cluster's settings on to the parts of the store that serve calls.
    fn apply(&self, settings: &Settings) {
        self.revoked_names.extend(&settings.revoked_names);
        let is_supported = ClusterVersion::recorded_in(settings).supports(Feature::HiddenPrimaries);
        self.counters.hides_primaries.store(is_supported, Ordering::Relaxed);
    }

    fn report(&self) -> CheckpointReport {
        let (report, received) = self.report.lock().clone();
        CheckpointReport { age_ms: received.elapsed().as_millis() as u64, ..report }
    }

    /// The cluster's settings in the last checkpoint.
    pub(super) fn settings(&self) -> Settings {
        let (report, _) = &*self.report.lock();
        report.checkpoint.as_ref().map(SchedulerCheckpoint::cluster_settings).unwrap_or_default()
    }

    /// Reports the checkpoint and saves the current one. Fails only if no scheduler answers.
    pub(super) async fn exchange(&self, scheduler: &SchedulerClient) -> Result<(), SchedulerError> {
        let _order = self.exchanging.lock().await;
        let mut report = self.report();
        let directory = self.engine.upgrade().and_then(|engine| engine.required_version());
        let version = VersionReport::own(directory);
        let current = match scheduler.exchange_checkpoint(report.clone(), version).await {
            Ok(current) => current,
            Err(error) if error.is_transient() => return Err(error),
            Err(refusal) => {
                slog::warn!(self.log, "the checkpoint was rejected"; "reason" => %refusal);
                return Ok(());
            }
        };
        current.registrations.iter().for_each(|record| self.gateways.update(record));
        let settings = current.cluster_settings();
        self.apply(&settings);
        self.record_required_version(&settings, version).await;
        if report.checkpoint.as_ref() == Some(&current) {
            return Ok(());
        }
        report.checkpoint = Some(current.clone());
        *self.report.lock() = (report, Instant::now());
        if !self.disk_space.is_low() {
            let engine = self.engine.clone();
            let save = move || engine.upgrade().map(|engine| save_checkpoint(&*engine, &current));
            if let Ok(Some(Err(error))) = tokio::task::spawn_blocking(save).await {
                slog::warn!(self.log, "cannot save the scheduler's checkpoint"; "reason" => %error);
            }
        }
        Ok(())
    }

    /// Closes the directory to older binaries, if the cluster's settings say so.
    async fn record_required_version(&self, settings: &Settings, own: VersionReport) {
        let cluster = ClusterVersion::recorded_in(settings);
        let Some(version) = cluster.due_in_directory(own) else { return };
        let Some(engine) = self.engine.upgrade() else { return };
        let record = move || engine.require_version(version.numbers());
        // A failure poisons the engine, and its next write reports that.
        if let Ok(Ok(())) = tokio::task::spawn_blocking(record).await {
            slog::info!(self.log, "the data directory now refuses earlier versions";
                "version" => %version);
        }
    }

    /// Exchanges checkpoints at intervals, and calls `on_exchange` after each; never returns.
    pub(super) async fn run(
        &self,
        scheduler: &SchedulerClient,
        period: Duration,
        on_exchange: impl Fn(),
    ) {
        loop {
            tokio::time::sleep(period.min(INTERVAL_MAX)).await;
            while self.exchange(scheduler).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            on_exchange();
        }
    }
}

/// The service `StoreInventory`.
pub(super) struct Inventory {
    checkpoints: Arc<Checkpoints>,
    scheduler: Arc<SchedulerClient>,
}

impl Inventory {
    pub(super) fn service(
        checkpoints: &Arc<Checkpoints>,
        scheduler: &Arc<SchedulerClient>,
    ) -> StoreInventoryServer<Inventory> {
        let checkpoints = checkpoints.clone();
        StoreInventoryServer::new(Inventory { checkpoints, scheduler: scheduler.clone() })
    }
}

#[tonic::async_trait]
impl StoreInventory for Inventory {
    async fn inventory(
        &self,
        _: Request<InventoryRequest>,
    ) -> Result<Response<InventoryResponse>, Status> {
        // Only a leader of this cluster that has its majority answers this call.
        let own_id = self.checkpoints.report().store_id;
        let has_scheduler = self.scheduler.store(own_id.into()).await.is_ok();

        let engine = self.checkpoints.engine.clone();
        let read = move || engine.upgrade().map(|engine| read_inventory(&*engine));
        let Ok(Some(inventory)) = tokio::task::spawn_blocking(read).await else {
            return Err(Status::unavailable("the store is stopping"));
        };
        let InventoryResponse { report, regions, .. } =
            inventory.map_err(|error| Status::internal(error.to_string()))?;
        let report = report
            .map(|stored| CheckpointReport { id_max: stored.id_max, ..self.checkpoints.report() });
        Ok(Response::new(InventoryResponse { report, regions, has_scheduler }))
    }
}
