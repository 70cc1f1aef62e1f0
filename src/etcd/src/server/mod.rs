//! The server of a gateway: etcd's gRPC services and its pages, on one port.
//!
//! `service` has what all calls share, `memory` the budget, and `encoding` the frames of watches.
//! The other modules translate calls for the core.

mod config;
mod elections;
mod encoding;
mod kv;
mod lease;
mod link;
mod memory;
mod pages;
mod safe_point;
mod service;
mod status;
mod watch;

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::{
    Acceptor, Authorize, Deadline, Limit, Listener, MemoryLimits, NodeRole, OpenPort, Port,
    Readiness, Schema, http_server,
};
use client::{Client, Settings, WatchRange};
use futures::StreamExt;
use futures::future::{BoxFuture, join};
use proto::flotillapb::history_request::GatewayReport;
use security::{Principal, Security};
use slog::{Logger, info, warn};
use tokio::task::JoinSet;
use tonic::service::Routes;
use tower::ServiceExt;

pub use self::config::Config;
use self::link::GrpcNetwork;
use self::memory::Budget;
use self::service::{Service, Shared};
use crate::api::cluster_server::ClusterServer;
use crate::api::election::election_server::ElectionServer;
use crate::api::kv_server::KvServer;
use crate::api::lease_server::LeaseServer;
use crate::api::link::writer_server::WriterServer;
use crate::api::lock::lock_server::LockServer;
use crate::api::maintenance_server::MaintenanceServer;
use crate::api::watch_server::WatchServer;
use crate::core::{Error, Gateway, Limits, upkeep};
use crate::registration::Registration;
use crate::{api, cluster};

/// etcd has no such limit, and Kubernetes opens a stream for each watch that bypasses its cache.
const STREAMS_PER_CONNECTION_MAX: u32 = 8192;
/// A client that is paused for less than this keeps its watches.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(600);
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// It is above the limit of a write, so that an oversized one gets etcd's error.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long the calls that are under way may take after a signal.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a gateway that ends tries to tell the scheduler.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest time between two reads of the log for the sake of watches.
const FOLLOW_PAUSE: Duration = Duration::from_millis(2);
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Serves until `shutdown` resolves. The boxes keep the server's code in this crate, because that
/// of the caller is optimized less.
pub fn serve(
    config: Config,
    port: Port,
    log: Logger,
    mut shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), String>> {
    Box::pin(async move {
        let Budget { pool_bytes, limits } = Budget::divide(config.memory_budget_bytes);
        let memory = MemoryLimits::new(pool_bytes, MESSAGE_BYTES_MAX);
        let opened = port.open(&config.security, memory, &log);
        let OpenPort { address, acceptor, mut port } = opened.map_err(|error| error.to_string())?;
        let as_client = match port {
            Port::Own(_) => config.security.clone(),
            // A node has the certificate of a server, and its clients' calls hold its memory.
            Port::Shared(_) => config.security.on_behalf_of(Principal::OwnClient),
        };
        let own = own_report(&config, address);
        let opening = Box::pin(open(&config, &as_client, limits, address, &own, &log));
        let Opened { client, registration, gateway, work } = tokio::select! {
            opened = port.while_starting(opening) => opened?,
            () = &mut shutdown => return Ok(()),
        };
        let shared = Shared::new(gateway.clone(), client.clone(), &config, &own.address);
        let service = Service(Arc::new(shared));
        let mut tasks = JoinSet::new();
        tasks.spawn(work);
        tasks.spawn(upkeep(gateway, Duration::from_millis(config.history_ms), log.clone()));
        tasks.spawn(follow_for_watches(service.clone(), client.clone(), config.prefix.clone()));
        info!(log, "gateway listens"; "address" => %address, "prefix" => &config.prefix,
            "revision" => service.gateway.heads().0.revision);
        let serving = serve_on(port, &service, acceptor);
        let stopping = async {
            tokio::select! {
                () = shutdown => {}
                () = Box::pin(service.membership.announce(&log)) => {}
            }
            let leaving = join(service.gateway.release_followers(), service.membership.leave());
            // If this fails, the other gateways drop this one when it has been silent.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, Box::pin(leaving)).await;
            service.stop();
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            ended = Box::pin(serving) => ended.map_err(|error| error.to_string())?,
            () = stopping => {}
        }
        tasks.shutdown().await;
        // An interrupted commit is completed, and leaves no lock.
        client.wait_for_background_tasks(CLOSE_TIMEOUT).await;
        registration.leave(LEAVE_TIMEOUT).await;
        Ok(())
    })
}

