//! What each caller uses of a server, over all its connections: calls, its [`Rate`], and its share
//! of the [`memory`]. [`traffic`] counts what the HTTP library buffers for a connection, and
//! [`progress`] finds transfers that are too slow. Connections and watchers hold [`lasting`]
//! memory.

pub(crate) mod lasting;
pub(crate) mod memory;
pub(crate) mod progress;
pub(crate) mod result_memory;
mod results;
pub(crate) mod retries;
pub(crate) mod traffic;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::Metric;
use parking_lot::Mutex;
use security::{CallerLimits, Principal};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::memory::{GRANT_INTERVAL, MemoryLimits, Pool, Reservation, Share};
use self::progress::CHECK_INTERVAL;
use self::results::ResultLines;
use self::retries::Retries;
use crate::refusals::{Exceeded, Refusals};

/// A read-only client may have this many bytes of rollback records written in a second, and those
/// of [`READER_BURST`] at once.
const READER_BYTES_PER_SECOND: u64 = 16 << 10;
const READER_BURST: Duration = Duration::from_secs(60);

/// Connections with the same id share their limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerId {
    /// A client with this common name in its certificate.
    Name(String),
    /// A client without a name.
    Address(IpAddr),
    /// A client whose calls another scheduler forwards on this connection.
    Forwarded(SocketAddr),
    /// A caller on whose behalf a server calls.
    Relayed(Principal),
    /// A store or scheduler.
    Server(IpAddr),
}

impl Display for CallerId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerId::Name(name) | CallerId::Relayed(Principal::Certified { name, .. }) => {
                write!(formatter, "{name:?}")
            }
            CallerId::Relayed(_) => formatter.write_str("relayed clients"),
            CallerId::Address(address) => address.fmt(formatter),
            CallerId::Forwarded(address) => write!(formatter, "a client through {address}"),
            CallerId::Server(address) => write!(formatter, "a server at {address}"),
        }
    }
}

impl CallerId {
    /// The name under which operators and other clients see the caller.
    fn name(&self) -> String {
        match self {
            CallerId::Name(name) | CallerId::Relayed(Principal::Certified { name, .. })
                if !name.is_empty() =>
            {
                name.clone()
            }
            CallerId::Relayed(Principal::OwnClient) => "etcd gateway".to_owned(),
            CallerId::Relayed(_) => "relayed clients".to_owned(),
            other => other.to_string(),
        }
    }
}

/// What the accounts of a server have in common.
pub(crate) struct Shared {
    pub(crate) limits: MemoryLimits,
    start: Instant,
    pub(crate) refusals: Arc<Refusals>,
    delays: AtomicU64,
}

impl Shared {
    fn count_delay(&self) {
        self.delays.fetch_add(1, Relaxed);
    }

    fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }
}

/// The pools of all clients, of all relayed callers, or of all servers.
struct Pools {
    calls: Arc<Pool>,
    /// This pool is separate, so that the bytes of waiting streams cannot take the memory for which
    /// those streams wait.
    unread: Arc<Pool>,
    /// Probes and renewals of leases use this pool when that of calls has no room.
    reserve: Arc<Pool>,
    /// The quota of [`lasting`] memory. What it grants also counts in `calls`.
    lasting: Arc<Pool>,
}

pub(crate) struct Accounts {
    pub(crate) shared: Arc<Shared>,
    clients: Pools,
    relayed: Pools,
    servers: Pools,
    open: Mutex<BTreeMap<CallerId, Arc<Account>>>,
}

impl Accounts {
    pub(crate) fn new(limits: MemoryLimits, log: slog::Logger) -> Accounts {
        let bytes = limits.pool_bytes;
        let pools = || Pools {
            calls: Pool::new(bytes),
            unread: Pool::new(bytes / 8),
            reserve: Pool::new(bytes / 64),
            lasting: Pool::new(bytes / 3 * 2),
        };
        let shared = Arc::new(Shared {
            limits,
            start: Instant::now(),
            refusals: Refusals::new("limit exceeded", log),
            delays: 0.into(),
        });
        Accounts {
            shared,
            clients: pools(),
            relayed: pools(),
            servers: pools(),
            open: Mutex::default(),
        }
    }

