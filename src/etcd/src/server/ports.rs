//! The ports of a gateway.
//!
//! Its *main* port is its own or that of its node, and has the cluster's settings for TLS. Further
//! ports serve only etcd's clients, or only metrics and probes, with settings of their own.

use std::future::ready;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use admission::{
    Acceptor, Authorize, Deadline, Limit, Listener, MemoryLimits, NodeRole, OpenPort, Port,
    Readiness, Schema, http_server, until_first_success,
};
use futures::future::{join_all, pending, try_join_all};
use futures::{FutureExt, StreamExt};
use security::{Security, host_port};
use slog::{Logger, info};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tower::ServiceExt;

use super::config::{Config, is_https};
use super::link::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use super::pages::{self, MetricsSource, Probes};
use super::router::Router;
use super::service::{PortKind, Service};
use super::startup_probe::StartupProbe;
use crate::api;

/// etcd has no such limit, and Kubernetes opens a stream for each watch that bypasses its cache.
const STREAMS_PER_CONNECTION_MAX: u32 = 8192;
/// A client that is paused for less than this keeps its watches.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(600);

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::decode(api::DESCRIPTORS));

struct ServedPort {
    port: Port<Listener>,
    kind: PortKind,
    metrics: MetricsSource,
}

pub(super) struct Ports {
    /// The address of the main port.
    pub(super) address: SocketAddr,
    pub(super) main_kind: PortKind,
    all: Vec<ServedPort>,
    opened: Instant,
}

impl Ports {
    pub(super) async fn open(
        main: Port,
        config: &Config,
        memory: MemoryLimits,
        log: &Logger,
    ) -> Result<Ports, String> {
        let for_clients = config.client_security().map_err(|error| error.to_string())?;
        let (kind, security) = match main {
            Port::Shared(_) => (PortKind::Node, &config.security),
            Port::Own(_) if config.has_only_client_port() => (PortKind::Clients, &for_clients),
            Port::Own(_) => (PortKind::Gateway, &config.security),
        };
        let opened = main.open(security, memory, log);
        let OpenPort { address, acceptor, port } = opened.map_err(|error| error.to_string())?;
        let main = ServedPort { port, kind, metrics: MetricsSource::Gateway(acceptor) };
        let mut ports = Ports { address, main_kind: kind, all: vec![main], opened: Instant::now() };
        ports.open_further(config, &Security::default(), memory, log).await?;
        if for_clients.is_enabled() {
            ports.open_further(config, &for_clients, memory, log).await?;
        }
        Ok(ports)
    }

    /// Opens the ports that have TLS, or those that have none. They share their limits.
    async fn open_further(
        &mut self,
        config: &Config,
        security: &Security,
        memory: MemoryLimits,
        log: &Logger,
    ) -> Result<(), String> {
        let for_clients = config.listen_client_urls.iter().map(|url| (url, PortKind::Clients));
        let for_metrics = config.listen_metrics_urls.iter().map(|url| (url, PortKind::Metrics));
        let urls = for_clients.chain(for_metrics);
        let mut listeners = Vec::new();
        let mut most_exposed = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        for (url, kind) in urls.filter(|(url, _)| is_https(url) == security.is_enabled()) {
            let failed = |error| format!("cannot listen on {url}: {error}");
            let listener = TcpListener::bind(host_port(url)).await.map_err(failed)?;
            let address = listener.local_addr().map_err(failed)?;
            info!(log, "a further port is open"; "address" => %address, "for" => ?kind);
            if kind == PortKind::Clients && !address.ip().is_loopback() {
                most_exposed = address;
            }
            listeners.push((listener, kind));
        }
        if listeners.is_empty() {
            return Ok(());
        }
        let acceptor = Acceptor::start(most_exposed, security, memory, log);
        let metrics = match &self.all[0].port {
            Port::Shared(node) => MetricsSource::Node(node.clone()),
            Port::Own(_) => MetricsSource::Gateway(Arc::clone(&acceptor)),
        };
        for (listener, kind) in listeners {
            let port = Port::Own(Arc::clone(&acceptor).listen(listener));
            self.all.push(ServedPort { port, kind, metrics: metrics.clone() });
        }
        Ok(())
    }

    /// Answers probes while the gateway starts. Never ends.
    pub(super) async fn answer_probes(&mut self) {
        join_all(self.all.iter_mut().map(ServedPort::answer_probes)).await;
    }

    /// Once a node has had its copies and its vote, only the gateway matters to etcd's probes.
    pub(super) fn replica_readiness(&self) -> Readiness {
        let Port::Shared(node) = &self.all[0].port else {
            return Arc::new(|| Box::pin(ready(Ok(()))));
        };
        let node = node.clone();
        until_first_success(move || {
            let node = node.clone();
            async move { node.check_replicas().await }
        })
    }

    /// Serves until the service has stopped, and the open calls have ended.
    pub(super) async fn serve(self, service: &Service) -> Result<(), String> {
        let startup = Arc::new(StartupProbe::new(self.opened));
        let serving = self.all.into_iter().map(|port| {
            let probes = Probes { service: service.on(port.kind), startup: startup.clone() };
            port.serve(probes).boxed()
        });
        try_join_all(serving).await.map(drop).map_err(|error| error.to_string())
    }
}

impl ServedPort {
    /// The further ports of a node also show its metrics, because its other roles run already.
    async fn answer_probes(&mut self) {
        match (&mut self.port, &self.metrics) {
            (Port::Own(listener), MetricsSource::Node(node)) => loop {
                let scrape = listener.next_scrape().await;
                tokio::spawn(pages::answer_while_starting(scrape, node.clone()));
            },
            (port, _) => port.while_starting(pending()).await,
        }
    }

    async fn serve(self, probes: Probes) -> Result<(), tonic::transport::Error> {
        let service = probes.service.clone();
        let router = Router::new(service.clone(), self.metrics, &probes);
        let readiness: Readiness = Arc::new(move || {
            let probes = probes.clone();
            Box::pin(async move { probes.readiness().await })
        });
        let listener = match self.port {
            Port::Own(listener) => listener,
            Port::Shared(port) => {
                let mount = port.mount(NodeRole::Gateway, router, readiness);
                service.stopped().await;
                mount.close().await;
                return Ok(());
            }
        };
        let limited = Limit(Authorize(router.map_request(Deadline::note)), &SCHEMA);
        let incoming = listener.start(readiness).map(std::io::Result::Ok).boxed();
        http_server(STREAMS_PER_CONNECTION_MAX)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .serve_with_incoming_shutdown(limited, incoming, service.stopped())
            .await
    }
}
