//! The ports of a gateway.
//!
//! Its *main* port is its own or that of its node, and has the cluster's settings for TLS. Further
//! ports serve only etcd's clients, or only metrics and probes, with settings of their own.

use std::future::ready;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use admission::{
    Acceptor, Authorize, Limit, Listener, MemoryLimits, NodeRole, OpenPort, Port, Readiness,
    Reservation, Schema, SharedPort, Wildcard, http_server, listen, until_first_success,
};
use futures::future::{BoxFuture, join_all, pending, try_join_all};
use futures::{FutureExt, StreamExt};
use security::{Security, host_port};
use slog::{Logger, info};
use tonic::service::Routes;

use super::config::{Config, is_https};
use super::link::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use super::pages::{self, MetricsSource, Probes};
use super::router::Router;
use super::service::{PortKind, Service};
use super::startup_probe::StartupProbe;
use crate::api;

/// etcd has no such limit, and Kubernetes opens a stream for each watch that bypasses its cache.
const STREAMS_PER_CONNECTION_MAX: u32 = 8192;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::decode(api::DESCRIPTORS));

type Serving = BoxFuture<'static, Result<(), tonic::transport::Error>>;

enum Stage {
    /// Its connections wait until the gateway has started.
    Waiting(Port<Listener>),
    /// A node's port for metrics serves at once, because the kubelet probes it.
    Serving(Serving),
}

struct ServedPort {
    stage: Stage,
    router: Router,
    kind: PortKind,
    metrics: MetricsSource,
}

pub(super) struct Ports {
    /// The address of the main port.
    pub(super) address: SocketAddr,
    pub(super) main_kind: PortKind,
    all: Vec<ServedPort>,
    /// The main port, if it is that of a node.
    node: Option<SharedPort>,
    startup: Arc<StartupProbe>,
    /// The acceptor of the main port, whose metrics `doctor` reads.
    main_acceptor: Arc<Acceptor>,
    /// An empty loan from each pool that the gateway's budget pays for. The pool of a node's port
    /// belongs to its store.
    pub(super) loans: Vec<Reservation>,
}

impl Ports {
    pub(super) fn open(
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
        let node = match &port {
            Port::Shared(node) => Some(node.clone()),
            Port::Own(_) => None,
        };
        let startup = config.startup_probe.clone();
        let loans = Vec::from_iter(node.is_none().then(|| acceptor.loan()));
        let metrics = MetricsSource::Gateway(Arc::clone(&acceptor));
        let all = vec![ServedPort::waiting(port, kind, config, metrics)];
        let mut ports =
            Ports { address, main_kind: kind, all, node, startup, main_acceptor: acceptor, loans };
        ports.open_further(config, &Security::default(), memory, log)?;
        if for_clients.is_enabled() {
            ports.open_further(config, &for_clients, memory, log)?;
        }
        Ok(ports)
    }

    /// Opens the ports that have TLS, or those that have none. They share their limits.
    fn open_further(
        &mut self,
        config: &Config,
        security: &Security,
        memory: MemoryLimits,
        log: &Logger,
    ) -> Result<(), String> {
        let for_clients = config.listen_client_urls.iter().map(|url| (url, PortKind::Clients));
        let for_metrics = config.listen_metrics_urls.iter().map(|url| (url, PortKind::Metrics));
        let urls = for_clients.chain(for_metrics);
        let has_etcd_flags = config.initial_cluster.is_some();
        let wildcard = if has_etcd_flags { Wildcard::DualStack } else { Wildcard::Literal };
        let mut listeners = Vec::new();
        let mut most_exposed = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        for (url, kind) in urls.filter(|(url, _)| is_https(url) == security.is_enabled()) {
            let failed = |error| format!("cannot listen on {url}: {error}");
            let (listener, address) = listen(&host_port(url), wildcard).map_err(failed)?;
            info!(log, "a further port is open"; "address" => %address, "for" => ?kind);
            let is_open = config.serves_everybody && !security.has_authorities();
            if is_open && kind == PortKind::Clients && !address.ip().is_loopback() {
                most_exposed = address;
                self.main_acceptor.has_open_client_port.store(true, Ordering::Relaxed);
            }
            listeners.push((listener, kind));
        }
        if listeners.is_empty() {
            return Ok(());
        }
        let acceptor = Acceptor::start(most_exposed, security, memory, log);
        self.loans.push(acceptor.loan());
        let metrics = match &self.node {
            Some(node) => MetricsSource::Node(node.clone()),
            None => MetricsSource::Gateway(Arc::clone(&acceptor)),
        };
        for (listener, kind) in listeners {
            let listener = Arc::clone(&acceptor).listen(listener);
            self.all.push(match self.node.clone().filter(|_| kind == PortKind::Metrics) {
                Some(node) => {
                    let pages = pages::while_starting(node, self.startup.clone());
                    let router = Router::new(kind.audience(config), Routes::from(pages));
                    let stage = Stage::Serving(serve_own(listener, router.clone()));
                    ServedPort { stage, router, kind, metrics: metrics.clone() }
                }
                None => ServedPort::waiting(Port::Own(listener), kind, config, metrics.clone()),
            });
        }
        Ok(())
    }