    /// Finds or opens an account. One that has other limits is replaced.
    pub(crate) fn get(&self, id: CallerId, limits: CallerLimits) -> Arc<Account> {
        let mut open = self.open.lock();
        if let Some(account) = open.get(&id).filter(|account| account.limits == limits) {
            return account.clone();
        }
        let pools = match id {
            CallerId::Server(_) => &self.servers,
            CallerId::Relayed(_) => &self.relayed,
            CallerId::Name(_) | CallerId::Address(_) | CallerId::Forwarded(_) => &self.clients,
        };
        let account = Arc::new(Account {
            name: id.name().into(),
            id: id.clone(),
            limits,
            memory: pools.calls.share(),
            retries: Retries::default(),
            result_lines: ResultLines::default(),
            unread: pools.unread.share(),
            reserve: pools.reserve.share(),
            lasting: pools.lasting.share(),
            calls: 0.into(),
            rate: Rate::default(),
            reader_writes: Rate::default(),
            attachment: Attachment::default(),
            shared: self.shared.clone(),
        });
        open.insert(id, account.clone());
        account
    }

    /// Forgets callers that have gone. Must be called after each check of the connections.
    pub(crate) fn tick(&self) {
        self.clients.calls.tick();
        self.relayed.calls.tick();
        self.servers.calls.tick();
        let now_ns = self.shared.now_ns();
        let mut open = self.open.lock();
        open.values().for_each(|account| account.retries.tick());
        open.retain(|_, account| {
            let rates = [&account.rate, &account.reader_writes];
            Arc::strong_count(account) > 1 || !rates.iter().all(|rate| rate.is_unused(now_ns))
        });
    }

    pub(crate) fn loan(&self) -> Reservation {
        self.clients.calls.share().count(0)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let used = |pools: &Pools| pools.calls.used() + pools.unread.used() + pools.reserve.used();
        used(&self.clients) + used(&self.relayed) + used(&self.servers)
    }

    pub(crate) fn metrics(&self) -> [Metric; 3] {
        [
            Metric::counter(
                "limit_refused",
                "Connections and calls refused or closed for a limit of their caller.",
                self.shared.refusals.count(),
            ),
            Metric::counter(
                "limit_delayed",
                "Calls and messages that waited for their rate or for memory.",
                self.shared.delays.load(Relaxed),
            ),
            Metric::gauge(
                "call_memory_bytes",
                "Memory reserved for calls, their requests and their responses.",
                self.memory_bytes() as u64,
            ),
        ]
    }
}

/// State that a service keeps with a connection or an account. A process uses one type for it.
#[derive(Default)]
pub(crate) struct Attachment(OnceLock<Box<dyn Any + Send + Sync>>);

impl Attachment {
    pub(crate) fn get<T: Any + Default + Send + Sync>(&self) -> &T {
        let attached = self.0.get_or_init(|| Box::new(T::default()));
        attached.downcast_ref().expect("all attachments have one type")
    }
}

pub(crate) struct Account {
    pub(crate) id: CallerId,
    pub(crate) name: Arc<str>,
    pub(crate) limits: CallerLimits,
    pub(crate) memory: Arc<Share>,
    pub(crate) retries: Retries,
    result_lines: ResultLines,
    /// Bytes that were read from sockets, and that no call has taken yet.
    pub(crate) unread: Arc<Share>,
    pub(crate) reserve: Arc<Share>,
    lasting: Arc<Share>,
    pub(crate) calls: AtomicUsize,
    rate: Rate,
    reader_writes: Rate,
    pub(crate) attachment: Attachment,
    pub(crate) shared: Arc<Shared>,
}

