//! Starts and stops a store process and connects its parts.
//!
//! # Start
//! 1. Open the engine; read the store's identity, or get a new one from the scheduler. Meanwhile
//!    the port answers probes only.
//! 2. Start the store, its threads and the transport.
//! 3. Serve the port, not yet ready.
//! 4. Register at the scheduler, create the initial regions, report ready. A store that already has
//!    regions is ready at step 3. `/readyz` also waits until the store has its copies.
//!
//! # Communication with the scheduler
//! - `region_heartbeats`: the regions led here, and the instructions that come back.
//! - `store_heartbeat`: liveness, disk space, load. `processors`: how full the machine is.
//! - `scheduler_requests`: ids for splits, region lookups.
//! - `gc`: how far old versions may be removed.
//! - `checkpoints`: what a restored or lost scheduler needs to know.
//!
//! None of them blocks the store loop, and a store keeps serving while the scheduler is down.
//!
//! # Stop
//! On request: report not ready, transfer leadership, close the port, answer the requests that
//! streams have read, join the threads. Acknowledged writes are durable at any time, so safety
//! does not depend on this. The process also stops, with an error, after a disk failure, a panic or
//! a rejection by the scheduler.
//!
//! Tests: `tests/cluster` runs whole processes, on the in-memory engine but for `data_dir.rs`.

mod advertised_address;
mod cache_loan;
mod checkpoints;
mod cluster_rules;
mod connections;
mod data_dir;
pub(crate) mod disk_reserve;
mod gc;
mod grpc_server;
mod incarnations;
mod join;
mod pace;
pub(crate) mod port;
mod processors;
mod recovery;
mod region_heartbeats;
mod reserve_inquiries;
pub(crate) mod scheduler_addresses;
mod scheduler_requests;
pub(crate) mod standalone;
pub(crate) mod store;
mod store_addresses;
mod store_heartbeat;
mod ttl_checker;
mod upkeep;
mod watchdog;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;

use admission::Readiness;
use proto::flotillapb::compaction_server::CompactionServer;
use proto::flotillapb::diagnostics_server::DiagnosticsServer;
use proto::flotillapb::kv_server::KvServer;
use proto::flotillapb::locks_server::LocksServer;
use proto::internalpb::changes_server::ChangesServer;
use proto::tikvpb::tikv_server::TikvServer;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, HealthService};

use crate::config::ConfigError;
use crate::diagnostics::DiagnosticsService;
use crate::kv::KvHandlers;
use crate::kv::service::Service;
use crate::limits::REQUEST_BYTES_MAX;
use crate::scheduler_client::SchedulerError;

/// What a process needs from its caller.
pub struct Hooks {
    /// The process stops when this resolves.
    pub shutdown: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// The process calls this once, when it is ready.
    pub on_ready: OnReady,
    /// Without it, a store of a cluster does not serve the API for programs.
    pub api: Option<relay::MountApi>,
    pub log: slog::Logger,
}

pub type OnReady = Box<dyn FnOnce(&Ready) + Send>;

/// Describes a process that is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    pub address: SocketAddr,
    /// 0 in standalone mode.
    pub cluster_id: u64,
    /// 0 in standalone mode.
    pub store_id: u64,
}

