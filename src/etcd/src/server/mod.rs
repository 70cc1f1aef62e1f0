//! The server of a gateway: etcd's API in gRPC and `json`, its `pages` and `startup_probe`.
//!
//! Each of its `ports` has a `router`. `service` has what all calls share, `memory` the budget, and
//! `encoding` the frames of watches. The `heartbeat` registers the gateway, `members` changes the
//! roster, and `auth` checks passwords. Without a majority, a `snapshot` reads the node's own
//! `replicas`. The other modules translate the calls of one service for the core.
//! `credentials` decides whom the further ports serve.

mod auth;
mod call_metrics;
mod cluster;
mod config;
mod credentials;
mod elections;
mod encoding;
mod first_start;
mod heartbeat;
mod json;
mod kv;
mod lease;
mod link;
mod login_state;
mod maintenance;
mod members;
mod memory;
mod pages;
mod ports;
mod replicas;
mod router;
mod safe_point;
mod service;
mod snapshot;
mod startup_probe;
mod users;
mod watch;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::{MemoryLimits, Port};
use client::{Client, KeyRange, Settings};
use futures::future::{BoxFuture, LocalBoxFuture};
use proto::flotillapb::history_request::GatewayReport;
use security::{Principal, Security};
use slog::{Logger, info, warn};
use tokio::runtime::Runtime;
use tokio::sync::watch::Sender;
use tokio::task::JoinSet;

pub use self::config::{Config, REQUEST_BYTES_MAX};
use self::heartbeat::{Heartbeat, Registration};
use self::link::GrpcNetwork;
pub use self::login_state::LoginState;
use self::members::Members;
use self::memory::Budget;
use self::ports::Ports;
pub use self::replicas::{OpenReplicas, ScanReplicas, check_replicas};
use self::service::{PortKind, Service, Shared};
use crate::core::{Error, Gateway, Limits, keep_revisions, upkeep};

const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long the calls that are under way may take after a signal.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a gateway that ends tries to tell the scheduler.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// A gateway that is cut off from the stores tries only this long: the scheduler may be gone too.
const CUT_OFF_LEAVE_TIMEOUT: Duration = Duration::from_millis(300);
/// The shortest time between two reads of the log for the sake of watches.
const FOLLOW_PAUSE: Duration = Duration::from_millis(2);
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Serves until `shutdown` resolves. The boxes keep the server's code in this crate, because the
/// caller's crate has a lower optimization level.
pub fn serve(
    config: Config,
    port: Port,
    log: Logger,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), String>> {
    Box::pin(run(None, config, port, log, shutdown))
}

/// What a node gives to its gateway.
pub struct OfNode {
    /// The gateway answers only probes until this has succeeded.
    pub preparation: BoxFuture<'static, Result<(), String>>,
    pub replicas: OpenReplicas,
    /// The gateway says here whether it asks for passwords.
    pub login: Sender<Option<LoginState>>,
}

/// Like [`serve`], for the gateway of a node.
pub fn serve_in_node(
    node: OfNode,
    config: Config,
    port: Port,
    log: Logger,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), String>> {
    Box::pin(run(Some(node), config, port, log, shutdown))
}

/// Runs a gateway's runtime until `work` ends. On one thread, every request passes the loop of
/// [`Runtime::block_on`], so that is compiled here too and not in the caller's crate.
#[inline(never)]
pub fn block_on(runtime: &Runtime, work: LocalBoxFuture<'_, ()>) {
    runtime.block_on(work);
}

