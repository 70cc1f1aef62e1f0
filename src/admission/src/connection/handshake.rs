//! The first bytes of a connection: TLS, the preface of HTTP/2, and the answer to a refused caller.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use security::{CertificateInfo, Security};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Socket;
use super::caller::ConnectionKind;

const TLS_HANDSHAKE: u8 = 22;
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const REFUSED_STREAM: u32 = 7;
/// How long a refused caller may take to read the reason.
const LINGER: Duration = Duration::from_millis(100);

/// Runs the TLS handshake if the caller begins one. An invalid certificate is `InvalidData`.
pub(super) async fn secure(
    stream: TcpStream,
    security: &Security,
) -> io::Result<(Socket, Option<CertificateInfo>)> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    let Some(acceptor) = security.acceptor().filter(|_| first == [TLS_HANDSHAKE]) else {
        return Ok((Socket::Plain(stream), None));
    };
    let stream = match acceptor.accept(stream).into_fallible().await {
        Ok(stream) => stream,
        Err((error, stream)) => {
            close(Socket::Plain(stream), &[]).await;
            return Err(error);
        }
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let certificate = CertificateInfo::from_der(chain.first().map_or(&[], |der| der))
        .map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?;
    Ok((Socket::Tls(Box::new(stream)), Some(CertificateInfo { chain, ..certificate })))
}

/// Reads until it is known what the connection claims to be.
pub(super) async fn read_start(socket: &mut Socket) -> io::Result<(Bytes, ConnectionKind)> {
    let mut start = Vec::with_capacity(128);
    loop {
        if socket.stream().read_buf(&mut start).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(kind) = kind(&start) {
            return Ok((start.into(), kind));
        }
    }
}

/// Returns `None` if more bytes are needed.
fn kind(start: &[u8]) -> Option<ConnectionKind> {
    let Some(frame) = start.strip_prefix(PREFACE) else {
        return (!PREFACE.starts_with(start)).then_some(ConnectionKind::Client);
    };
    let (header, payload) = frame.split_at_checked(FRAME_HEADER_BYTES)?;
    let [0, 0, length, SETTINGS, ..] = *header else { return Some(ConnectionKind::Client) };
    let mut settings = payload.get(..length.into())?.chunks_exact(6);
    let window = settings.find_map(|s| s.strip_prefix(&INITIAL_WINDOW_SIZE)?.try_into().ok());
    Some(ConnectionKind::of_window(window.map_or(0, u32::from_be_bytes)))
}

/// Answers a probe, or tells a caller whose first bytes were `start` why it is refused. The HTTP
/// library never sees the bytes of such a caller.
pub(super) async fn answer(socket: Socket, start: &[u8], status: &str, reason: &str) {
    let mut reply = Vec::new();
    if start.starts_with(PREFACE) {
        let goaway = [&[0; 4], &REFUSED_STREAM.to_be_bytes(), reason.as_bytes()].concat();
        for (kind, payload) in [(SETTINGS, &[][..]), (GOAWAY, &goaway)] {
            reply.put_uint(payload.len() as u64, 3);
            // The frame has no flags, and belongs to stream 0.
            reply.put_slice(&[kind, 0, 0, 0, 0, 0]);
            reply.put_slice(payload);
        }
    } else {
        reply = http_refusal(status, reason).into();
    }
    close(socket, &reply).await;
}

pub(super) fn http_refusal(status: &str, reason: &str) -> String {
    format!("HTTP/1.0 {status}\r\ncontent-type: text/plain\r\n\r\n{reason}\n")
}

/// Closing a socket with unread bytes resets the connection, and the caller may lose the reply.
async fn close(mut socket: Socket, reply: &[u8]) {
    let mut stream = socket.stream();
    let closing = async {
        stream.write_all(reply).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, closing).await;
}

#[cfg(test)]
mod tests {
    use super::ConnectionKind::{Client, Link};
    use super::*;
    use crate::LINK_WINDOW_BYTES;

    #[test]
    fn a_link_is_known_by_its_window() {
        for (window, expected) in [(LINK_WINDOW_BYTES, Link), (16 << 20, Client)] {
            let frame = [0, 0, 12, SETTINGS, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 4];
            let start = [PREFACE, &frame, &window.to_be_bytes()].concat();
            assert!((0..start.len()).all(|read| kind(&start[..read]).is_none()));
            assert_eq!(kind(&start), Some(expected));
        }
        assert_eq!(kind(b"POST"), Some(Client));
        assert_eq!(kind(&[PREFACE, &[0xff; 9]].concat()), Some(Client));
    }
}
