//! An accepted connection, with or without TLS.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use security::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::caller::Caller;
use super::registry::Registration;

pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Socket {
    pub(super) fn stream(&mut self) -> Pin<&mut dyn Stream> {
        match self {
            Socket::Plain(stream) => Pin::new(stream),
            Socket::Tls(stream) => Pin::new(stream),
        }
    }
}

pub struct Connection {
    pub(super) socket: Socket,
    /// What the handshake has read of the first request.
    pub(super) unread: Bytes,
    pub(super) caller: Caller,
    pub(super) is_link: bool,
    pub(super) registration: Registration,
}

impl Connection {
    /// Whether another server has opened it for Raft messages or a snapshot.
    pub fn is_link(&self) -> bool {
        self.is_link
    }

    /// Registers the socket with the current runtime, in place of the one that has accepted it.
    pub fn move_to_current_runtime(mut self) -> io::Result<Connection> {
        let stream = match &mut self.socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(stream) => stream.get_mut().0,
        };
        *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
        Ok(self)
    }

    /// Fails if the connection is to be closed, so that it does not wait for the client to read.
    fn writer(&mut self) -> io::Result<Pin<&mut dyn Stream>> {
        match self.registration.activity.is_closing() {
            true => Err(io::ErrorKind::BrokenPipe.into()),
            false => Ok(self.socket.stream()),
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Connection {
    /// A connection that is to be closed reads as if the client had closed it.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.registration.activity.reader.register(context.waker());
        if self.registration.activity.is_closing() {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        match self.unread.len().min(buffer.remaining()) {
            0 => ready!(self.socket.stream().poll_read(context, buffer))?,
            bytes => buffer.put_slice(&self.unread.split_to(bytes)),
        }
        self.registration.count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(self.writer()?.poll_write_vectored(context, slices))?;
        self.registration.count(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer()?.poll_shutdown(context)
    }
}