async fn run(
    node: Option<OfNode>,
    config: Config,
    port: Port,
    log: Logger,
    mut shutdown: BoxFuture<'static, ()>,
) -> Result<(), String> {
    let Budget { pool_bytes, backlog, limits } = Budget::divide(config.memory_budget_bytes);
    let limits = config.with_request_limits(limits);
    let memory = MemoryLimits::new(pool_bytes, config.message_bytes_max());
    let mut ports = Ports::open(port, &config, memory, &log)?;

    // Until the cluster is reached, the ports answer only probes and scrapes of a node's metrics.
    let as_client = security_as_client(&config, ports.main_kind);
    let own = own_report(&config, ports.address);
    let address = ports.address;
    let replicas = node.as_ref().map(|node| Arc::clone(&node.replicas));
    let login = node.as_ref().map(|node| node.login.clone());
    let opening = Box::pin(async {
        if let Some(node) = node {
            node.preparation.await?;
        }
        open(&config, &as_client, limits, address, &own, &log).await
    });
    let Opened { client, heartbeat, gateway, work } = tokio::select! {
        opened = opening => opened?,
        () = ports.answer_probes() => unreachable!("probes are answered for ever"),
        () = &mut shutdown => return Ok(()),
    };

    let is_node = ports.main_kind == PortKind::Node;
    let members = Members::new(&gateway, Arc::clone(&heartbeat.registration), &config, is_node);
    let has_replicas = ports.replica_readiness();
    let shared = Shared::new(gateway, client, members, has_replicas, &config, &log)?;
    let service =
        Service { shared: Arc::new(shared.with_replicas(replicas)), port: ports.main_kind };
    let mut tasks = start_tasks(&service, work).await;
    tasks.spawn(backlog.borrow_from(std::mem::take(&mut ports.loans), service.gateway.clone()));
    if let Some(login) = login.filter(|_| config.security.peer_secret().is_some()) {
        tasks.spawn(login_state::report(service.gateway.clone(), login));
    }

    info!(log, "gateway listens"; "address" => %ports.address, "prefix" => &config.prefix,
        "revision" => service.gateway.heads().0.revision);
    tokio::select! {
        ended = Box::pin(ports.serve(&service)) => ended?,
        () = stop_after(shutdown, &service) => {}
    }

    leave_cluster(&service, tasks, heartbeat).await;
    Ok(())
}

/// The credentials with which the gateway calls stores and schedulers.
fn security_as_client(config: &Config, main_port: PortKind) -> Security {
    if main_port == PortKind::Node {
        // A node has the certificate of a server, and its clients' calls hold its memory.
        config.security.on_behalf_of(Principal::OwnClient)
    } else {
        config.security.clone()
    }
}

/// Ends the background work of a gateway that no longer serves, and then its registration.
async fn leave_cluster(service: &Service, mut tasks: JoinSet<()>, heartbeat: Heartbeat) {
    tasks.shutdown().await;
    // An interrupted commit is completed, and leaves no lock.
    service.client.wait_for_background_tasks(CLOSE_TIMEOUT).await;
    let timeout = if service.gateway.is_cut_off() { CUT_OFF_LEAVE_TIMEOUT } else { LEAVE_TIMEOUT };
    heartbeat.leave(timeout).await;
}

/// Starts the background work, and enters the roster.
async fn start_tasks(service: &Service, work: BoxFuture<'static, ()>) -> JoinSet<()> {
    let Shared { gateway, client, config, log, .. } = &**service;
    let mut tasks = JoinSet::new();
    tasks.spawn(work);
    tasks.spawn(upkeep(gateway.clone(), Duration::from_millis(config.history_ms), log.clone()));
    if config.history_revisions > 0 {
        tasks.spawn(keep_revisions(gateway.clone(), config.history_revisions, log.clone()));
    }
    tasks.spawn(follow_for_watches(service.clone(), client.clone(), config.prefix.clone()));
    let entered = service.members.enter().await.inspect_err(|error| {
        warn!(log, "the gateway is a member only while it runs"; "reason" => %error);
    });
    // After a failure, `keep_current` tries again.
    let _ = service.members.govern_membership().await;
    let service = service.clone();
    tasks.spawn(async move {
        let members = &service.members;
        tokio::join!(members.keep_current(entered.is_ok()), members.restrict_peer_port());
    });
    tasks
}

