//! Incoming connections of stores and schedulers.
//!
//! [`accept`] takes a connection, and [`handshake`] finds out who calls ([`Caller`]) and whether
//! it carries Raft traffic. [`registry`] limits the number of connections. [`Authorize`] checks
//! each call against the role of the caller.
//!
//! Tests: in the modules; `tls.rs`, `access.rs` and `limits.rs` of the tests with processes.

mod accept;
mod authorize;
mod caller;
mod connection;
mod handshake;
mod registry;

pub use self::accept::Acceptor;
pub use self::authorize::Authorize;
pub use self::caller::Caller;
pub use self::connection::Connection;
pub use self::handshake::LINK_WINDOW_BYTES;

/// Calls that a client may cancel before the server has seen them, without losing its connection.
/// All calls that time out while a server stalls are such calls; h2's default is 20.
pub const EARLY_RESETS_MAX: usize = 8192;
