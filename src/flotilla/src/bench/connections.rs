//! Connections of the load generator, the same for all systems.

use std::time::Duration;

use tonic::transport::{Channel, Endpoint};

use super::error::BenchError;

/// Connections of a client that uses unary calls.
pub(super) const UNARY_CONNECTIONS: usize = 16;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How requests are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// One gRPC call per request, over several connections.
    Unary,
    /// All requests in batches on one stream.
    Stream,
}

/// Connects now.
pub(super) async fn connect(address: &str) -> Result<Channel, BenchError> {
    Ok(endpoint(address)?.connect().await?)
}

/// A connection that is made with the first call, and again after it was lost.
pub(super) fn connect_lazily(address: &str) -> Result<Channel, BenchError> {
    Ok(endpoint(address)?.connect_lazy())
}

pub(super) fn endpoint(address: &str) -> Result<Endpoint, BenchError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.tcp_nodelay(true).connect_timeout(Duration::from_secs(1)).timeout(CALL_TIMEOUT))
}

/// Ports that are free at the moment.
pub(super) fn free_ports(count: usize) -> Result<Vec<u16>, BenchError> {
    // All listeners are open at the same time, so that the ports differ.
    let listeners = (0..count)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<Vec<_>, _>>()?;
    let ports = listeners.iter().map(|listener| Ok(listener.local_addr()?.port()));
    ports.collect()
}
