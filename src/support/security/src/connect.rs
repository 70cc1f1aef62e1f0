//! Outgoing connections.
//!
//! The settings decide whether a connection uses TLS, never the scheme of an address, which may
//! come from the network. tonic's own TLS is not used, because a channel that connects again would
//! keep the certificate with which it was created.
//!
//! A machine that is down accepts no connection, and that is noticed soon. A handshake gets much
//! more time: one that is broken off at a busy server must be repeated, which adds to its load.
//!
//! The public functions return boxed futures. The body of an `async fn` is compiled in each crate
//! that awaits it, and these bodies contain the clients of HTTP/2 and TLS.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Error, Uri};

use crate::address::Address;
use crate::counted::Counted;
use crate::credentials::server_name;
use crate::names::NAMES;
use crate::peer_secret::{PeerSecret, SECRET_RECEIVED};
use crate::preamble::{Preamble, TUNNEL_OPENED};
use crate::state::{Detour, Security};

/// The time in which a machine must accept a connection.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time until a connection is ready for its first request. Servers allow the same.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The port of an address without one, as in tonic's own connector.
const HTTP_PORT: u16 = 80;
/// The most that is read of a server's reason for refusing a tunnel.
const REFUSAL_BYTES_MAX: u64 = 4096;

/// The user agent of [`Security::for_restore`].
pub const RESTORE_AGENT: &str = "flotilla-restore";

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Sends the secret on a new connection.
async fn present(secret: &PeerSecret, stream: &mut Box<dyn Stream>) -> io::Result<()> {
    stream.write_all(&Preamble::Secret(secret.clone()).encode()).await?;
    stream.flush().await?;
    let mut answer = [0; SECRET_RECEIVED.len()];
    stream.read_exact(&mut answer).await?;
    if answer != SECRET_RECEIVED {
        let reason = "the server takes no peer secret: it needs TLS, or is not Flotilla";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(())
}

impl Security {
    /// Connects to an endpoint, whose scheme is `http` in any case.
    pub fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, Result<Channel, Error>> {
        Box::pin(endpoint.connect_with_connector(Connector::new(self)))
    }

    /// Like [`Security::connect`], and adds the bytes that arrive to `received`. They show progress
    /// long before a large message is complete.
    pub fn connect_counted<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        received: Arc<AtomicUsize>,
    ) -> BoxFuture<'a, Result<Channel, Error>> {
        Box::pin(async move {
            let connector = Connector { security: self.clone(), received };
            let endpoint = match self.is_of_restore {
                true => endpoint.clone().user_agent(RESTORE_AGENT)?,
                false => endpoint.clone(),
            };
            endpoint.connect_with_connector(connector).await
        })
    }

    /// Like [`Security::connect`], but the first call makes the connection.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Connector::new(self))
    }

    /// Opens a connection to `host:port` that is ready for its first request.
    pub fn open<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(within(OPEN_TIMEOUT, async move {
            let mut stream = self.reach(address).await?;
            if let Some(secret) = self.peer_secret() {
                present(secret, &mut stream).await?;
            }
            if let Some(Detour::OnBehalfOf(principal)) = self.detour.as_deref() {
                stream.write_all(&Preamble::OnBehalfOf(principal.clone()).encode()).await?;
            }
            Ok(stream)
        }))
    }

    async fn reach(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        match self.detour.as_deref() {
            Some(Detour::Through(entry)) if entry != address => {
                let tunnel = Box::pin(self.open_tunnel(entry, address)).await?;
                Box::pin(self.secure(tunnel, address)).await
            }
            _ => self.open_directly(address).await,
        }
    }

    async fn open_directly(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        self.secure(connect_tcp(address).await?, address).await
    }

    async fn open_tunnel(&self, entry: &str, target: &str) -> io::Result<Box<dyn Stream>> {
        let target = Address::parse(target).map_err(io::Error::other)?;
        let mut stream = self.open_directly(entry).await?;
        stream.write_all(&Preamble::TunnelTo(target).encode()).await?;
        stream.flush().await?;
        let mut answer = vec![0; TUNNEL_OPENED.len()];
        stream.read_exact(&mut answer).await?;
        if answer == TUNNEL_OPENED {
            return Ok(stream);
        }
        stream.take(REFUSAL_BYTES_MAX).read_to_end(&mut answer).await?;
        let answer = String::from_utf8_lossy(&answer);
        let reason = answer.lines().last().unwrap_or_default().replace(char::is_control, "");
        Err(io::Error::other(format!("through {entry}: {reason}")))
    }

    /// Makes the TLS handshake with the server at `address`, if the settings ask for one.
    async fn secure(
        &self,
        stream: impl Stream + 'static,
        address: &str,
    ) -> io::Result<Box<dyn Stream>> {
        let Some(connector) = self.connector() else { return Ok(Box::new(stream)) };
        let stream = connector.connect(server_name(address)?, stream).await;
        Ok(Box::new(stream.map_err(|error| self.explain(&error).unwrap_or(error))?))
    }
}

/// Connects to `host:port` without TLS.
pub async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let resolved = NAMES.resolve(address).await?;
    let stream = within(ACCEPT_TIMEOUT, TcpStream::connect(&resolved[..])).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
    tokio::time::timeout(limit, step).await.map_err(late)?
}

/// The address from which a socket on `any` reaches one of the servers; not loopback if possible.
/// Connecting a datagram socket chooses its interface, and sends nothing.
pub async fn interface_to(servers: &[String], any: IpAddr) -> Option<IpAddr> {
    let mut found = Vec::new();
    for server in servers {
        for address in lookup_host(host_port(server)).await.into_iter().flatten() {
            let socket = UdpSocket::bind((any, 0)).await.ok()?;
            if socket.connect(address).await.is_ok() {
                found.push(socket.local_addr().ok()?.ip().to_canonical());
            }
        }
    }
    found.into_iter().min_by_key(IpAddr::is_loopback)
}

/// `http://host:port/` or `https://host:port/` as host:port.
pub fn host_port(url: &str) -> String {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/').to_owned()
}

#[derive(Clone)]
struct Connector {
    security: Security,
    received: Arc<AtomicUsize>,
}

impl Connector {
    fn new(security: &Security) -> Connector {
        Connector { security: security.clone(), received: Arc::default() }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Counted<Box<dyn Stream>>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { security, received } = self.clone();
        Box::pin(async move {
            let address =
                format!("{}:{}", uri.host().unwrap_or(""), uri.port_u16().unwrap_or(HTTP_PORT));
            let stream = security.open(&address).await?;
            Ok(TokioIo::new(Counted { stream, received }))
        })
    }
}
