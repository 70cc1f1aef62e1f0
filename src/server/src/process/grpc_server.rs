//! The network server: gRPC and a few HTTP/1.1 routes on one port.
//!
//! Each network thread runs a single-threaded runtime: for this load that does 1.5 to 2 times the
//! work of one runtime with two threads, because the locks and wake-ups of a connection stay on one
//! core. The first thread accepts all connections and assigns them to the threads in turn.
//!
//! Raft links, in both directions, share a thread with the store loop alone, so that no request of
//! a client delays heartbeats.
//!
//! # Limits
//! [`admission`] limits connections by the open files of the process, and the calls of each caller.
//! Excess streams of a connection wait. Calls have no timeout of their own: streams are long-lived,
//! and unary calls carry the client's deadline.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::{Acceptor, Authorize, Connection, Limit, Listener, Readiness, http_server};
use admission::{CLUSTER_SCHEMA, MemoryLimits, Schema};
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};

use super::RunError;
use crate::config::Config;
use crate::kv::Shutdown;
use crate::limits::REQUEST_BYTES_MAX;

/// Interval of the pings that detect dead clients.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time to answer a ping, which on a slow link may wait behind megabytes of responses.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Flow control window of one stream: room for several full batches.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Time in which a store that stops still serves its open calls, and so tells their clients the new
/// leaders.
pub(super) const GRACE_PERIOD: Duration = Duration::from_millis(300);
/// The longest wait after that until clients have the last answers of their streams.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(3);

/// A thread that runs a single-threaded runtime until it is dropped.
struct NetworkThread {
    runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

impl NetworkThread {
    fn start(name: String) -> io::Result<NetworkThread> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().thread_name("blocking").build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        Ok(NetworkThread { runtime: handle, stop, thread })
    }
}

pub(crate) struct NetworkListener {
    pub(super) listener: Listener,
    address: SocketAddr,
    pub(super) acceptor: Arc<Acceptor>,
    links: NetworkThread,
    pub(super) schema: &'static Schema,
    /// Without pings, only TCP keepalive finds clients that have gone.
    pub(super) client_keepalive_interval: Option<Duration>,
    pub(super) shutdown: Shutdown,
}

/// The running server threads.
pub(crate) struct NetworkServer {
    stop: watch::Sender<bool>,
    shutdown: Shutdown,
    servers: Vec<tokio::task::JoinHandle<()>>,
    threads: Vec<NetworkThread>,
    pub(super) runtimes: Runtimes,
}

/// The runtimes of a server's threads.
#[derive(Clone)]
pub(super) struct Runtimes {
    pub(super) clients: Vec<Handle>,
    pub(super) links: Handle,
}

