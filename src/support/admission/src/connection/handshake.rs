//! The first bytes of a connection: TLS, the preambles, and the mark of its kind.

use std::io;

use bytes::Bytes;
use security::{CertificateInfo, PeerSecret, Preamble, SECRET_RECEIVED, Security};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Socket;
use super::kind::ConnectionKind;
use super::reply::close;

const TLS_HANDSHAKE: u8 = 22;
/// The most bytes that are read in search of a preamble's end.
const START_BYTES_MAX: usize = 4096;

/// Runs the TLS handshake if the caller begins one. An invalid certificate is `InvalidData`.
pub(super) async fn secure(
    stream: TcpStream,
    security: &Security,
) -> io::Result<(Socket, Option<CertificateInfo>)> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    let local = stream.local_addr()?.ip();
    let Some(acceptor) = security.acceptor(local).filter(|_| first == [TLS_HANDSHAKE]) else {
        return Ok((Socket::Plain(stream), None));
    };
    let stream = match acceptor.accept(stream).into_fallible().await {
        Ok(stream) => stream,
        Err((error, stream)) => {
            close(stream).await;
            return Err(error);
        }
    };
    // The server sends nothing after the client's last message, so Linux would delay its ACK by
    // 40 ms. A client without TCP_NODELAY holds its first request back for that long.
    #[cfg(target_os = "linux")]
    stream.get_ref().0.set_quickack(true)?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let certificate = security.caller(chain);
    let certificate = certificate.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
    Ok((Socket::Tls(Box::new(stream)), Some(certificate)))
}

/// What a connection claims to be.
pub(super) struct Start {
    pub(super) secret: Option<PeerSecret>,
    pub(super) preamble: Option<Preamble>,
    pub(super) kind: ConnectionKind,
    /// What has been read after the preamble.
    pub(super) unread: Bytes,
    /// The first bytes of the request that a refusal answers. For a tunnel, that is its preamble.
    pub(super) request: Bytes,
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
    let (kind, request) = match &preamble {
        Some(tunnel @ Preamble::TunnelTo(_)) => (ConnectionKind::Client, Some(tunnel.encode())),
        _ => (read_until(socket, &mut start, ConnectionKind::read).await?, None),
    };
    let unread = Bytes::from(start);
    let request = request.map_or_else(|| unread.clone(), Bytes::from);
    Ok(Start { secret, preamble, kind, unread, request })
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use security::SecurityConfig;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_last_message_of_a_handshake_is_acknowledged_without_a_delay() {
        let dir = tempfile::tempdir().unwrap();
        let token_file = dir.path().join("token");
        std::fs::write(&token_file, security::create_token().unwrap()).unwrap();
        let config = SecurityConfig { token_file, ..SecurityConfig::default() };
        let server = Security::load_for_server(config.clone()).unwrap();
        let client = Security::load(config).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();

        let accepting = async { secure(listener.accept().await?.0, &server).await };
        let ((socket, _), _open) = tokio::try_join!(accepting, client.open(&address)).unwrap();

        let Socket::Tls(stream) = socket else { panic!("the client has a token") };
        assert!(stream.get_ref().0.quickack().unwrap());
    }
}
