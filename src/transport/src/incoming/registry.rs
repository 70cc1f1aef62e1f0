//! Limits the number of connections, so that they do not use up the open files.
//!
//! When there are too many, the one that has been idle the longest is closed: gRPC clients connect
//! again when they have a request. Clients cannot take all places: the rest is for Raft links, and
//! for new connections until it is known what they are.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::caller::Caller;

/// Size of two pings, which idle connections exchange too. Requests, responses and the heartbeats
/// of other stores are larger.
const PING_BYTES_MAX: usize = 2 * 17;
/// A connection without requests for this long is idle.
const IDLE_MS: u64 = 1000;
/// Pause before the next attempt to accept, or to find an idle connection.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The open connections of all network threads.
pub(super) struct Registry {
    max: usize,
    start: Instant,
    state: Mutex<State>,
    closed: Notify,
    log: slog::Logger,
}

#[derive(Default)]
struct State {
    last_id: u64,
    open: BTreeMap<u64, Arc<Activity>>,
    /// The connections of clients, and when each was admitted.
    clients: BTreeMap<u64, u64>,
    warned: Option<Instant>,
}

/// What is known of a connection.
#[derive(Default)]
pub(super) struct Activity {
    /// Set after the handshake.
    pub(super) caller: OnceLock<Caller>,
    /// Time of the last request or response, in milliseconds since [`Registry::start`].
    used_ms: AtomicU64,
    closing: AtomicBool,
    pub(super) reader: AtomicWaker,
}

impl Activity {
    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.reader.wake();
    }
}

impl Registry {
    pub(super) fn new(max: usize, log: slog::Logger) -> Arc<Registry> {
        let (start, state, closed) = (Instant::now(), Mutex::default(), Notify::new());
        Arc::new(Registry { max, start, state, closed, log })
    }

    /// Waits for a place for a new connection.
    pub(super) async fn register(self: &Arc<Registry>) -> Registration {
        while self.state.lock().open.len() >= self.max {
            self.close_idlest("the connections have reached their limit");
            let _ = tokio::time::timeout(PAUSE, self.closed.notified()).await;
        }
        let activity = Arc::new(Activity { used_ms: self.now_ms().into(), ..Activity::default() });
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.open.insert(id, activity.clone());
        Registration { id, activity, registry: self.clone() }
    }

    /// Closes the connections of the callers that `select` chooses.
    pub(super) fn close_where(&self, select: impl Fn(&Caller) -> bool) {
        let state = self.state.lock();
        let selected = state.open.values().filter(|open| open.caller.get().is_some_and(&select));
        selected.for_each(|open| open.close());
    }

    /// Closes an idle connection: one without a handshake first, else the one idle the longest.
    pub(super) fn close_idlest(&self, reason: &str) {
        let mut state = self.state.lock();
        self.warn(&mut state, reason);
        self.close_idlest_of(state.open.values());
    }

    /// Returns whether a place is about to become free.
    fn close_idlest_of<'a>(&self, open: impl Iterator<Item = &'a Arc<Activity>> + Clone) -> bool {
        if open.clone().any(|activity| activity.is_closing()) {
            return true;
        }
        let now_ms = self.now_ms();
        let used_ms = |activity: &Activity| activity.used_ms.load(Ordering::Relaxed);
        let idle = open.filter(|activity| now_ms >= used_ms(activity) + IDLE_MS);
        let idlest = idle.min_by_key(|idle| (idle.caller.get().is_some(), used_ms(idle)));
        idlest.inspect(|idlest| idlest.close()).is_some()
    }

    /// Gives a connection one of the places for clients. `None`: one may become free soon.
    fn try_admit(&self, id: u64) -> Option<bool> {
        let (mut state, now_ms) = (self.state.lock(), self.now_ms());
        if state.clients.len() < self.max - self.max / 8 {
            state.clients.insert(id, now_ms);
            return Some(true);
        }
        self.warn(&mut state, "the connections of clients have reached their limit");
        // New connections may turn out to be idle. If most are known to be in use, waiting would
        // only keep Raft links from their places.
        let new = state.clients.values().filter(|since| now_ms < **since + 2 * IDLE_MS).count();
        let is_freed = self.close_idlest_of(state.clients.keys().map(|id| &state.open[id]));
        (!is_freed && 2 * new < state.clients.len()).then_some(false)
    }

    fn warn(&self, state: &mut State, reason: &str) {
        if state.warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.warned = Some(Instant::now());
            slog::warn!(self.log, "idle connections are closed: raise the limit of open files";
                "reason" => reason, "connections" => state.open.len(), "max" => self.max);
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The place of a connection, until it is dropped.
pub(super) struct Registration {
    id: u64,
    pub(super) activity: Arc<Activity>,
    registry: Arc<Registry>,
}

impl Registration {
    /// Returns false if all places for clients are in use.
    pub(super) async fn admit_client(&self) -> bool {
        loop {
            self.mark_used();
            if let Some(is_admitted) = self.registry.try_admit(self.id) {
                return is_admitted;
            }
            let _ = tokio::time::timeout(PAUSE, self.registry.closed.notified()).await;
        }
    }

    /// Notes that these many bytes were read or written.
    pub(super) fn count(&self, bytes: usize) {
        if bytes > PING_BYTES_MAX {
            self.mark_used();
        }
    }

    fn mark_used(&self) {
        self.activity.used_ms.store(self.registry.now_ms(), Ordering::Relaxed);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut state = self.registry.state.lock();
        state.open.remove(&self.id);
        state.clients.remove(&self.id);
        self.registry.closed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// A registry of eight places, with seven clients that connected a minute ago.
    async fn full() -> (Arc<Registry>, Vec<Registration>) {
        let mut registry = Registry::new(8, slog::Logger::root(slog::Discard, slog::o!()));
        Arc::get_mut(&mut registry).unwrap().start -= Duration::from_secs(60);
        let mut clients = Vec::new();
        for _ in 0..7 {
            let client = registry.register().await;
            registry.state.lock().clients.insert(client.id, 0);
            // In use, however long the test takes.
            client.activity.used_ms.store(u64::MAX / 2, Ordering::Relaxed);
            clients.push(client);
        }
        (registry, clients)
    }

    #[tokio::test]
    async fn a_new_client_replaces_the_one_that_is_idle_the_longest() {
        let (registry, mut clients) = full().await;
        for (client, used_ms) in clients.iter().zip(0..3) {
            client.activity.used_ms.store(used_ms, Ordering::Relaxed);
        }
        clients[0].count(100);
        clients[1].count(17);
        let new = registry.register().await;
        assert_eq!(new.admit_client().now_or_never(), None);
        assert!(clients.remove(1).activity.is_closing(), "a ping does not count as use");
        assert!(new.admit_client().await);
        assert!(clients.iter().all(|client| !client.activity.is_closing()));
    }

    #[tokio::test]
    async fn active_clients_leave_a_place_for_raft_links() {
        let (registry, _clients) = full().await;
        assert_eq!(registry.register().await.admit_client().now_or_never(), Some(false));
        assert!(registry.register().now_or_never().is_some());
    }
}
