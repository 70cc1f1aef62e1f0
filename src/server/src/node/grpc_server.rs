//! The network server: gRPC and a few HTTP/1.1 routes on one port.
//!
//! Each network thread runs a single-threaded runtime: for this load that does 1.5 to 2 times the
//! work of one runtime with two threads, because the locks and wake-ups of a connection stay on one
//! core. All threads share the listening socket.
//!
//! # Limits
//! Connections are limited by the open files of the process ([`transport::incoming`]). Streams per
//! connection, headers and messages are limited: excess streams wait, oversized messages are
//! rejected. There is no load shedding, because TiKV's client for Rust takes `server_is_busy` as
//! final. Calls have no timeout of their own: streams are long-lived, and unary calls carry the
//! client's deadline.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::watch;
use tonic::service::Routes;
use transport::incoming::OpenConnections;
use transport::open_files::OpenFiles;

/// Interval of the pings that detect dead clients.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time to answer a ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Flow control window of one stream: room for several full batches.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Time for open calls to finish when the process stops.
const GRACE_PERIOD: Duration = Duration::from_millis(300);

pub(crate) struct NetworkListener {
    listener: TcpListener,
    address: SocketAddr,
}

/// The running server threads.
pub(crate) struct NetworkServer {
    stop: watch::Sender<bool>,
    main: tokio::task::JoinHandle<()>,
    others: Vec<JoinHandle<()>>,
}

impl NetworkListener {
    pub(crate) fn bind(addr: &str) -> io::Result<NetworkListener> {
        let listener = TcpListener::bind(addr)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        Ok(NetworkListener { listener, address })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves `routes` on the current runtime and on `threads - 1` further threads.
    pub(crate) fn serve(
        self,
        routes: &Routes,
        threads: usize,
        streams_max: u32,
        log: &slog::Logger,
    ) -> io::Result<NetworkServer> {
        let (stop, stopped) = watch::channel(false);
        let connections = OpenConnections::new(OpenFiles::current().connections_max, log.clone());
        let server = AcceptLoop { routes: routes.clone(), streams_max, connections, stopped };
        let others = (1..threads).map(|number| {
            let listener = self.listener.try_clone()?;
            let (server, log) = (server.clone(), log.clone());
            std::thread::Builder::new().name(format!("network-{number}")).spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                match runtime {
                    Ok(runtime) => {
                        runtime.block_on(server.run(listener, log));
                    }
                    Err(error) => {
                        slog::crit!(log, "cannot start a network runtime"; "reason" => %error);
                    }
                }
            })
        });
        let others = others.collect::<io::Result<_>>()?;
        let main = tokio::spawn(server.run(self.listener, log.clone()));
        Ok(NetworkServer { stop, main, others })
    }
}

impl NetworkServer {
    /// Closes the port, gives open calls a short grace period, then aborts them.
    pub(crate) async fn stop(self) {
        let NetworkServer { stop, main, others } = self;
        // Fails only if all threads have ended.
        let _ = stop.send(true);
        let _ = main.await;
        let joined = tokio::task::spawn_blocking(move || {
            for thread in others {
                // A panic of the thread was logged when it happened.
                let _ = thread.join();
            }
        });
        let _ = joined.await;
    }
}

/// What each network thread needs to serve connections.
#[derive(Clone)]
struct AcceptLoop {
    routes: Routes,
    streams_max: u32,
    connections: Arc<OpenConnections>,
    stopped: watch::Receiver<bool>,
}

impl AcceptLoop {
    async fn run(self, listener: TcpListener, log: slog::Logger) {
        let AcceptLoop { routes, streams_max, connections, stopped } = self;
        let listener = match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                slog::crit!(log, "cannot listen"; "reason" => %error);
                return;
            }
        };
        let until_stopped = |mut stopped: watch::Receiver<bool>| async move {
            let _ = stopped.wait_for(|stop| *stop).await;
        };
        let serving = tonic::transport::Server::builder()
            .accept_http1(true)
            .max_concurrent_streams(streams_max)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .http2_max_header_list_size(HEADER_BYTES_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .add_routes(routes)
            .serve_with_incoming_shutdown(
                connections.accept_from(listener),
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
