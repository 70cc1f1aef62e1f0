//! Limits the number of connections, so that they use up neither the open files nor the memory.
//!
//! When there are too many, the one that has been idle the longest is closed: gRPC clients connect
//! again when they have a request. A quiet connection with an open call, such as a watch, is closed
//! only if no other is idle, and never for a caller that has more connections than its own.
//!
//! Clients cannot take all places: the rest is for servers, and for new connections until it is
//! known what they are. Nor can one client: while all places are in use, the caller with the most
//! gives one up to a caller with less than half as many.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use security::CallerLimits;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::caller::Caller;
use crate::account::lasting::LastingMemory;
use crate::account::traffic::{PING_BYTES_MAX, Traffic};
use crate::account::{Account, CallerId};
use crate::refusals::Exceeded;

/// A connection without requests for this long is idle.
const IDLE_MS: u64 = 1000;
/// Connections whose caller is not known yet; further ones wait in the listen queue.
const HANDSHAKES_MAX: usize = 1024;
/// Pause before the next attempt to accept, or to find an idle connection.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The task of a connection, and the buffers of TLS and HTTP.
const CONNECTION_BYTES: usize = 32 << 10;
/// This many connections of each caller do not count against its memory. Otherwise the connections
/// of a large fleet would take the memory for its requests.
const UNCOUNTED_CONNECTIONS_MAX: usize = 4096;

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
    clients: BTreeMap<u64, Client>,
    by_caller: BTreeMap<CallerId, CallerConnections>,
    warned: Option<Instant>,
}

/// An admitted connection of a client.
struct Client {
    traffic: Arc<Traffic>,
    admitted_ms: u64,
}

impl Client {
    fn has_open_call(&self) -> bool {
        self.traffic.calls.load(Ordering::Relaxed) > 0
    }
}

/// The admitted connections of one caller.
struct CallerConnections {
    ids: BTreeSet<u64>,
    memory: LastingMemory,
}

/// The memory that counts for this many connections of a caller. If the access file limits their
/// number, that takes the place of the limit of memory.
fn counted_bytes(account: &Account, connections: usize) -> usize {
    if account.limits.connections_max != CallerLimits::UNLIMITED.connections_max {
        return 0;
    }
    connections.saturating_sub(UNCOUNTED_CONNECTIONS_MAX) * CONNECTION_BYTES
}

impl State {
    /// Returns false if the caller has no memory for another connection.
    fn try_add_client(&mut self, id: u64, traffic: &Arc<Traffic>, now_ms: u64) -> bool {
        let account = &traffic.account;
        let first = || CallerConnections { ids: BTreeSet::new(), memory: account.lasting_memory() };
        let own = self.by_caller.entry(account.id.clone()).or_insert_with(first);
        if !own.memory.try_resize(counted_bytes(account, own.ids.len() + 1)) {
            return false;
        }
        own.ids.insert(id);
        self.clients.insert(id, Client { traffic: traffic.clone(), admitted_ms: now_ms });
        true
    }

    fn remove(&mut self, id: u64) {
        self.open.remove(&id);
        self.handshakes.remove(&id);
        let Some(client) = self.clients.remove(&id) else { return };
        let account = &client.traffic.account;
        if let Some(own) = self.by_caller.get_mut(&account.id) {
            own.ids.remove(&id);
            own.memory.try_resize(counted_bytes(account, own.ids.len()));
            if own.ids.is_empty() {
                self.by_caller.remove(&account.id);
            }
        }
    }

    fn connections_of(&self, caller: &CallerId) -> usize {
        self.by_caller.get(caller).map_or(0, |own| own.ids.len())
    }

    /// If a client's connection has an open call, returns the number of its caller's connections.
    fn connections_beside_call(&self, id: u64) -> Option<usize> {
        let client = self.clients.get(&id).filter(|client| client.has_open_call())?;
        Some(self.connections_of(&client.traffic.account.id))
    }