impl NetworkListener {
    pub(crate) fn bind(config: &Config, log: &slog::Logger) -> Result<NetworkListener, RunError> {
        let bind = || {
            let (listener, address) = admission::listen(&config.addr, config.wildcard)?;
            let memory = MemoryLimits::new(config.memory().calls, REQUEST_BYTES_MAX);
            let acceptor = Acceptor::start(address, &config.security, memory, log);
            let listener = acceptor.clone().listen(listener);
            let links = NetworkThread::start("store".to_owned())?;
            let shutdown = Shutdown::default();
            Ok(NetworkListener {
                listener,
                address,
                acceptor,
                links,
                schema: &CLUSTER_SCHEMA,
                client_keepalive_interval: Some(KEEPALIVE_INTERVAL),
                shutdown,
            })
        };
        bind().map_err(|error| RunError::Listen { addr: config.addr.clone(), error })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The runtime of the Raft links.
    pub(super) fn link_runtime(&self) -> Handle {
        self.links.runtime.clone()
    }

    /// Serves `routes` on the current runtime and on `network_threads - 1` further threads.
    pub(crate) fn serve<S>(
        self,
        routes: S,
        readiness: Readiness,
        config: &Config,
        log: &slog::Logger,
    ) -> io::Result<NetworkServer>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send,
    {
        let streams_max = config.streams_per_connection_max;
        let (stop, stopped) = watch::channel(false);
        let server =
            HttpServer { routes, schema: self.schema, streams_max, stopped, log: log.clone() };
        let client_keepalive = self.client_keepalive_interval;
        let mut threads = Vec::new();
        for number in 1..config.network_thread_count() {
            threads.push(NetworkThread::start(format!("network-{number}"))?);
        }

        let (to_links, link_server) = server.spawn_on(&self.links, Some(KEEPALIVE_INTERVAL));
        let mut servers = vec![link_server];
        let mut to_others = Vec::new();
        for thread in &threads {
            let (to_thread, client_server) = server.spawn_on(thread, client_keepalive);
            to_others.push(to_thread);
            servers.push(client_server);
        }

        let mut assigner = ConnectionAssigner { to_links, to_others, next_thread: 0 };
        let assign = move |connection| std::future::ready(assigner.assign(connection));
        let own_connections = self.listener.start(readiness).filter_map(assign).map(Ok);
        servers.push(tokio::spawn(server.run(own_connections.boxed(), client_keepalive)));

        let others = threads.iter().map(|thread| thread.runtime.clone());
        let clients = others.chain([Handle::current()]).collect();
        let runtimes = Runtimes { clients, links: self.links.runtime.clone() };
        threads.push(self.links);
        let shutdown = self.shutdown;
        Ok(NetworkServer { stop, shutdown, servers, threads, runtimes })
    }
}

/// Distributes the accepted connections among the threads.
struct ConnectionAssigner {
    to_links: mpsc::UnboundedSender<Connection>,
    to_others: Vec<mpsc::UnboundedSender<Connection>>,
    /// The thread for the next client. The accepting thread follows those in `to_others`.
    next_thread: usize,
}

impl ConnectionAssigner {
    /// Sends a connection to its thread, or returns it if the accepting thread is to serve it.
    fn assign(&mut self, connection: Connection) -> Option<Connection> {
        let to_thread = if connection.is_link() {
            &self.to_links
        } else if let Some(to_other) = self.to_others.get(self.next_thread) {
            self.next_thread += 1;
            to_other
        } else {
            self.next_thread = 0;
            return Some(connection);
        };
        // Fails only while the server stops.
        let _ = to_thread.send(connection);
        None
    }
}

impl NetworkServer {
    /// Closes the port, and gives open calls a short grace period. Then it ends the streams of
    /// requests in order ([`Shutdown`]), and aborts all other calls. Raft links work until then,
    /// because the last answers may depend on them.
    pub(crate) async fn stop(self) {
        let NetworkServer { stop, shutdown, servers, threads, .. } = self;
        // Fails only if all servers have ended.
        let _ = stop.send(true);
        futures::future::join_all(servers).await;
        close_streams(&shutdown).await;
        let joined = tokio::task::spawn_blocking(move || {
            for NetworkThread { stop, thread, .. } in threads {
                drop(stop);
                // A panic of the thread was logged when it happened.
                let _ = thread.join();
            }
        });
        let _ = joined.await;
    }
}

pub(super) async fn close_streams(shutdown: &Shutdown) {
    // After a timeout, the outcome of the remaining requests is unknown to their clients.
    let _ = tokio::time::timeout(LAST_ANSWERS_TIMEOUT, shutdown.close_streams()).await;
}

/// What each network thread needs to serve connections.
#[derive(Clone)]
struct HttpServer<S> {
    routes: S,
    schema: &'static Schema,
    streams_max: u32,
    stopped: watch::Receiver<bool>,
    log: slog::Logger,
}

impl<S> HttpServer<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    /// Starts a copy of this server on `thread`. Returns the queue of its connections and its task.
    fn spawn_on(
        &self,
        thread: &NetworkThread,
        keepalive_interval: Option<Duration>,
    ) -> (mpsc::UnboundedSender<Connection>, tokio::task::JoinHandle<()>) {
        // The limit of connections bounds this queue.
        let (sender, receiver) = mpsc::unbounded_channel();
        let connections =
            UnboundedReceiverStream::new(receiver).map(Connection::move_to_current_runtime);
        let task = thread.runtime.spawn(self.clone().run(connections.boxed(), keepalive_interval));
        (sender, task)
    }

