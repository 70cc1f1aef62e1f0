//! The first bytes of a connection: TLS, the preface of HTTP/2, and the answer to a refused caller.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use security::{CertificateInfo, PeerSecret, Preamble, SECRET_RECEIVED, Security};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Socket;
use super::kind::{ConnectionKind, FRAME_HEADER_BYTES, PREFACE};

const TLS_HANDSHAKE: u8 = 22;
pub(super) const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const REFUSED_STREAM: u32 = 7;
const STREAM_ID_MAX: u32 = (1 << 31) - 1;
/// The most bytes that are read in search of a preamble's end, or of a refused caller's first call.
const START_BYTES_MAX: usize = 4096;
/// How long a caller without rights may take to begin its first call.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a refused caller may take to read the reason.
const LINGER: Duration = Duration::from_millis(100);
/// The time that a caller has to read a page of metrics.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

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
    // A server without authorities asks for no certificate, and its callers have an empty one.
    let certificate = (chain.first())
        .map_or(Ok(CertificateInfo::default()), |der| CertificateInfo::from_der(der))
        .map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?;
    Ok((Socket::Tls(Box::new(stream)), Some(CertificateInfo { chain, ..certificate })))
}

/// What a connection claims to be.
pub(super) struct Start {
    pub(super) secret: Option<PeerSecret>,
    pub(super) preamble: Option<Preamble>,
    pub(super) kind: ConnectionKind,
    /// What has been read after the preamble.
    pub(super) unread: Bytes,
}

pub(super) async fn read_start(socket: &mut Socket) -> io::Result<Start> {
    let mut start = Vec::with_capacity(128);
    let (secret, preamble) = match read_preamble(socket, &mut start).await? {
        Some(Preamble::Secret(secret)) => {
            socket.stream().write_all(SECRET_RECEIVED).await?;
            socket.stream().flush().await?;
            (Some(secret), read_preamble(socket, &mut start).await?)
        }
        other => (None, other),
    };
    let kind = match preamble {
        Some(Preamble::TunnelTo(_)) => ConnectionKind::Client,
        _ => read_until(socket, &mut start, ConnectionKind::read).await?,
    };
    Ok(Start { secret, preamble, kind, unread: start.into() })
}

/// Leaves in `start` only what follows the preamble.
async fn read_preamble(socket: &mut Socket, start: &mut Vec<u8>) -> io::Result<Option<Preamble>> {
    let has_preamble = |start: &[u8]| {
        let is_undecided = Preamble::STARTS.iter().any(|word| word.starts_with(start));
        (!is_undecided).then(|| Preamble::STARTS.iter().any(|word| start.starts_with(word)))
    };
    if !read_until(socket, start, has_preamble).await? {
        return Ok(None);
    }
    let find_end =
        |start: &[u8]| start.windows(Preamble::END.len()).position(|bytes| bytes == Preamble::END);
    let end = read_until(socket, start, find_end).await? + Preamble::END.len();
    let preamble = Preamble::decode(start.drain(..end).as_slice());
    preamble.map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Appends to `start` until `find` has a result.
async fn read_until<T>(
    socket: &mut Socket,
    start: &mut Vec<u8>,
    find: impl Fn(&[u8]) -> Option<T>,
) -> io::Result<T> {
    loop {
        if let Some(found) = find(start) {
            return Ok(found);
        }
        if start.len() > START_BYTES_MAX || socket.stream().read_buf(start).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Answers a probe, or tells a caller whose first bytes were `start` why it is refused. The HTTP
/// library never sees the bytes of such a caller.
pub(super) async fn answer(socket: Socket, start: &[u8], status: &str, reason: &str) {
    let reply = match start.starts_with(PREFACE) {
        true => [frame(SETTINGS, &[]), goaway(0, reason)].concat(),
        false => http_refusal(status, reason).into(),
    };
    close(socket, &reply).await;
}

/// Answers a request of HTTP/1 with a page of metrics, which may not fit the socket's buffer.
pub(super) async fn send_metrics(mut socket: Socket, page: &str) {
    let reply = format!(
        "HTTP/1.0 200 OK\r\ncontent-type: {}\r\ncontent-length: {}\r\n\r\n{page}",
        metrics::CONTENT_TYPE,
        page.len()
    );
    // The length tells the caller if the page is incomplete.
    let _ = tokio::time::timeout(PAGE_TIMEOUT, socket.stream().write_all(reply.as_bytes())).await;
    close(socket, &[]).await;
}

/// Refuses a caller for lack of rights. gRPC's C library repeats a call until its deadline if the
/// server has not seen it. So the connection ends only after the first call has begun.
pub(super) async fn forbid(mut socket: Socket, start: &[u8], reason: &str) {
    let Some(frames) = start.strip_prefix(PREFACE) else {
        return answer(socket, start, "403 Forbidden", reason).await;
    };
    let first_call = async {
        socket.stream().write_all(&frame(SETTINGS, &[])).await?;
        socket.stream().flush().await?;
        read_until(&mut socket, &mut frames.to_vec(), find_headers).await
    };
    // The caller is refused whether or not it has made a call.
    let _ = tokio::time::timeout(FIRST_CALL_TIMEOUT, first_call).await;
    close(socket, &goaway(STREAM_ID_MAX, reason)).await;
}

fn find_headers(mut frames: &[u8]) -> Option<()> {
    loop {
        let [high, middle, low, kind] = *frames.first_chunk()?;
        if kind == HEADERS {
            return Some(());
        }
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        frames = frames.get(FRAME_HEADER_BYTES + length..)?;
    }
}

fn goaway(last_stream: u32, reason: &str) -> Vec<u8> {
    let numbers = [last_stream.to_be_bytes(), REFUSED_STREAM.to_be_bytes()];
    frame(GOAWAY, &[numbers.as_flattened(), reason.as_bytes()].concat())
}

/// A frame without flags that belongs to stream 0.
fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.put_slice(&[kind, 0, 0, 0, 0, 0]);
    frame.put_slice(payload);
    frame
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