    /// Closes a connection to make room. Logs it if that ends a call.
    fn evict(&self, id: u64, reason: Exceeded) {
        self.open[&id].close();
        if let Some(client) = self.clients.get(&id).filter(|client| client.has_open_call()) {
            client.traffic.account.refuse("a connection with an open call is closed", reason);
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

    pub(super) async fn until_closing(&self) {
        let closing = |context: &mut Context<'_>| {
            self.reader.register(context.waker());
            if self.is_closing() { Poll::Ready(()) } else { Poll::Pending }
        };
        std::future::poll_fn(closing).await;
    }

    /// Returns `None` until the handshake has ended.
    fn is_of_server(&self) -> Option<bool> {
        Some(self.caller.get()?.0.kind.is_of_server())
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
            self.close_idlest_of(&state, state.handshakes.iter(), 0, Exceeded::OpenFiles);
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
        // A connection that is not admitted yet soon ends, turns idle, or makes room for itself.
        let has_newcomers = state.open.iter().any(|(id, activity)| {
            !state.clients.contains_key(id) && activity.is_of_server() != Some(true)
        });
        let spared_below = if has_newcomers { usize::MAX } else { 0 };
        self.close_idlest_of(&state, state.open.keys(), spared_below, Exceeded::OpenFiles);
    }

    /// Returns whether a place is about to become free.
    ///
    /// Connections with an open call come after the others, those of the caller with the most
    /// connections first. They stay if their caller has fewer than `spared_below` connections.
    fn close_idlest_of<'a>(
        &self,
        state: &State,
        ids: impl Iterator<Item = &'a u64>,
        spared_below: usize,
        reason: Exceeded,
    ) -> bool {
        let now_ms = self.now_ms();
        let mut idle = Vec::new();
        for &id in ids {
            let activity = &state.open[&id];
            if activity.is_closing() {
                return true;
            }
            let used_ms = activity.used_ms.load(Ordering::Relaxed);
            let beside_call = state.connections_beside_call(id);
            if now_ms >= used_ms + IDLE_MS && beside_call.is_none_or(|own| own >= spared_below) {
                idle.push((activity.is_of_server(), beside_call.map(Reverse), used_ms, id));
            }
        }
        idle.into_iter().min().inspect(|(.., id)| state.evict(*id, reason)).is_some()
    }

    /// Gives a connection one of the places for clients. `None`: one may become free soon.
    fn try_admit(&self, id: u64, traffic: &Arc<Traffic>) -> Option<Result<(), Exceeded>> {
        let mut state = self.state.lock();
        let caller = &traffic.account.id;
        let max = traffic.account.limits.connections_max.get();
        let own = state.connections_of(caller);
        let exceeded = if own >= max {
            Exceeded::Connections { max }
        } else if state.clients.len() >= self.max - self.max / 8 {
            self.warn(&mut state, "the connections of clients have reached their limit");
            return (!self.may_free_a_place(&state, own)).then_some(Err(Exceeded::OpenFiles));
        } else if state.try_add_client(id, traffic, self.now_ms()) {
            return Some(Ok(()));
        } else {
            Exceeded::ConnectionMemory
        };
        let is_freed =
            self.close_idlest_of(&state, state.by_caller[caller].ids.iter(), 0, exceeded);
        (!is_freed).then_some(Err(exceeded))
    }

