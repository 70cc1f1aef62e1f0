//! What a connection is for, and how a server marks its own connections.
//!
//! The kind decides the thread and the limits of a connection, so it must be known before the first
//! request. A header comes too late, because gRPC's clients send none until the server has sent its
//! settings. So the mark is the flow control window in the client's SETTINGS frame, with numbers
//! that no client library uses. With TLS, it counts only with the certificate of a server.

use tonic::transport::Endpoint;

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// The flow control window of a Raft link has room for several batches.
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

    /// The window of a stream that marks a connection as being of this kind.
    pub fn window_bytes(self) -> Option<u32> {
        match self {
            ConnectionKind::Client => None,
            // This window is small, so that a stream that is not read leaves the connection's
            // window to others.
            ConnectionKind::Forwarded => Some((256 << 10) - 61),
            ConnectionKind::Server => Some((2 << 20) - 61),
            ConnectionKind::Link => Some(LINK_WINDOW_BYTES),
        }
    }

    /// Reads the mark in the first bytes of a connection. Returns `None` if more are needed.
    pub(super) fn read(start: &[u8]) -> Option<ConnectionKind> {
        let Some(frame) = start.strip_prefix(PREFACE) else {
            return (!PREFACE.starts_with(start)).then_some(ConnectionKind::Client);
        };
        let (header, payload) = frame.split_at_checked(FRAME_HEADER_BYTES)?;
        let [0, 0, length, SETTINGS, ..] = *header else { return Some(ConnectionKind::Client) };
        let mut settings = payload.get(..length.into())?.as_chunks::<6>().0.iter();
        let window = settings.find_map(|s| s.strip_prefix(&INITIAL_WINDOW_SIZE)?.try_into().ok());
        let window = window.map(u32::from_be_bytes);
        let marked = [ConnectionKind::Forwarded, ConnectionKind::Server, ConnectionKind::Link];
        let kind = marked.into_iter().find(|kind| kind.window_bytes() == window);
        Some(kind.unwrap_or(ConnectionKind::Client))
    }

    pub(crate) fn is_of_server(self) -> bool {
        matches!(self, ConnectionKind::Server | ConnectionKind::Link)
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionKind::{Client, Link};
    use super::*;

    #[test]
    fn a_link_is_known_by_its_window() {
        for (window, expected) in [(LINK_WINDOW_BYTES, Link), (16 << 20, Client)] {
            let frame = [0, 0, 12, SETTINGS, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 4];
            let start = [PREFACE, &frame, &window.to_be_bytes()].concat();
            assert!((0..start.len()).all(|read| ConnectionKind::read(&start[..read]).is_none()));
            assert_eq!(ConnectionKind::read(&start), Some(expected));
        }
        assert_eq!(ConnectionKind::read(b"POST"), Some(Client));
        assert_eq!(ConnectionKind::read(&[PREFACE, &[0xff; 9]].concat()), Some(Client));
    }
}
