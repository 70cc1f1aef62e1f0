//! Decides who may call a store or scheduler, and what each caller may use of it. The main limits
//! are in `docs/reference/limits.md`.
//!
//! - `call_table`: declares each call, with its role, its right and its forwarding.
//! - `connection`: the [`Acceptor`] finds out who calls ([`Caller`]), and limits the number of
//!   connections.
//! - `call`: [`Authorize`] checks each call against the role of its caller, and [`Limit`] against
//!   its limits.
//! - `account`: what one caller uses over all its connections. Requests, results and responses all
//!   count as [`Reservation`]s of one pool of memory.
//! - `member_check`: the [`MemberCheck`] can close a port to all but the members of its cluster.
//! - `shared_port`: the [`SharedPort`] of a node passes each call to one of the node's roles.
//!
//! # Invariants
//! 1. Servers and clients have separate pools, and servers no limit of rate or calls. Relayed calls
//!    have a third pool, so that no request holds the memory for which its own execution waits.
//! 2. A message that is refused has not reached its handler, but for earlier fields of one that is
//!    passed on field by field ([`Extent`]).
//! 3. Calls never wait for each other's memory in a circle (`account/memory.rs`).
//! 4. A unary call never waits with its request unread (`account/retries.rs`): such calls would use
//!    up the flow control window of their connection, and stop the calls that have memory.
//!
//! Tests: in the modules; `caller_limits`, `caller_costs`, `tls`, `access` and `limits` in
//! `tests/processes`.

mod account;
mod call;
mod call_table;
mod clock_watch;
mod connection;
mod declaration;
mod member_check;
mod metrics_page;
mod open_files;
mod reflection;
mod refusals;
mod role_port;
mod shared_port;
mod streamed_lines;

pub use self::account::CallerId;
pub use self::account::lasting::LastingMemory;
pub use self::account::memory::{LARGE_BYTES, MemoryLimits, Reservation};
pub use self::account::result_memory::ResultMemory;
pub use self::call::authorize::Authorize;
pub use self::call::deadline::Deadline;
pub use self::call::limit::{FORWARD_KEY, Limit, is_unimplemented};
pub use self::call::message_body::{BatchMessages, Extent, Message};
pub use self::call::response::{keep_until_sent, map_sent_body, replace_body, with_memory};
pub use self::call::schema::{CLUSTER_SCHEMA, Schema, etcd_json_route, is_etcd_path};
pub use self::call::unary::UnaryCall;
pub use self::call_table::{METHOD_PATHS, ROUTE_PATHS, declaration, has_mark};
pub use self::connection::Connection;
pub use self::connection::accept::Acceptor;
pub use self::connection::caller::{Caller, RELAYED, is_composed_by_server};
pub use self::connection::in_process::InProcessPort;
pub use self::connection::kind::{ConnectionKind, LINK_WINDOW_BYTES};
pub use self::connection::probes::{Listener, Readiness, Scrape, until_first_success};
pub use self::connection::socket::{Wildcard, listen};
pub use self::connection::tunnel::TunnelTargets;
pub use self::declaration::{Declaration, Forwarding, Mark, NodeRole};
pub use self::member_check::{MemberCheck, PeerAccess};
pub use self::metrics_page::metrics_response;
pub use self::open_files::OpenFiles;
pub use self::reflection::with_reflection;
pub use self::refusals::{http_status, is_denial, is_grpc};
pub use self::role_port::{OpenPort, Port};
pub use self::shared_port::{
    Callers, ForeignCalls, Gate, Mount, SharedPort, claim_for_cluster, reads_safe_point,
};
pub use self::streamed_lines::streamed_lines;

/// Calls that a client may cancel before the server has seen them, without losing its connection.
/// All calls that time out while a server stalls are such calls; h2's default is 20.
const EARLY_RESETS_MAX: usize = 8192;
/// Streams that the server resets for errors of the protocol before it closes their connection.
/// Without a limit, the resets pile up for a caller that does not read.
const ERROR_RESETS_MAX: usize = 8192;

/// A server for gRPC and HTTP/1.1, with the limits of HTTP/2 that all servers have.
pub fn http_server(streams_per_connection_max: u32) -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .accept_http1(true)
        .max_concurrent_streams(streams_per_connection_max)
        .http2_max_pending_accept_reset_streams(Some(EARLY_RESETS_MAX))
        .http2_max_local_error_reset_streams(Some(ERROR_RESETS_MAX))
        .http2_max_header_list_size(refusals::HEADER_BYTES_MAX)
}
