//! Incoming connections, with or without TLS.
//!
//! [`socket`] opens a port, [`accept`] takes a connection, and [`handshake`] finds out who calls
//! and its [`kind`]. [`registry`] limits the number of connections, and [`reply`] answers refused
//! ones. [`probes`] need no role. A [`tunnel`] leads to another server. [`gathered_frames`] saves
//! system calls, and [`authority`] lets older clients pass h2. A node calls itself [`in_process`].

pub(crate) mod accept;
mod authority;
pub(crate) mod caller;
mod gathered_frames;
mod handshake;
pub(crate) mod in_process;
pub(crate) mod kind;
pub(crate) mod probes;
mod registry;
mod reply;
pub(crate) mod socket;
pub(crate) mod tunnel;
pub(crate) mod web_pages;

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use security::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use self::authority::AuthorityRepair;
use self::caller::Caller;
use self::gathered_frames::GatheredFrames;
use self::kind::ConnectionKind;
use self::registry::Registration;
use crate::account::traffic::{UNREAD_BYTES_FREE, Unread};
use crate::refusals::Exceeded;

enum Socket {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Socket {
    fn stream(&mut self) -> Pin<&mut dyn Stream> {
        match self {
            Socket::Plain(stream) => Pin::new(stream),
            Socket::Tls(stream) => Pin::new(stream),
        }
    }

    fn into_stream(self) -> Box<dyn Stream> {
        match self {
            Socket::Plain(stream) => Box::new(stream),
            Socket::Tls(stream) => stream,
        }
    }
}

pub struct Connection {
    socket: Socket,
    /// What the handshake or the repair has read, and the server has not.
    unread: Bytes,
    /// It is gone once the client has sent a valid `:authority`.
    repair: Option<AuthorityRepair>,
    frames: GatheredFrames,
    caller: Caller,
    /// Lets the tasks of new calls start, and take their data. A timer would limit the speed at
    /// which the data of refused calls are discarded, and delay the calls behind them.
    pause: Option<JoinHandle<()>>,
    registration: Registration,
    /// The bytes of a tunnel belong to no call of this server.
    is_tunnel: bool,
}

impl Connection {
    fn new(
        socket: Socket,
        start: Bytes,
        caller: Caller,
        registration: Registration,
        is_tunnel: bool,
    ) -> Connection {
        let mut connection = Connection {
            socket,
            unread: Bytes::new(),
            repair: (caller.0.is_http2 && !is_tunnel).then(AuthorityRepair::new),
            frames: GatheredFrames::default(),
            caller,
            pause: None,
            registration,
            is_tunnel,
        };
        connection.set_unread(&start);
        connection
    }

    fn set_unread(&mut self, received: &[u8]) {
        self.unread = match &mut self.repair {
            Some(repair) => repair.pass(received).into(),
            None => Bytes::copy_from_slice(received),
        };
        self.repair.take_if(|repair| repair.is_needless());
    }

    /// Reads from the socket until the repair lets some bytes pass.
    fn poll_repair(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.repair.is_some() && self.unread.is_empty() {
            let mut memory = [0; 16 << 10];
            let mut received = ReadBuf::new(&mut memory);
            ready!(self.socket.stream().poll_read(context, &mut received))?;
            if received.filled().is_empty() {
                self.repair = None;
            }
            self.set_unread(received.filled());
        }
        Poll::Ready(Ok(()))
    }

    /// Whether another server has opened it for Raft messages or a snapshot.
    pub fn is_link(&self) -> bool {
        self.caller.0.kind == ConnectionKind::Link
    }

    /// Registers the socket with the current runtime, in place of the one that has accepted it.
    pub fn move_to_current_runtime(mut self) -> io::Result<Connection> {
        let stream = match &mut self.socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(stream) => stream.get_mut().0,
        };
        *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
        self.caller.0.traffic.move_to_current_runtime();
        Ok(self)
    }

    /// Waits while the caller has too many bytes that no call has taken.
    fn poll_may_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.caller.0.traffic.unread(context.waker()) {
            Unread::Allowed => {}
            Unread::TooMany => return Poll::Pending,
            Unread::Unclaimed => {
                // One read may have brought a large body, whose call has not begun yet.
                ready!(self.poll_pause(context));
                if !self.caller.0.is_http2 {
                    return Poll::Ready(Err(self.refuse_headers(context)));
                }
                self.caller.0.traffic.forget_unclaimed();
            }
        }
        self.pause = None;
        Poll::Ready(Ok(()))
    }

    /// Is pending at least once, because a call of HTTP/1.1 runs in the task of its connection.
    fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(pause) = &mut self.pause else {
            self.pause = Some(tokio::spawn(tokio::task::yield_now()));
            context.waker().wake_by_ref();
            return Poll::Pending;
        };
        // Fails only while the runtime stops.
        let _ = ready!(Pin::new(pause).poll(context));
        self.pause = None;
        Poll::Ready(())
    }

    fn refuse_headers(&mut self, context: &mut Context<'_>) -> io::Error {
        let exceeded = Exceeded::Headers { max: UNREAD_BYTES_FREE };
        self.caller.0.traffic.account.refuse("connection", exceeded);
        // hyper would answer by itself, but tonic cannot set its limit.
        let status = exceeded.http_status();
        let reply = format!("HTTP/1.0 {status}\r\ncontent-type: text/plain\r\n\r\n{exceeded}\n");
        // The connection is closed whether or not the caller takes it.
        let _ = self.socket.stream().poll_write(context, reply.as_bytes());
        io::Error::other(exceeded)
    }

    /// Fails if the connection is to be closed, so that it does not wait for the client to read.
    fn writer(&mut self) -> io::Result<(Pin<&mut dyn Stream>, &mut GatheredFrames)> {
        match self.registration.activity.is_closing() {
            true => Err(io::ErrorKind::BrokenPipe.into()),
            false => Ok((self.socket.stream(), &mut self.frames)),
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
        ready!(self.poll_may_read(context))?;
        if self.repair.is_some() {
            ready!(self.poll_repair(context))?;
        }
        let before = buffer.filled().len();
        match self.unread.len().min(buffer.remaining()) {
            0 => ready!(self.socket.stream().poll_read(context, buffer))?,
            bytes => buffer.put_slice(&self.unread.split_to(bytes)),
        }
        let read = buffer.filled().len() - before;
        self.registration.count(read);
        if !self.is_link() && !self.is_tunnel {
            self.caller.0.traffic.count_read(read);
        }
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
        let is_http2 = self.caller.0.is_http2 && !self.is_tunnel;
        let (socket, frames) = self.writer()?;
        let written = match is_http2 {
            true => ready!(frames.poll_write(socket, context, slices))?,
            false => ready!(socket.poll_write_vectored(context, slices))?,
        };
        self.registration.count(written);
        self.caller.0.traffic.count_written(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (socket, frames) = self.writer()?;
        frames.poll_flush(socket, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (mut socket, frames) = self.writer()?;
        ready!(frames.poll_send(socket.as_mut(), context))?;
        socket.poll_shutdown(context)
    }
}
