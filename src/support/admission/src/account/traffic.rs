//! Counts what the HTTP library buffers for a connection, in both directions.
//!
//! Flow control bounds the unread bytes of one connection, but not those of many. The library does
//! not tell their number, so it is estimated: what was read from the socket, less what request
//! bodies have taken, since the last time that no body had data waiting. While its caller has too
//! many, a connection is not read, and TCP stops the sender.
//!
//! An *eager* body is read as soon as its task runs (`call/read_ahead.rs`). Its connection waits
//! for that, once it has more than a few unread bytes.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use futures::task::AtomicWaker;
use http_body::Body as _;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::body::Body;

use super::Account;
use super::memory::Reservation;
use super::progress::{CHECKS_MAX, Progress};
use crate::refusals::Exceeded;

/// Size of two pings, which idle connections exchange too. Requests, responses and the heartbeats
/// of other stores are larger.
pub(crate) const PING_BYTES_MAX: usize = 2 * 17;
/// A connection with fewer unread bytes is always read.
pub(crate) const UNREAD_BYTES_FREE: usize = 64 << 10;

pub(crate) struct Traffic {
    pub(crate) account: Arc<Account>,
    /// The open calls of the connection. A tunnel counts as one.
    pub(crate) calls: AtomicUsize,
    /// Only the tasks of one connection take this lock.
    state: Mutex<State>,
}

struct State {
    unread: Reservation,
    /// Request bodies that may have data waiting.
    backlogs: usize,
    /// The number of those bodies that are eager.
    eager_backlogs: usize,
    paused_reader: Option<Waker>,
    unsent_bytes: usize,
    /// The unsent bytes of watches, which are not among the others.
    paused_bytes: usize,
    sending: Progress,
    read_bytes: u64,
    /// Checks since a request of HTTP/1.1 began whose headers are incomplete.
    header_checks: u32,
    /// Runs the tasks of the connection.
    runtime: Handle,
    /// An empty task from the last check. While it has not run, the server's thread is stalled.
    probe: Option<JoinHandle<()>>,
}

impl State {
    fn take(&mut self, bytes: usize) {
        let left = if self.backlogs == 0 { 0 } else { self.unread.bytes().saturating_sub(bytes) };
        self.unread.resize(left);
        self.header_checks = 0;
        if let Some(reader) = self.paused_reader.take() {
            reader.wake();
        }
    }
}

/// The unread bytes of a connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    Allowed,
    TooMany,
    /// There are many, and they belong to no request body: they are headers, or data of calls that
    /// have ended or not yet begun.
    Unclaimed,
}

impl Traffic {
    pub(crate) fn new(account: Arc<Account>) -> Arc<Traffic> {
        let state = State {
            unread: account.unread.count(0),
            backlogs: 0,
            eager_backlogs: 0,
            paused_reader: None,
            unsent_bytes: 0,
            paused_bytes: 0,
            sending: Progress::default(),
            read_bytes: 0,
            header_checks: 0,
            runtime: Handle::current(),
            probe: None,
        };
        Arc::new(Traffic { account, calls: 0.into(), state: Mutex::new(state) })
    }

    pub(crate) fn move_to_current_runtime(&self) {
        self.state.lock().runtime = Handle::current();
    }

    /// Judges the unread bytes. Unless they are allowed, `reader` is woken when there may be fewer.
    pub(crate) fn unread(&self, reader: &Waker) -> Unread {
        let mut state = self.state.lock();
        let unread = match state.backlogs {
            _ if state.unread.bytes() <= UNREAD_BYTES_FREE => return Unread::Allowed,
            0 => Unread::Unclaimed,
            _ if state.eager_backlogs > 0 || state.unread.is_used_up() => Unread::TooMany,
            _ => return Unread::Allowed,
        };
        state.paused_reader = Some(reader.clone());
        unread
    }

    /// Stops counting the unread bytes if they belong to no request body.
    pub(crate) fn forget_unclaimed(&self) {
        self.state.lock().take(0);
    }

    pub(crate) fn count_read(&self, bytes: usize) {
        let State { unread, read_bytes, .. } = &mut *self.state.lock();
        unread.resize(unread.bytes() + bytes);
        *read_bytes += bytes as u64;
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.state.lock().read_bytes
    }

    pub(crate) fn count_written(&self, bytes: usize) {
        if bytes > PING_BYTES_MAX {
            self.state.lock().sending.add(bytes);
        }
    }

    pub(crate) fn add_unsent(&self, bytes: usize) {
        self.state.lock().unsent_bytes += bytes;
    }

    pub(crate) fn remove_unsent(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.unsent_bytes -= bytes;
        if bytes <= PING_BYTES_MAX {
            state.sending.add(bytes);
        }
    }

    pub(crate) fn add_paused(&self, bytes: usize) {
        self.state.lock().paused_bytes += bytes;
    }

    pub(crate) fn remove_paused(&self, bytes: usize) {
        self.state.lock().paused_bytes -= bytes;
    }

