//! Runs the services over a local engine (`--standalone`): one process, no replication, no
//! scheduler.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use admission::OpenFiles;
use engine::Engine;

use super::disk_reserve::DiskReserve;
use super::grpc_server::NetworkListener;
use super::{
    Health, Hooks, Ready, RunError, block_on, cache_loan, no_thread, routes, with_http_routes,
};
use crate::backend::standalone::StandaloneBackend;
use crate::config::Config;
use crate::counters::Counters;
use crate::diagnostics::{DiagnosticsService, ProcessInfo};
use crate::disk_space::DiskSpace;
use crate::kv::KvHandlers;
use crate::kv::txn::deadlock_detection::LocalDeadlockDetection;
use crate::kv::txn::scheduler_timestamps::WallClockOracle;

/// Serves the data in `config.data_dir` until `shutdown` resolves.
pub async fn run_standalone(
    config: Config,
    shutdown: impl Future<Output = ()>,
    log: slog::Logger,
) -> Result<(), RunError> {
    config.validate()?;
    OpenFiles::raise_limit(&log);
    super::on_own_thread("network-0", shutdown, log, move |hooks| {
        let engine = super::data_dir::open_engine(&config, &hooks.log)?;
        run_standalone_on(&config, engine, hooks)
    })
    .await
}

/// Serves an opened engine. `config` must be valid.
pub fn run_standalone_on(
    config: &Config,
    engine: Arc<dyn Engine>,
    hooks: Hooks,
) -> Result<(), RunError> {
    let found = super::join::read_identity(&*engine)?;
    if let Some(identity) = found {
        return Err(RunError::Refused(format!(
            "the data directory belongs to store {} of cluster {}; it cannot be served standalone",
            identity.store_id, identity.cluster_id
        )));
    }
    block_on(serve(config, engine, hooks))
}

async fn serve(config: &Config, engine: Arc<dyn Engine>, hooks: Hooks) -> Result<(), RunError> {
    let Hooks { shutdown, on_ready, log, .. } = hooks;
    let listener = NetworkListener::bind(config, &log)?;
    let address = listener.address();
    let backend = StandaloneBackend::new(engine.clone()).map_err(no_thread)?;
    let counters = Arc::new(Counters::default());
    let disk_space = Arc::new(DiskSpace::default());

    let info = ProcessInfo {
        identity: None,
        address: address.to_string(),
        started: tokio::time::Instant::now(),
        ready: AtomicBool::new(true),
        kv: counters.clone(),
        transport: Arc::default(),
        acceptor: listener.acceptor.clone(),
        engine,
        scheduler: None,
        start: Default::default(),
        gc_resolved: Default::default(),
        status_asked: Default::default(),
        gc_failures: Default::default(),
        memory_watch: Default::default(),
        disk_reserve: disk_space.reserve.clone(),
    };
    let diagnostics = DiagnosticsService { info: Arc::new(info), store: None };
    let health = Health::new();

    let oracle = Arc::new(WallClockOracle);
    let detection = Arc::new(LocalDeadlockDetection::new());
    let handlers = KvHandlers::start(Arc::new(backend), oracle, detection, counters)
        .map_err(no_thread)?
        .with_memory(config.memory())
        .with_shutdown(listener.shutdown.clone());
    let disk_reserve = DiskReserve::new(config);
    disk_reserve.measure_now(&disk_space, &log);
    let handlers = handlers.with_disk_space(disk_space.clone());

    let routes = routes(handlers, &diagnostics, &health);
    let (routes, readiness) = with_http_routes(routes, &diagnostics);
    let server = listener.serve(routes.prepare(), readiness, config, &log).map_err(no_thread)?;
    health.set(true).await;
    slog::info!(log, "ready, standalone"; "address" => %address);
    on_ready(&Ready { address, cluster_id: 0, store_id: 0 });

    let info = &diagnostics.info;
    tokio::select! {
        () = shutdown => {}
        () = cache_loan::run(&*info.engine, &info.acceptor, config.memory()) => {}
        () = info.memory_watch.run(&info.engine, config.memory().engine) => {}
        () = disk_reserve.watch(&disk_space, &info.engine, &log) => {}
    }

    slog::info!(log, "stopping");
    health.set(false).await;
    server.stop().await;
    Ok(())
}
