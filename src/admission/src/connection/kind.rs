//! What a connection is for.
//!
//! A server marks its connections by the flow control window in their first SETTINGS frame, with
//! numbers that no client library uses. That needs no second port, and earlier versions accept it.
//! With TLS, the mark counts only with the certificate of a server.

use tonic::transport::Endpoint;

/// Room for several batches.
pub const LINK_WINDOW_BYTES: u32 = (16 << 20) - 61;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    Client,
    /// The calls of one client, which a scheduler forwards to the leader.
    Forwarded,
    /// Calls of a store or scheduler.
    Server,
    /// Raft messages, or a snapshot.
    Link,
}

impl ConnectionKind {
    /// Marks the connections to an endpoint as being of this kind.
    pub fn mark(self, endpoint: Endpoint) -> Endpoint {
        endpoint.initial_stream_window_size(self.window_bytes())
    }

    pub(crate) fn of_window(bytes: u32) -> ConnectionKind {
        let marked = [ConnectionKind::Forwarded, ConnectionKind::Server, ConnectionKind::Link];
        let kind = marked.into_iter().find(|kind| kind.window_bytes() == Some(bytes));
        kind.unwrap_or(ConnectionKind::Client)
    }

    fn window_bytes(self) -> Option<u32> {
        match self {
            ConnectionKind::Client => None,
            // Small, so that a stream that is not read leaves the connection's window to others.
            ConnectionKind::Forwarded => Some((256 << 10) - 61),
            ConnectionKind::Server => Some((2 << 20) - 61),
            ConnectionKind::Link => Some(LINK_WINDOW_BYTES),
        }
    }

    pub(crate) fn is_of_server(self) -> bool {
        matches!(self, ConnectionKind::Server | ConnectionKind::Link)
    }
}