    /// The periodic check, from any thread. Returns why the connection must be closed.
    pub(crate) fn check(&self, is_http2: bool) -> Option<Exceeded> {
        let state = &mut *self.state.lock();
        if state.probe.as_ref().is_some_and(|probe| !probe.is_finished()) {
            return None;
        }
        if is_http2 {
            state.take(0);
        }
        let is_in_headers = state.backlogs == 0 && state.unread.bytes() > 0;
        // Watches may pause while they leave the caller's other watches as much as they hold.
        let leaves_no_room = !self.account.has_lasting_room_for(state.paused_bytes);
        let due_bytes = state.unsent_bytes + if leaves_no_room { state.paused_bytes } else { 0 };
        let is_pending = is_in_headers || due_bytes > 0;
        state.probe = is_pending.then(|| state.runtime.spawn(async {}));
        state.header_checks += u32::from(is_in_headers && state.unsent_bytes == 0);
        if state.header_checks > CHECKS_MAX {
            return Some(Exceeded::SlowHeaders);
        }
        let is_short = self.account.memory.pool.is_short();
        state.sending.is_too_slow(due_bytes, is_short).then_some(Exceeded::SlowResponse)
    }
}

/// The waker of a request body. It learns that data have arrived even if nobody reads them.
struct Backlog {
    traffic: Arc<Traffic>,
    /// It changes under the lock of `traffic`, and stays set after the body is dropped.
    is_counted: AtomicBool,
    /// It changes under the lock of `traffic`.
    is_eager: AtomicBool,
    task: AtomicWaker,
}

impl Backlog {
    fn set(&self, state: &mut State, is_counted: bool) {
        let was_counted = self.is_counted.swap(is_counted, Relaxed);
        state.backlogs += usize::from(is_counted);
        state.backlogs -= usize::from(was_counted);
        if self.is_eager.load(Relaxed) {
            state.eager_backlogs += usize::from(is_counted);
            state.eager_backlogs -= usize::from(was_counted);
        }
    }
}

impl Wake for Backlog {
    fn wake(self: Arc<Backlog>) {
        self.set(&mut self.traffic.state.lock(), true);
        self.task.wake();
    }
}

/// A request body that reports to the [`Traffic`] of its connection.
pub(crate) struct CountedBody {
    body: Body,
    backlog: Arc<Backlog>,
    waker: Waker,
}

impl CountedBody {
    pub(crate) fn new(body: Body, traffic: Arc<Traffic>) -> CountedBody {
        traffic.state.lock().backlogs += 1;
        let backlog = Backlog {
            traffic,
            is_counted: true.into(),
            is_eager: false.into(),
            task: AtomicWaker::new(),
        };
        let backlog = Arc::new(backlog);
        CountedBody { body, waker: backlog.clone().into(), backlog }
    }

    pub(crate) fn set_eager(&self, is_eager: bool) {
        let backlog = &*self.backlog;
        if backlog.is_eager.load(Relaxed) == is_eager {
            return;
        }
        let state = &mut *backlog.traffic.state.lock();
        let is_counted = backlog.is_counted.load(Relaxed);
        backlog.set(state, false);
        backlog.is_eager.store(is_eager, Relaxed);
        backlog.set(state, is_counted);
        // The connection may be waiting for this body.
        state.take(0);
    }

    /// Returns `None` at the end of the body. Trailers are ignored.
    pub(crate) fn poll_data(&mut self, task: &Waker) -> Poll<Result<Option<Bytes>, Status>> {
        self.backlog.task.register(task);
        let frame = Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(&self.waker))?;
        let data = frame.map(|frame| frame?.into_data().ok());
        let mut state = self.backlog.traffic.state.lock();
        self.backlog.set(&mut state, data.is_ready());
        state.take(if let Poll::Ready(Some(data)) = &data { data.len() } else { 0 });
        data.map(Ok)
    }
}

impl Drop for CountedBody {
    fn drop(&mut self) {
        self.set_eager(false);
        let mut state = self.backlog.traffic.state.lock();
        state.backlogs -= usize::from(self.backlog.is_counted.swap(true, Relaxed));
        state.take(0);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::account::{Accounts, CallerId};

    pub(crate) fn traffic() -> Arc<Traffic> {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let accounts = Accounts::new(Default::default(), log);
        Traffic::new(accounts.get(CallerId::Name(String::new()), Default::default()))
    }

    async fn check(traffic: &Traffic, times: u32) -> Option<Exceeded> {
        let mut outcome = None;
        for _ in 0..times {
            tokio::spawn(async {}).await.unwrap();
            outcome = outcome.or(traffic.check(false));
        }
        outcome
    }

    #[tokio::test]
    async fn a_stalled_network_thread_is_not_held_against_its_callers() {
        let traffic = traffic();
        traffic.add_unsent(100);
        assert!((0..100).all(|_| traffic.check(true).is_none()));
        assert_eq!(check(&traffic, CHECKS_MAX).await, Some(Exceeded::SlowResponse));
    }

    #[tokio::test]
    async fn watches_may_pause_until_they_leave_no_room_for_others() {
        let traffic = traffic();
        let pause = |bytes| {
            traffic.add_paused(bytes);
            traffic.account.lasting_memory().count(bytes)
        };
        let _first = pause(40 << 20);
        assert_eq!(check(&traffic, 100).await, None);
        let _second = pause(40 << 20);
        assert_eq!(check(&traffic, CHECKS_MAX).await, Some(Exceeded::SlowResponse));
    }

    #[tokio::test]
    async fn the_headers_of_each_request_have_their_own_time() {
        let traffic = traffic();
        for _ in 0..2 {
            traffic.forget_unclaimed();
            assert_eq!(check(&traffic, 100).await, None, "the connection is idle");
            traffic.count_read(10);
            assert_eq!(check(&traffic, CHECKS_MAX).await, None);
        }
        traffic.count_read(1);
        assert_eq!(check(&traffic, 1).await, Some(Exceeded::SlowHeaders));
    }
}