    async fn run(
        self,
        connections: BoxStream<'static, io::Result<Connection>>,
        keepalive_interval: Option<Duration>,
    ) {
        let HttpServer { routes, schema, streams_max, stopped, log } = self;
        let until_stopped = |mut stopped: watch::Receiver<bool>| async move {
            let _ = stopped.wait_for(|stop| *stop).await;
        };
        let serving = http_server(streams_max)
            .http2_keepalive_interval(keepalive_interval)
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .serve_with_incoming_shutdown(
                Limit(Authorize(routes), schema),
                connections,
                until_stopped(stopped.clone()),
            );
        // Streams live as long as their clients, so a graceful shutdown would never end.
        let grace_period_over = async {
            until_stopped(stopped).await;
            tokio::time::sleep(GRACE_PERIOD).await;
        };
        tokio::select! {
            ended = serving => if let Err(error) = ended {
                slog::error!(log, "the network server has failed"; "reason" => %error);
            },
            () = grace_period_over => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use admission::LINK_WINDOW_BYTES;
    use proto::flotillapb::StoreStatusRequest;
    use proto::flotillapb::diagnostics_client::DiagnosticsClient;
    use tonic::Status;
    use tonic::transport::Endpoint;

    use super::*;

    fn always_ready() -> Readiness {
        Arc::new(|| Box::pin(async { Ok(()) }))
    }

    #[tokio::test]
    async fn connections_are_spread_evenly_over_the_threads() {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let addr = "127.0.0.1:0".to_owned();
        let config = Config { addr, network_threads: 3, ..Config::default() };
        let listener = NetworkListener::bind(&config, &log).unwrap();
        let address = format!("http://{}", listener.address());
        let answer = async || {
            let thread = format!("{:?}", std::thread::current().id());
            Status::aborted(thread).into_http::<axum::body::Body>()
        };
        let routes = tonic::service::Routes::from(axum::Router::new().fallback(answer));
        let server = listener.serve(routes, always_ready(), &config, &log).unwrap();
        let mut served = std::collections::BTreeMap::new();
        for _ in 0..12 {
            let mut client = DiagnosticsClient::connect(address.clone()).await.unwrap();
            let status = client.store_status(StoreStatusRequest {}).await.unwrap_err();
            *served.entry(status.message().to_owned()).or_insert(0) += 1;
        }
        assert_eq!(Vec::from_iter(served.into_values()), [4, 4, 4]);
        server.stop().await;
    }

    /// The test blocks the thread for clients, as a read from a cold disk does.
    #[tokio::test]
    async fn links_are_served_while_the_thread_for_clients_is_blocked() {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let config = Config { addr: "127.0.0.1:0".to_owned(), ..Config::default() };
        let listener = NetworkListener::bind(&config, &log).unwrap();
        let address = listener.address();
        let runtime = listener.link_runtime();
        let answer = async || Status::aborted("answered").into_http::<axum::body::Body>();
        let routes = tonic::service::Routes::from(axum::Router::new().fallback(answer));
        let server = listener.serve(routes, always_ready(), &config, &log).unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.initial_stream_window_size(LINK_WINDOW_BYTES);
        let link = runtime.spawn(DiagnosticsClient::connect(endpoint)).await.unwrap();
        let mut link = link.unwrap();
        let first = link.store_status(StoreStatusRequest {}).await;
        assert_eq!(first.unwrap_err().message(), "answered");

        let (sender, answered) = std::sync::mpsc::channel();
        runtime
            .spawn(async move { sender.send(link.store_status(StoreStatusRequest {}).await).ok() });
        let answer = answered.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(answer.unwrap_err().message(), "answered");
        server.stop().await;
    }
}
