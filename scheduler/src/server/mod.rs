//! The server: gRPC and HTTP in front, the clock and a replicated store behind, the scheduler's
//! core in the middle.
//!
//! ```text
//!  client ──▶ middleware ──▶ api, page ──▶ driver ──▶ core
//!             (not leader?                   │ commit, load
//!              to the leader)                ▼
//!  other members ◀──── transport ◀──── replica: one region
//! ```
//! - The [`Relay`] in front of all this takes the calls for data.
//! - `middleware` checks the caller's rights, and forwards requests to the leader.
//! - `api` translates requests of gRPC and HTTP; `page` is the status page.
//! - `driver` runs the leadership ([`crate::leadership`]), and `error_map` maps its refusals to
//!   errors of the protocol.
//! - `replica` is this member's copy of the scheduler's region.
//! - `members` knows the members of the group, and which one this process is.
//! - `versions` is this member's part in an upgrade.
//!
//! # Invariants
//! 1. An answer is sent only if the leadership was confirmed after the answer was computed.
//! 2. Every response carries a header; a request for another cluster is refused with both ids in
//!    the text.
//! 3. When this member loses the leadership or stops, open streams end with an error, because
//!    clients wait for timestamps without a time limit.
//! 4. No member refuses a request at once for not being the leader: it forwards it, or waits for a
//!    leader.

#![expect(clippy::disallowed_methods, reason = "the edge reads the clock and the OS's randomness")]

mod api;
mod config;
mod driver;
mod environment;
mod error;
mod error_map;
mod instruction_streams;
mod members;
mod metrics;
mod middleware;
mod page;
mod replica;
mod versions;

use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use admission::{
    Acceptor, Authorize, Limit, Listener, MemoryLimits, NodeRole, OpenPort, Port, Readiness,
    http_server,
};
use axum::middleware::{from_fn, from_fn_with_state};
use futures::StreamExt;
use futures::future::BoxFuture;
use proto::etcdserverpb::cluster_server::ClusterServer;
use proto::etcdserverpb::kv_server::KvServer;
use proto::flotillapb::bootstrap_server::BootstrapServer;
use proto::flotillapb::members_server::MembersServer;
use proto::flotillapb::operations_server::OperationsServer;
use proto::internalpb::certificates_server::CertificatesServer;
use proto::internalpb::nodes_server::NodesServer;
use proto::internalpb::placement_server::PlacementServer;
use proto::internalpb::upgrade_server::UpgradeServer;
use proto::keyspacepb::keyspace_server::KeyspaceServer;
use proto::pdpb::pd_server::PdServer;
use relay::{MountApi, Relay};
use slog::{Logger, info, warn};
use tonic::service::Routes;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::HealthReporter;
use transport::Receiver;

use self::api::member_changes::MemberChanges;
use self::api::{Service, http};
use self::driver::{Driver, Refusal, Role};
use self::members::start::identify;
use self::middleware::forward::{self, Forwarder};
use self::middleware::forwarded_port::{self, Guess};
use self::middleware::{access, caller_view, used_address};
use self::replica::Replica;
use crate::leadership::Leadership;

pub use self::config::Config;
pub use self::environment::{Doctor, DoctorRequest, Environment, WallClock};
pub use self::error::Error;
pub use self::error::MembersError;
pub use self::members::start::{StoredMember, stored_member};