    /// Closes the connection of some client, for a caller that has `own` connections. Returns
    /// whether it is worth waiting for a place.
    fn may_free_a_place(&self, state: &State, own: usize) -> bool {
        if self.close_idlest_of(state, state.clients.keys(), own, Exceeded::OpenFiles) {
            return true;
        }
        let most = state.by_caller.values().map(|other| &other.ids).max_by_key(|ids| ids.len());
        if let Some(newest) = most.filter(|ids| ids.len() > 2 * own + 1).and_then(BTreeSet::last) {
            state.evict(*newest, Exceeded::OpenFiles);
            return true;
        }
        // New connections may turn out to be idle. If most are known to be in use, waiting would
        // only keep Raft links from their places.
        let now_ms = self.now_ms();
        let new = state.clients.values().filter(|client| now_ms < client.admitted_ms + 2 * IDLE_MS);
        2 * new.count() >= state.clients.len()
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

    /// Waits for a place for a client.
    pub(super) async fn admit_client(&self, traffic: &Arc<Traffic>) -> Result<(), Exceeded> {
        loop {
            self.mark_used();
            if let Some(outcome) = self.registry.try_admit(self.id, traffic) {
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
    use std::num::NonZero;

    use futures::FutureExt;
    use tonic::codegen::http::Uri;

    use super::*;
    use crate::MemoryLimits;
    use crate::account::Accounts;
    use crate::call::Call;

    fn no_log() -> slog::Logger {
        slog::Logger::root(slog::Discard, slog::o!())
    }

    /// A registry that was started a minute ago.
    fn registry(max: usize) -> Arc<Registry> {
        let mut registry = Registry::new(max, no_log());
        Arc::get_mut(&mut registry).unwrap().start -= Duration::from_secs(60);
        registry
    }

    /// The traffic of a new connection of this caller, at a server of its own.
    fn of(name: &str, connections_max: usize) -> Arc<Traffic> {
        let connections_max = NonZero::new(connections_max).unwrap();
        let limits = CallerLimits { connections_max, ..CallerLimits::UNLIMITED };
        let accounts = Accounts::new(MemoryLimits::new(6 << 20, 0), no_log());
        Traffic::new(accounts.get(CallerId::Name(name.to_owned()), limits))
    }

    /// Adds a client that connected a minute ago. It is in use, however long the test takes.
    async fn add(registry: &Arc<Registry>, traffic: &Arc<Traffic>) -> Registration {
        let client = registry.register().await;
        assert!(registry.state.lock().try_add_client(client.id, traffic, 0));
        registry.state.lock().handshakes.remove(&client.id);
        client.activity.used_ms.store(u64::MAX / 2, Ordering::Relaxed);
        client
    }

    /// A registry of eight places, with seven connections of the caller `a`.
    async fn full() -> (Arc<Registry>, Vec<Registration>) {
        let registry = registry(8);
        let mut clients = Vec::new();
        for _ in 0..7 {
            clients.push(add(&registry, &of("a", 99)).await);
        }
        (registry, clients)
    }

    fn open_call(traffic: &Arc<Traffic>) -> Call {
        Call::new(traffic.account.clone(), traffic.clone(), Uri::from_static("/v3/watch"))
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
        assert_eq!(new.admit_client(&of("a", 99)).now_or_never(), None);
        assert!(clients.remove(1).activity.is_closing(), "a ping does not count as use");
        assert!(new.admit_client(&of("a", 99)).await.is_ok());
        assert!(clients.iter().all(|client| !client.activity.is_closing()));
    }

    #[tokio::test]
    async fn open_calls_are_ended_last_and_at_the_caller_with_the_most_connections() {
        let registry = registry(8);
        let traffic = ["modest", "a", "a", "a", "a", "a", "a"].map(|name| of(name, 99));
        let _calls = [0, 1].map(|index| open_call(&traffic[index]));
        drop(open_call(&traffic[2]));
        let mut clients = Vec::new();
        for own in &traffic {
            clients.push(add(&registry, own).await);
        }
        for (client, used_ms) in clients.iter().zip(0..3) {
            client.activity.used_ms.store(used_ms, Ordering::Relaxed);
        }
        for (index, newcomer, logged) in [(2, "a", 0), (1, "other", 1)] {
            let new = registry.register().await;
            assert_eq!(new.admit_client(&of(newcomer, 99)).now_or_never(), None);
            assert!(clients[index].activity.is_closing());
            assert_eq!(traffic[index].account.shared.refusals.count(), logged);
            drop(new);
            clients[index] = add(&registry, &of("a", 99)).await;
        }
        let new = registry.register().await;
        let refused = new.admit_client(&of("a", 99)).now_or_never();
        assert_eq!(refused, Some(Err(Exceeded::OpenFiles)));
        assert!(!clients[0].activity.is_closing());
    }

    #[tokio::test]
    async fn only_its_memory_limits_the_connections_of_a_caller_without_a_named_limit() {
        let registry = registry(usize::MAX);
        let traffic = of("balancer", usize::MAX);
        let pool = &traffic.account.memory.pool;
        let mut clients = Vec::new();
        for _ in 0..UNCOUNTED_CONNECTIONS_MAX + (3 << 20) / CONNECTION_BYTES {
            clients.push(add(&registry, &traffic).await);
        }
        assert_eq!(pool.used(), 3 << 20);
        let new = registry.register().await;
        assert_eq!(new.admit_client(&traffic).await, Err(Exceeded::ConnectionMemory));

        clients[9].activity.used_ms.store(0, Ordering::Relaxed);
        assert_eq!(new.admit_client(&traffic).now_or_never(), None);
        assert!(clients.remove(9).activity.is_closing());
        assert_eq!(new.admit_client(&traffic).await, Ok(()));
        clients.truncate(UNCOUNTED_CONNECTIONS_MAX - 1);
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test]
    async fn a_caller_with_all_places_gives_one_up_to_another() {
        let (registry, mut clients) = full().await;
        let new = registry.register().await;
        assert_eq!(new.admit_client(&of("a", 7)).await, Err(Exceeded::Connections { max: 7 }));
        assert_eq!(new.admit_client(&of("other", 7)).now_or_never(), None);
        assert!(clients.pop().unwrap().activity.is_closing());
        assert_eq!(new.admit_client(&of("other", 7)).await, Ok(()));
        drop((clients, new));
        assert!(registry.state.lock().by_caller.is_empty());
    }

    #[tokio::test]
    async fn a_silent_connection_gives_its_handshake_up_to_a_new_one() {
        let registry = registry(usize::MAX);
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
            registry.register().await.admit_client(&of("a", 99)).now_or_never(),
            Some(Err(Exceeded::OpenFiles))
        );
        assert!(registry.register().now_or_never().is_some());
    }
}