    /// Answers probes while the gateway starts. Never ends.
    pub(super) async fn answer_probes(&mut self) {
        join_all(self.all.iter_mut().map(ServedPort::answer_probes)).await;
    }

    /// Once a node has had its copies and its vote, only the gateway matters to etcd's probes.
    pub(super) fn replica_readiness(&self) -> Readiness {
        let Some(node) = self.node.clone() else {
            return Arc::new(|| Box::pin(ready(Ok(()))));
        };
        until_first_success(move || {
            let node = node.clone();
            async move { node.check_replicas().await }
        })
    }

    /// Serves until the service has stopped, and the open calls have ended.
    pub(super) async fn serve(self, service: &Service) -> Result<(), String> {
        let startup = self.startup;
        let serving = self.all.into_iter().map(|port| {
            let probes = Probes { service: service.on(port.kind), startup: startup.clone() };
            port.serve(probes).boxed()
        });
        try_join_all(serving).await.map(drop).map_err(|error| error.to_string())
    }
}

impl ServedPort {
    fn waiting(
        port: Port<Listener>,
        kind: PortKind,
        config: &Config,
        metrics: MetricsSource,
    ) -> ServedPort {
        let router = Router::new(kind.audience(config), Routes::default());
        ServedPort { stage: Stage::Waiting(port), router, kind, metrics }
    }

    /// The further ports of a node also show its metrics, because its other roles run already.
    async fn answer_probes(&mut self) {
        match (&mut self.stage, &self.metrics) {
            (Stage::Serving(serving), _) => {
                // The gateway reports a failure of the port when it has started.
                let ended = serving.as_mut().await;
                *serving = Box::pin(ready(ended));
            }
            (Stage::Waiting(Port::Own(listener)), MetricsSource::Node(node)) => loop {
                let scrape = listener.next_scrape().await;
                if self.router.audience().refuse_scrape(&scrape.request()).is_none() {
                    tokio::spawn(pages::answer_while_starting(scrape, node.clone()));
                }
            },
            (Stage::Waiting(port), _) => port.while_starting(pending()).await,
        }
    }

    async fn serve(self, probes: Probes) -> Result<(), tonic::transport::Error> {
        let ServedPort { stage, router, metrics, .. } = self;
        router.start(metrics, probes);
        match stage {
            Stage::Serving(serving) => serving.await,
            Stage::Waiting(Port::Own(listener)) => serve_own(listener, router).await,
            Stage::Waiting(Port::Shared(port)) => {
                let mount = port.mount(NodeRole::Gateway, router.clone(), router.readiness());
                router.stopped().await;
                mount.close().await;
                Ok(())
            }
        }
    }
}

fn serve_own(listener: Listener, router: Router) -> Serving {
    Box::pin(async move {
        let limited = Limit(Authorize(router.clone()), &SCHEMA);
        let incoming = listener.start(router.readiness()).map(std::io::Result::Ok).boxed();
        http_server(STREAMS_PER_CONNECTION_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .serve_with_incoming_shutdown(limited, incoming, router.stopped())
            .await
    })
}
