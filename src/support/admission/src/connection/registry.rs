//! Limits the number of connections, so that they do not use up the open files.
//!
//! When there are too many, the one that has been idle the longest is closed: gRPC clients connect
//! again when they have a request. Clients cannot take all places: the rest is for servers, and
//! for new connections until it is known what they are. Nor can one client: while all places are
//! in use, the caller with the most gives one up to a caller with less than half as many.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::caller::Caller;
use crate::account::CallerId;
use crate::account::traffic::PING_BYTES_MAX;
use crate::refusals::Exceeded;

/// A connection without requests for this long is idle.
const IDLE_MS: u64 = 1000;
/// Connections whose caller is not known yet; further ones wait in the listen queue.
const HANDSHAKES_MAX: usize = 1024;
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
    handshakes: BTreeSet<u64>,
    /// The connections of clients: whose each is, and when it was admitted.
    clients: BTreeMap<u64, (CallerId, u64)>,
    by_caller: BTreeMap<CallerId, BTreeSet<u64>>,
    warned: Option<Instant>,
}

impl State {
    fn add_client(&mut self, id: u64, caller: &CallerId, now_ms: u64) {
        self.clients.insert(id, (caller.clone(), now_ms));
        self.by_caller.entry(caller.clone()).or_default().insert(id);
    }

    fn remove(&mut self, id: u64) {
        self.open.remove(&id);
        self.handshakes.remove(&id);
        if let Some((caller, _)) = self.clients.remove(&id)
            && let Some(own) = self.by_caller.get_mut(&caller)
        {
            own.remove(&id);
            if own.is_empty() {
                self.by_caller.remove(&caller);
            }
        }
    }
}