/// Stops the service after a signal, and gives its calls some time to end.
async fn stop_after(shutdown: BoxFuture<'static, ()>, service: &Service) {
    shutdown.await;
    // If this fails, the other gateways take over when their links break.
    let _ =
        tokio::time::timeout(CLOSE_TIMEOUT, Box::pin(service.gateway.release_followers())).await;
    service.stop();
    tokio::time::sleep(CLOSE_TIMEOUT).await;
}

/// Why an attempt to open the gateway has failed.
enum OpenError {
    /// The cause may pass, so the attempt is repeated.
    Passing(String),
    Final(String),
}

impl<E: Into<Error>> From<E> for OpenError {
    fn from(error: E) -> OpenError {
        match error.into() {
            Error::Cluster(error) if error.is_retryable() => OpenError::Passing(error.to_string()),
            error => OpenError::Final(error.to_string()),
        }
    }
}

struct Opened {
    client: Client,
    heartbeat: Heartbeat,
    gateway: Gateway,
    work: BoxFuture<'static, ()>,
}

/// The report by which the scheduler knows this gateway.
fn own_report(config: &Config, at: SocketAddr) -> GatewayReport {
    let mut address = config.advertised(at);
    // An address that stands for all interfaces is not unique.
    if config.lacks_address(at) {
        address = format!("{address} ({:08x})", crate::cluster::random() >> 32);
    }
    GatewayReport { prefix: config.prefix.clone().into(), address, ..Default::default() }
}

/// Waits for the cluster. Fails if the gateway can never use it.
async fn open(
    config: &Config,
    as_client: &Security,
    limits: Limits,
    at: SocketAddr,
    own: &GatewayReport,
    log: &Logger,
) -> Result<Opened, String> {
    let mut last_reason = String::new();
    loop {
        let opened = async {
            let schedulers = &config.schedulers;
            let client = Client::connect_with(schedulers, Settings::default(), as_client).await?;
            if let Some(reason) = Box::pin(first_start::obstacle(&client, &config.prefix)).await? {
                return Err(OpenError::Final(reason));
            }
            let registration = Registration::new(&client, own.clone(), config);
            // The gateway registers first. A restore or import that begins later is then refused,
            // and the break of an earlier one is seen.
            let heartbeat = Heartbeat::start(registration, log).await?;
            match open_core(&client, &heartbeat.registration, config, limits, at).await {
                Ok((gateway, work)) => Ok(Opened { client, heartbeat, gateway, work }),
                Err(error) => {
                    heartbeat.leave(LEAVE_TIMEOUT).await;
                    Err(error)
                }
            }
        };
        match opened.await {
            Err(OpenError::Passing(reason)) => {
                if reason != last_reason {
                    warn!(log, "waiting for the cluster"; "reason" => &reason);
                    last_reason = reason;
                }
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
            Err(OpenError::Final(reason)) => return Err(reason),
            Ok(opened) => return Ok(opened),
        }
    }
}

/// Opens the core of a registered gateway.
async fn open_core(
    client: &Client,
    registration: &Registration,
    config: &Config,
    limits: Limits,
    at: SocketAddr,
) -> Result<(Gateway, BoxFuture<'static, ()>), OpenError> {
    let network = Arc::new(GrpcNetwork::new(config, at).await);
    let store = crate::cluster::store(client, &config.prefix, Arc::clone(&registration.breaks));
    let writer = crate::cluster::random();
    Ok(Gateway::open(store, Some(network), limits, writer).await?)
}

/// While watches are open and no writer pushes its records here, reads the log after each write.
async fn follow_for_watches(service: Service, client: Client, prefix: String) {
    let mut signal = client.write_signal(KeyRange::prefix(format!("{prefix}l/")));
    let mut streams = service.watch_streams.subscribe();
    while streams.wait_for(|count| *count > 0).await.is_ok() {
        if service.gateway.is_following() {
            tokio::time::sleep(LINK_CHECK_INTERVAL).await;
            continue;
        }
        signal.next(FOLLOW_PAUSE).await;
        // The regular reads of the log report a failure, and make up for it.
        let _ = service.gateway.sync().await;
    }
}