/// Serves until the service has stopped, and the open calls have ended.
async fn serve_on(
    port: Port<Listener>,
    service: &Service,
    acceptor: Arc<Acceptor>,
) -> Result<(), tonic::transport::Error> {
    let routes = routes(service, acceptor);
    let probed = service.clone();
    let readiness: Readiness = Arc::new(move || Box::pin(ready(probed.readiness())));
    let listener = match port {
        Port::Own(listener) => listener,
        Port::Shared(port) => {
            let mount = port.mount(NodeRole::Gateway, routes, readiness);
            service.stopped().await;
            mount.close().await;
            return Ok(());
        }
    };
    let schema = Box::leak(Box::new(Schema::decode(api::DESCRIPTORS)));
    let limited = Limit(Authorize(routes.map_request(Deadline::note)), schema);
    let incoming = listener.start(readiness).map(std::io::Result::Ok).boxed();
    http_server(STREAMS_PER_CONNECTION_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .serve_with_incoming_shutdown(limited, incoming, service.stopped())
        .await
}

struct Opened {
    client: Client,
    registration: Registration,
    gateway: Gateway,
    work: BoxFuture<'static, ()>,
}

/// The report by which the scheduler knows this gateway.
fn own_report(config: &Config, at: SocketAddr) -> GatewayReport {
    let mut address = config.advertised(at);
    // An address that stands for all interfaces is not unique.
    if config.lacks_address(at) {
        address = format!("{address} ({:08x})", cluster::random() >> 32);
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
            let Config { schedulers, prefix, .. } = config;
            let client = Client::connect_with(schedulers, Settings::default(), as_client).await?;
            // A command that begins later is refused, and the break of an earlier one is seen.
            let registration = Registration::start(&client, own.clone(), log).await?;
            let network = Arc::new(GrpcNetwork::new(config, at).await);
            match cluster::open(&client, Some(network), prefix, limits).await {
                Ok((gateway, work)) => Ok(Opened { client, registration, gateway, work }),
                Err(error) => {
                    registration.leave(LEAVE_TIMEOUT).await;
                    Err(error)
                }
            }
        };
        match opened.await {
            Err(Error::Cluster(error)) if error.is_retryable() => {
                if std::mem::replace(&mut last_reason, error.to_string()) != last_reason {
                    warn!(log, "waiting for the cluster"; "reason" => &last_reason);
                }
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
            opened => return opened.map_err(|error| error.to_string()),
        }
    }
}

/// While somebody watches, reads the log as soon as a gateway has written it that pushes nothing.
async fn follow_for_watches(service: Service, client: Client, prefix: String) {
    let mut signal = client.write_signal(WatchRange::prefix(format!("{prefix}l/")));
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

fn routes(service: &Service, acceptor: Arc<Acceptor>) -> Routes {
    let grpc = Routes::new(tonic_health::server::health_reporter().1)
        .add_service(WriterServer::new(service.clone()))
        .add_service(KvServer::new(service.clone()))
        .add_service(WatchServer::new(service.clone()))
        .add_service(LeaseServer::new(service.clone()))
        .add_service(LockServer::new(service.clone()))
        .add_service(ElectionServer::new(service.clone()))
        .add_service(ClusterServer::new(service.clone()))
        .add_service(MaintenanceServer::new(service.clone()));
    Routes::from(pages::add(grpc.into_axum_router(), service, acceptor)).prepare()
}