/// What is known of a connection.
#[derive(Default)]
pub(super) struct Activity {
    /// The caller is set after the handshake.
    caller: OnceLock<Caller>,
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
        let start = Instant::now();
        let state = Mutex::default();
        let closed = Notify::new();
        Arc::new(Registry { max, start, state, closed, log })
    }

    /// Waits for a place for a new connection.
    pub(super) async fn register(self: &Arc<Registry>) -> Registration {
        while !self.make_room() {
            let _ = tokio::time::timeout(PAUSE, self.closed.notified()).await;
        }
        let activity = Arc::new(Activity { used_ms: self.now_ms().into(), ..Activity::default() });
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.open.insert(id, activity.clone());
        state.handshakes.insert(id);
        Registration { id, activity, registry: self.clone() }
    }

    /// Returns whether there is a place for a new connection. If not, closes an idle one.
    fn make_room(&self) -> bool {
        let state = self.state.lock();
        if state.open.len() >= self.max {
            drop(state);
            self.close_idlest("the connections have reached their limit");
            return false;
        }
        let has_room = state.handshakes.len() < HANDSHAKES_MAX;
        if !has_room {
            self.close_idlest_of(state.handshakes.iter().map(|id| &state.open[id]));
        }
        has_room
    }

    /// Closes the connections of the callers that `select` chooses.
    pub(super) fn close_where(&self, select: impl Fn(&Caller) -> bool) {
        let state = self.state.lock();
        let selected = state.open.values().filter(|open| open.caller.get().is_some_and(&select));
        selected.for_each(|open| open.close());
    }

    /// Closes an idle connection: one without a handshake first, one of a server last.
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
        let of_server = |idle: &Activity| Some(idle.caller.get()?.0.kind.is_of_server());
        let idlest = idle.min_by_key(|idle| (of_server(idle), used_ms(idle)));
        idlest.inspect(|idlest| idlest.close()).is_some()
    }

    /// Gives a connection one of the places for clients. `None`: one may become free soon.
    fn try_admit(&self, id: u64, caller: &CallerId, max: usize) -> Option<Result<(), Exceeded>> {
        let mut state = self.state.lock();
        let now_ms = self.now_ms();
        let own = state.by_caller.get(caller).map_or(0, BTreeSet::len);
        if own >= max {
            let is_freed =
                self.close_idlest_of(state.by_caller[caller].iter().map(|id| &state.open[id]));
            return (!is_freed).then_some(Err(Exceeded::Connections { max }));
        }
        if state.clients.len() < self.max - self.max / 8 {
            state.add_client(id, caller, now_ms);
            return Some(Ok(()));
        }
        self.warn(&mut state, "the connections of clients have reached their limit");
        if self.close_idlest_of(state.clients.keys().map(|id| &state.open[id])) {
            return None;
        }
        let most = state.by_caller.values().max_by_key(|ids| ids.len());
        if let Some(newest) = most.filter(|ids| ids.len() > 2 * own + 1).and_then(BTreeSet::last) {
            state.open[newest].close();
            return None;
        }
        // New connections may turn out to be idle. If most are known to be in use, waiting would
        // only keep Raft links from their places.
        let new = state.clients.values().filter(|(_, since)| now_ms < since + 2 * IDLE_MS).count();
        (2 * new < state.clients.len()).then_some(Err(Exceeded::OpenFiles))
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
    /// Ends the handshake.
    pub(super) fn identify(&self, caller: Caller) -> Caller {
        self.registry.state.lock().handshakes.remove(&self.id);
        self.activity.caller.get_or_init(|| caller).clone()
    }

    /// Waits for a place for a client that may have `max` connections.
    pub(super) async fn admit_client(&self, caller: &CallerId, max: usize) -> Result<(), Exceeded> {
        loop {
            self.mark_used();
            if let Some(outcome) = self.registry.try_admit(self.id, caller, max) {
                return outcome;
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
        self.registry.state.lock().remove(self.id);
        self.registry.closed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const CALLER: CallerId = CallerId::Name(String::new());

    /// A registry of eight places, with seven clients that connected a minute ago.
    async fn full() -> (Arc<Registry>, Vec<Registration>) {
        let mut registry = Registry::new(8, slog::Logger::root(slog::Discard, slog::o!()));
        Arc::get_mut(&mut registry).unwrap().start -= Duration::from_secs(60);
        let mut clients = Vec::new();
        for _ in 0..7 {
            let client = registry.register().await;
            registry.state.lock().add_client(client.id, &CALLER, 0);
            // The connection counts as in use, however long the test takes.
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
        assert_eq!(new.admit_client(&CALLER, 99).now_or_never(), None);
        assert!(clients.remove(1).activity.is_closing(), "a ping does not count as use");
        assert!(new.admit_client(&CALLER, 99).await.is_ok());
        assert!(clients.iter().all(|client| !client.activity.is_closing()));
    }

    #[tokio::test]
    async fn a_caller_with_all_places_gives_one_up_to_another() {
        let (registry, mut clients) = full().await;
        let new = registry.register().await;
        let other = CallerId::Name("other".to_owned());
        assert_eq!(new.admit_client(&CALLER, 7).await, Err(Exceeded::Connections { max: 7 }));
        assert_eq!(new.admit_client(&other, 7).now_or_never(), None);
        assert!(clients.pop().unwrap().activity.is_closing());
        assert_eq!(new.admit_client(&other, 7).await, Ok(()));
        drop((clients, new));
        assert!(registry.state.lock().by_caller.is_empty());
    }

    #[tokio::test]
    async fn a_silent_connection_gives_its_handshake_up_to_a_new_one() {
        let mut registry = Registry::new(usize::MAX, slog::Logger::root(slog::Discard, slog::o!()));
        Arc::get_mut(&mut registry).unwrap().start -= Duration::from_secs(60);
        let silent = (0..HANDSHAKES_MAX).map(|_| registry.register().now_or_never().unwrap());
        let mut silent: Vec<Registration> = silent.collect();
        silent[5].activity.used_ms.store(0, Ordering::Relaxed);
        assert!(!registry.make_room());
        assert!(silent.remove(5).activity.is_closing());
        assert!(registry.make_room());
    }

    #[tokio::test]
    async fn active_clients_leave_a_place_for_raft_links() {
        let (registry, _clients) = full().await;
        assert_eq!(
            registry.register().await.admit_client(&CALLER, 99).now_or_never(),
            Some(Err(Exceeded::OpenFiles))
        );
        assert!(registry.register().now_or_never().is_some());
    }
}