/// Interval of the leader's checks, balancing, and extension of windows.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a stopping leader waits for the leader transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long open calls may take to end after the scheduler stopped.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Concurrent streams on one connection: a member forwards all calls of a caller over one.
const STREAMS_PER_CONNECTION_MAX: u32 = 8192;
/// Interval of the pings that detect dead clients.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Serves until `shutdown` resolves or the scheduler cannot continue. On `shutdown` the leadership
/// is transferred first. If the future is dropped instead, no committed change is lost.
pub async fn serve(
    config: Config,
    environment: Environment,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Error> {
    serve_boxed(config, environment, Box::pin(shutdown)).await
}

/// Without the boxes the server would be compiled in its caller's crate, which is optimized less.
fn serve_boxed(
    config: Config,
    environment: Environment,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(run(config, environment, shutdown))
}

async fn run(
    config: Config,
    environment: Environment,
    shutdown: BoxFuture<'_, ()>,
) -> Result<(), Error> {
    let Environment { engine, files, port, clock, clock_delays, logger, doctor, api } = environment;
    let security = &config.security;
    let OpenPort { address, acceptor, mut port } =
        port.open(security, MemoryLimits::default(), &logger)?;

    // Find out which member this is. A new one may have to wait until its group accepts it.
    let configured = config.members(&address.to_string())?;
    security.advertise(&configured.own().client_url);
    security.advertise(&configured.own().peer_address);
    config.forwarded_hosts.iter().for_each(|host| security.advertise_host(host));
    tokio::pin!(shutdown);
    let identified = identify(configured, security, engine.as_ref(), &logger);
    let members = tokio::select! {
        members = port.while_starting(Box::pin(identified)) => Arc::new(members?),
        () = &mut shutdown => return Ok(()),
    };

    // Start the replica, and the driver that follows its role.
    let mut leadership = Leadership::new(config.core(), config.fresh_cluster_id());
    leadership.set_clock_delays(clock_delays);
    let (fatal, failed) = tokio::sync::oneshot::channel();
    let on_fatal = move |reason: &str| {
        // Fails only if the scheduler is stopping already.
        let _ = fatal.send(reason.to_owned());
    };
    let (replica, receiver) =
        Replica::start(&members, &config, engine, files, on_fatal, &logger).await?;
    if members.len() == 1 {
        replica.campaign();
    }
    let driver = Driver::new(Arc::clone(&members), replica, leadership, clock, logger.clone());
    let driver = Arc::new(driver);
    driver.follow_revocations()?;

    // Serve until the shutdown or a failure.
    let (health, health_service) = tonic_health::server::health_reporter();
    let service = Service::new(Arc::clone(&driver), logger.clone());
    let changes = Arc::clone(&service.member_changes);
    let guess = Arc::new(Guess::new(config.forwarded_hosts.clone(), Arc::clone(&members)));
    let routes = routes(service, health_service, receiver, &acceptor, doctor, Arc::clone(&guess));
    info!(logger, "scheduler listens"; "name" => &config.name, "members" => members.len(),
        "address" => %address);
    let serving = Box::pin(serve_on(port, routes, api, guess, &acceptor, &driver));
    let failed = async {
        match failed.await {
            Ok(reason) => reason,
            Err(_) => std::future::pending().await,
        }
    };
    let outcome = supervise(&driver, &changes, &health, serving, (shutdown, failed), &logger).await;
    let outcome = outcome.and(driver.record_required_version().await);

    // Stopping the replica blocks until its threads have ended.
    let stopping = Arc::clone(&driver);
    let _ = tokio::task::spawn_blocking(move || stopping.replica.stop()).await;
    outcome
}

/// Serves the routes until the driver has stopped, and the open calls have ended.
async fn serve_on(
    port: Port<Listener>,
    routes: Routes,
    api: Option<MountApi>,
    guess: Arc<Guess>,
    acceptor: &Acceptor,
    driver: &Arc<Driver>,
) -> Result<(), tonic::transport::Error> {
    let probed = Arc::clone(driver);
    let readiness: Readiness = Arc::new(move || Box::pin(ready(http::readiness(&probed))));
    let stopped = async {
        driver.stopped().await;
    };
    let listener = match port {
        Port::Own(listener) => listener,
        // The relay of a node is that of its store.
        Port::Shared(port) => {
            let mount = port.mount(NodeRole::Scheduler, routes.prepare(), readiness);
            stopped.await;
            mount.close().await;
            return Ok(());
        }
    };
    let members = Arc::clone(&driver.members);
    let schedulers = move || members.connectable_addresses();
    let watched = Arc::clone(driver);
    let stopping = move || -> BoxFuture<'static, ()> {
        let driver = Arc::clone(&watched);
        Box::pin(async move { drop(driver.stopped().await) })
    };
    let relay = Relay::new(routes, None, schedulers, stopping, &driver.replica.security, acceptor)
        .with_api(api)
        .with_gateways_for(move |uri, caller| guess.needs_relay_to_gateway(uri, caller));
    let service = Limit(Authorize(relay), &admission::CLUSTER_SCHEMA);
    let incoming = listener.start(readiness).map(std::io::Result::Ok).boxed();
    http_server(STREAMS_PER_CONNECTION_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .serve_with_incoming_shutdown(service, incoming, stopped)
        .await
}

/// All routes, behind the middleware that forwards requests to the leader.
fn routes(
    service: Service,
    health: HealthServer<impl Health>,
    receiver: Receiver,
    acceptor: &Arc<Acceptor>,
    doctor: Option<Doctor>,
    guess: Arc<Guess>,
) -> Routes {
    let forwarder = Arc::new(Forwarder::new(Arc::clone(&service.driver)));
    let grpc = admission::with_reflection(Routes::new(health))
        .add_service(receiver.into_service())
        .add_service(MembersServer::from_arc(Arc::clone(&service.member_changes)))
        .add_service(PdServer::new(service.clone()))
        .add_service(KvServer::new(service.clone()))
        .add_service(ClusterServer::new(service.clone()))
        .add_service(KeyspaceServer::new(service.clone()))
        .add_service(BootstrapServer::new(service.clone()))
        .add_service(NodesServer::new(service.clone()))
        .add_service(PlacementServer::new(service.clone()))
        .add_service(CertificatesServer::new(service.clone()))
        .add_service(UpgradeServer::new(service.clone()))
        .add_service(OperationsServer::new(service.clone()));
    // A request passes the layers from the last to the first.
    let router = http::routes(grpc.into_axum_router(), service, acceptor, doctor)
        .layer(from_fn_with_state(forwarder, forward::middleware))
        .layer(from_fn(caller_view::middleware))
        .layer(from_fn(access::middleware))
        .layer(from_fn_with_state(guess, forwarded_port::middleware))
        .layer(from_fn(used_address::middleware));
    Routes::from(router)
}

/// Runs the server, the leadership and its periodic tasks; ends them all when one ends.
async fn supervise(
    driver: &Arc<Driver>,
    changes: &MemberChanges,
    health: &HealthReporter,
    serving: impl Future<Output = Result<(), tonic::transport::Error>>,
    (shutdown, failed): (impl Future<Output = ()>, impl Future<Output = String>),
    logger: &Logger,
) -> Result<(), Error> {
    tokio::pin!(serving);
    // The first reason for stopping is reported; the end of the server may be only its consequence.
    let mut server_result = None;
    let mut error = None;
    let mut is_requested = false;
    tokio::select! {
        result = &mut serving => server_result = Some(result),
        () = transfer_on_shutdown(driver, shutdown) => {
            is_requested = !driver.is_stopped();
            driver.stop("the scheduler is shutting down");
        }
        reason = failed => driver.stop(&reason),
        followed = driver.track_role() => if let Err(why) = followed {
            driver.stop(&why.to_string());
            error = Some(why);
        },
        why = Box::pin(changes.run()) => {
            driver.stop(&why.to_string());
            error = Some(why);
        }
        () = tick(driver) => {}
        () = report_health(driver, health) => {}
    }

    driver.stop("the server ended");
    health.set_service_status("", tonic_health::ServingStatus::NotServing).await;
    health.set_not_serving::<PdServer<Service>>().await;
    let reason = driver.stopped().await;
    match is_requested {
        true => info!(logger, "scheduler stops"),
        false => warn!(logger, "scheduler stops by itself"; "reason" => &reason),
    }

    let server_result = match server_result {
        Some(result) => result,
        None => tokio::time::timeout(CLOSE_TIMEOUT, serving).await.unwrap_or_else(|_| {
            warn!(logger, "calls were cut off"; "after_ms" => CLOSE_TIMEOUT.as_millis() as u64);
            Ok(())
        }),
    };
    if let Some(error) = error {
        return Err(error);
    }
    server_result?;
    if is_requested { Ok(()) } else { Err(Error::Stopped(reason)) }
}

/// Waits for the shutdown signal and transfers the leadership.
async fn transfer_on_shutdown(driver: &Arc<Driver>, shutdown: impl Future<Output = ()>) {
    shutdown.await;
    if driver.members.len() > 1 {
        let driver = Arc::clone(driver);
        let _ = tokio::task::spawn_blocking(move || {
            driver.replica.transfer_leadership(TRANSFER_TIMEOUT)
        })
        .await;
    }
}

/// Runs the scheduler's periodic work while this member leads; ends when the driver has stopped.
async fn tick(driver: &Arc<Driver>) {
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        driver.note_own_group();
        match driver.tick().await {
            Ok(()) | Err(Refusal::NotLeader) => {}
            Err(refusal) => return driver.stop(&refusal.to_string()),
        }
    }
}

/// Keeps the gRPC health status up to date; ends when the driver has stopped.
async fn report_health(driver: &Arc<Driver>, health: &HealthReporter) {
    let mut role = driver.role();
    loop {
        let now = role.borrow_and_update().clone();
        let status = match now {
            Role::Serving(_) | Role::Follower(_) => tonic_health::ServingStatus::Serving,
            Role::Loading(_) | Role::NoLeader => tonic_health::ServingStatus::NotServing,
            Role::Stopped(_) => return,
        };
        for service in ["", <PdServer<Service> as tonic::server::NamedService>::NAME] {
            health.set_service_status(service, status).await;
        }
        if role.changed().await.is_err() {
            return;
        }
    }
}
