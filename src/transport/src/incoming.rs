//! Accepts connections and limits their number, so that they do not use up the open files.
//!
//! When there are too many, the one that has been idle the longest is closed: gRPC clients connect
//! again when they have a request. While all are in use, a new connection waits.
//!
//! An error of `accept` that lasts, as when the whole machine has no free descriptor, also closes
//! an idle connection, and accepting pauses. tonic's own loop would try again at once and use all
//! of the thread's time.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Size of two pings, which idle connections exchange too. Requests, responses and the heartbeats
/// of other stores are larger.
const PING_BYTES_MAX: usize = 2 * 17;
/// A connection without requests for this long is idle.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Pause before the next attempt to accept, or to find an idle connection.
const PAUSE: Duration = Duration::from_millis(50);
/// Interval between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The accepted connections of all network threads.
pub struct OpenConnections {
    max: usize,
    idle_min: Duration,
    start: Instant,
    state: Mutex<State>,
    closed: Notify,
    log: slog::Logger,
}

#[derive(Default)]
struct State {
    last_id: u64,
    open: BTreeMap<u64, Arc<Activity>>,
    warned: Option<Instant>,
}

/// What is known of a connection.
#[derive(Default)]
struct Activity {
    /// Time of the last request or response, in milliseconds since [`OpenConnections::start`].
    used_ms: AtomicU64,
    /// Whether the connection is to be closed.
    closing: AtomicBool,
    reader: AtomicWaker,
}

impl Activity {
    fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }
}

impl OpenConnections {
    pub fn new(max: usize, log: slog::Logger) -> Arc<OpenConnections> {
        let (start, state) = (Instant::now(), Mutex::default());
        Arc::new(OpenConnections {
            max,
            idle_min: IDLE_MIN,
            start,
            state,
            closed: Notify::new(),
            log,
        })
    }

    /// The connections that `listener` accepts.
    pub fn accept_from(
        self: Arc<OpenConnections>,
        listener: TcpListener,
    ) -> impl Stream<Item = io::Result<Connection>> {
        futures::stream::unfold((self, listener), |(connections, listener)| async move {
            let connection = connections.next(&listener).await;
            Some((Ok(connection), (connections, listener)))
        })
    }

    async fn next(self: &Arc<OpenConnections>, listener: &TcpListener) -> Connection {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    // Fails only if the client has gone, which the first read reports.
                    let _ = stream.set_nodelay(true);
                    while !self.has_room() {
                        self.close_idlest("the connections have reached their limit");
                        let _ = tokio::time::timeout(PAUSE, self.closed.notified()).await;
                    }
                    return self.register(stream);
                }
                // The client has gone.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.close_idlest(&format!("cannot accept a connection: {error}"));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        self.state.lock().open.len() < self.max
    }

    fn register(self: &Arc<OpenConnections>, stream: TcpStream) -> Connection {
        let activity = Arc::new(Activity::default());
        activity.used_ms.store(self.now_ms(), Ordering::Relaxed);
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.open.insert(id, activity.clone());
        Connection { stream, id, activity, connections: self.clone() }
    }

    /// Closes the connection that has been idle the longest, if any is idle.
    fn close_idlest(&self, reason: &str) {
        let mut state = self.state.lock();
        if state.warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.warned = Some(Instant::now());
            slog::warn!(self.log, "idle connections are closed: raise the limit of open files";
                "reason" => reason, "connections" => state.open.len(), "max" => self.max);
        }
        if state.open.values().any(|activity| activity.is_closing()) {
            return;
        }
        let used_ms = |activity: &Arc<Activity>| activity.used_ms.load(Ordering::Relaxed);
        let idlest = state.open.values().min_by_key(|activity| used_ms(activity));
        let is_idle = |activity: &&Arc<Activity>| {
            self.now_ms().saturating_sub(used_ms(activity)) >= millis(self.idle_min)
        };
        if let Some(idlest) = idlest.filter(is_idle) {
            idlest.closing.store(true, Ordering::Release);
            idlest.reader.wake();
        }
    }

    fn now_ms(&self) -> u64 {
        millis(self.start.elapsed())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// An accepted connection.
pub struct Connection {
    stream: TcpStream,
    id: u64,
    activity: Arc<Activity>,
    connections: Arc<OpenConnections>,
}

impl Connection {
    fn check_open(&self) -> io::Result<()> {
        if self.activity.is_closing() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn count(&self, bytes: usize) {
        if bytes > PING_BYTES_MAX {
            self.activity.used_ms.store(self.connections.now_ms(), Ordering::Relaxed);
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.state.lock().open.remove(&self.id);
        self.connections.closed.notify_one();
    }
}

impl Connected for Connection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Connection {
    /// A connection that is to be closed reads as if the client had closed it.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.activity.reader.register(context.waker());
        if self.activity.is_closing() {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    /// Fails if the connection is to be closed, so that it does not wait for the client to read.
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_open()?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.count(written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open()?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        self.count(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// More than pings have.
    const REQUEST: [u8; 100] = [7; 100];

    #[tokio::test]
    async fn a_new_connection_replaces_the_one_that_is_idle_the_longest() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (start, state) = (Instant::now(), Mutex::default());
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let connections = OpenConnections {
            max: 2,
            idle_min: Duration::ZERO,
            start,
            state,
            closed: Notify::new(),
            log,
        };
        let connections = Arc::new(connections);
        let mut accepted = pin!(connections.clone().accept_from(listener));
        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            clients.push(TcpStream::connect(address).await.expect("connects"));
            served.push(accepted.next().await.expect("endless").expect("accepted"));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        let mut buffer = [0; REQUEST.len()];
        clients[0].write_all(&REQUEST).await.expect("sent");
        served[0].read_exact(&mut buffer).await.expect("received");
        // A ping does not count as use.
        clients[1].write_all(&REQUEST[..17]).await.expect("sent");
        served[1].read_exact(&mut buffer[..17]).await.expect("received");

        clients.push(TcpStream::connect(address).await.expect("connects"));
        let mut idle = served.remove(1);
        let closed = async {
            assert_eq!(idle.read(&mut buffer).await.expect("no error"), 0, "it is closed");
            drop(idle);
        };
        let (third, ()) = tokio::join!(accepted.next(), closed);
        served.push(third.expect("endless").expect("accepted"));
        assert_eq!(connections.state.lock().open.len(), 2);
        served[0].write_all(&REQUEST).await.expect("sent");
        clients[0].read_exact(&mut buffer).await.expect("it is still connected");
    }
}
