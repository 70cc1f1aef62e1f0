//! Incoming connections of stores and schedulers.
//!
//! [`accept`] takes a connection, and [`handshake`] finds out who calls ([`Caller`]) and whether
//! it carries Raft traffic. [`registry`] limits the number of connections. [`Authorize`] checks
//! each call against the role of the caller, and [`Limit`] against its limits. [`probes`] need no
//! role.
//!
//! Tests: in the modules; `tls.rs`, `access.rs` and `limits.rs` of the tests with processes.

mod accept;
mod authorize;
mod caller;
mod connection;
mod handshake;
mod kind;
mod limit;
mod probes;
mod registry;

pub use self::accept::Acceptor;
pub use self::authorize::{Authorize, is_grpc};
pub use self::caller::Caller;
pub use self::connection::Connection;
pub use self::kind::{ConnectionKind, LINK_WINDOW_BYTES};
pub use self::limit::Limit;
pub use self::probes::{Listener, Readiness};

/// Calls that a client may cancel before the server has seen them, without losing its connection.
/// All calls that time out while a server stalls are such calls; h2's default is 20.
pub const EARLY_RESETS_MAX: usize = 8192;
/// Streams that the server resets for errors of the protocol before it closes their connection.
/// Without a limit, the resets pile up for a caller that does not read.
const ERROR_RESETS_MAX: usize = 8192;
const HEADER_BYTES_MAX: u32 = 16 << 10;

/// A server for gRPC and HTTP/1.1, with the limits of HTTP/2 that all servers have.
pub fn http_server(streams_per_connection_max: u32) -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .accept_http1(true)
        .max_concurrent_streams(streams_per_connection_max)
        .http2_max_pending_accept_reset_streams(Some(EARLY_RESETS_MAX))
        .http2_max_local_error_reset_streams(Some(ERROR_RESETS_MAX))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
}