impl Account {
    /// Logs and counts a refusal.
    pub(crate) fn refuse(&self, what: &str, exceeded: Exceeded) {
        self.shared.refusals.add(&self.id, what, &exceeded.to_string());
    }

    /// Waits in the queue for memory. Gives up after this many [`CHECK_INTERVAL`]s.
    pub(crate) async fn wait_for_grant(
        &self,
        granted: &mut oneshot::Receiver<Reservation>,
        checks: u32,
    ) -> Option<Reservation> {
        self.shared.count_delay();
        for _ in 0..checks {
            self.memory.pool.note_short();
            if let Ok(granted) = tokio::time::timeout(CHECK_INTERVAL, &mut *granted).await {
                return granted.ok();
            }
        }
        None
    }

    /// Waits until a large request may grow. Gives up after this many [`CHECK_INTERVAL`]s.
    pub(crate) async fn wait_to_grow(&self, mut grow: impl FnMut() -> bool, checks: u32) -> bool {
        let end = Instant::now() + CHECK_INTERVAL * checks;
        if grow() {
            return true;
        }
        self.shared.count_delay();
        while Instant::now() < end {
            tokio::time::sleep(GRANT_INTERVAL).await;
            if grow() {
                return true;
            }
        }
        false
    }

    pub(crate) fn may_write_as_reader(&self, bytes: usize) -> bool {
        let now_ns = self.shared.now_ns();
        if self.reader_writes.delay(now_ns) > READER_BURST {
            self.refuse("a rollback", Exceeded::ReaderWrites { max: READER_BYTES_PER_SECOND });
            return false;
        }
        self.reader_writes.take(bytes, READER_BYTES_PER_SECOND, now_ns);
        true
    }

    /// Counts requests, and waits until the rate allows them.
    pub(crate) async fn pace(&self, requests: usize, delay_max: Duration) -> Result<(), Exceeded> {
        let now_ns = self.shared.now_ns();
        let max = self.limits.requests_per_second.get();
        let delay = self.rate.delay(now_ns);
        if delay > delay_max {
            return Err(Exceeded::Rate { max });
        }
        self.rate.take(requests, max, now_ns);
        if !delay.is_zero() {
            self.shared.count_delay();
            tokio::time::sleep(delay).await;
        }
        Ok(())
    }
}

/// The requests of one second may come at once.
const SECOND_NS: u64 = 1_000_000_000;

/// The rate of a caller's requests: a token bucket in one atomic number.
#[derive(Default)]
struct Rate {
    /// When the bucket is full again.
    full_at_ns: AtomicU64,
}

impl Rate {
    /// How long the next request must wait.
    fn delay(&self, now_ns: u64) -> Duration {
        Duration::from_nanos(self.full_at_ns.load(Relaxed).saturating_sub(now_ns + SECOND_NS))
    }

    /// Counts requests. They delay later ones only, so a batch of any size passes.
    fn take(&self, requests: usize, per_second: u64, now_ns: u64) {
        self.full_at_ns.fetch_max(now_ns, Relaxed);
        self.full_at_ns.fetch_add(requests as u64 * SECOND_NS / per_second, Relaxed);
    }

    fn is_unused(&self, now_ns: u64) -> bool {
        self.full_at_ns.load(Relaxed) <= now_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_those_of_one_second_wait() {
        let rate = Rate::default();
        let now = 60 * SECOND_NS;
        rate.take(100, 100, now);
        assert_eq!(rate.delay(now), Duration::ZERO);
        rate.take(50, 100, now);
        assert_eq!(rate.delay(now), Duration::from_millis(500));
        assert_eq!(rate.delay(now + SECOND_NS), Duration::ZERO);
        assert!(!rate.is_unused(now + SECOND_NS) && rate.is_unused(now + 2 * SECOND_NS));
    }
}