/// Why a process failed. Each error is one line.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Opening or reading the engine failed.
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error("the store cannot be opened: {0}")]
    Open(#[from] raftstore::store::OpenError),
    /// The data or the cluster does not match this store.
    #[error("{0}")]
    Refused(String),
    /// The data directory is an older copy, which must not take part.
    #[error(
        "{0}. Its data were kept. Start the server with its latest directory; or move this one \
         away, and start it with an empty one, so that it joins as a new store. A node needs \
         --join and the address of a running node for that"
    )]
    OlderCopy(String),
    /// The scheduler rejected this store.
    #[error(transparent)]
    Scheduler(#[from] SchedulerError),
    #[error("cannot listen on {addr}: {error}")]
    Listen { addr: String, error: std::io::Error },
    /// The operating system refused a thread, file or runtime.
    #[error("cannot {action}: {error}")]
    System { action: &'static str, error: std::io::Error },
    /// The store stopped because of an internal failure.
    #[error("the store has stopped: {0}")]
    Stopped(String),
}

impl RunError {
    /// Whether the store is no member of its cluster any more.
    pub fn is_removed(&self) -> bool {
        let RunError::Scheduler(error) = self else { return false };
        error.refusal() == Some(proto::pdpb::ErrorType::StoreTombstone)
    }
}

fn no_thread(error: std::io::Error) -> RunError {
    RunError::System { action: "start a thread", error }
}

/// Runs a process on a thread and runtime of its own, whatever runtime the caller has. Dropping the
/// future shuts the process down in the background.
async fn on_own_thread(
    name: &str,
    shutdown: impl Future<Output = ()>,
    log: slog::Logger,
    run: impl FnOnce(Hooks) -> Result<(), RunError> + Send + 'static,
) -> Result<(), RunError> {
    use tokio::sync::oneshot;
    let (stop, stopped) = oneshot::channel::<()>();
    let (tell_ended, mut ended) = oneshot::channel();
    let hooks = Hooks {
        shutdown: Box::pin(async move {
            // An error means that the caller has dropped the future: stop.
            let _ = stopped.await;
        }),
        on_ready: Box::new(|_| {}),
        api: None,
        log,
    };
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _ = tell_ended.send(run(hooks));
    });
    thread.map_err(no_thread)?;
    let outcome = tokio::select! {
        outcome = &mut ended => outcome,
        () = shutdown => {
            let _ = stop.send(());
            ended.await
        }
    };
    outcome.unwrap_or_else(|_| Err(RunError::Stopped("its main thread has panicked".to_owned())))
}

/// Runs `work` on a single-threaded runtime.
fn block_on<T>(work: impl Future<Output = Result<T, RunError>>) -> Result<T, RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("blocking")
        .build()
        .map_err(|error| RunError::System { action: "start a runtime", error })?;
    let outcome = runtime.block_on(work);
    // Do not wait for blocking tasks that are still running.
    runtime.shutdown_background();
    outcome
}

/// The standard gRPC health service.
struct Health(HealthReporter);

impl Health {
    fn new() -> Health {
        Health(HealthReporter::new())
    }

    async fn set(&self, serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in ["", "tikvpb.Tikv", "flotilla.Kv"] {
            self.0.set_service_status(service, status).await;
        }
    }
}

/// Adds the HTTP pages.
fn with_http_routes(routes: Routes, diagnostics: &DiagnosticsService) -> (Routes, Readiness) {
    let router = routes.into_axum_router();
    let readiness = crate::readiness::readiness(diagnostics);
    (diagnostics.http_routes(router, readiness.clone()).into(), readiness)
}

/// The gRPC services of both modes.
fn routes(handlers: KvHandlers, diagnostics: &DiagnosticsService, health: &Health) -> Routes {
    let service = Service::new(handlers);
    // Responses are not compressed: a large one would hold up the network thread for seconds.
    let tikv = TikvServer::new(service.clone()).max_decoding_message_size(REQUEST_BYTES_MAX);
    let changes = ChangesServer::new(service.clone());
    let kv = KvServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX);
    let health = HealthService::from_health_reporter(health.0.clone());
    let health = tonic_health::pb::health_server::HealthServer::new(health);
    let routes = Routes::new(tikv)
        .add_service(kv)
        .add_service(changes)
        .add_service(health)
        .add_service(CompactionServer::new(diagnostics.clone()))
        .add_service(LocksServer::new(diagnostics.clone()))
        .add_service(DiagnosticsServer::new(diagnostics.clone()));
    admission::with_reflection(routes)
}
