//! What each caller uses of a server, over all its connections.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use security::CallerLimits;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::exceeded::Exceeded;
use super::memory::{Fraction, MemoryLimits, Pool, Reservation, Share};
use super::progress::{CHECK_INTERVAL, SHORT_CHECKS_MAX};
use super::queue::MemoryQueue;
use super::rate::Rate;
use super::retries::Retries;
use crate::refusals::Refusals;

/// Connections with the same id share their limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerId {
    /// A client with this common name in its certificate.
    Name(String),
    /// A client without a name.
    Address(IpAddr),
    /// A client whose calls another scheduler forwards on this connection.
    Forwarded(SocketAddr),
    /// A store or scheduler.
    Server(IpAddr),
}

impl Display for CallerId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerId::Name(name) => write!(formatter, "{name:?}"),
            CallerId::Address(address) => address.fmt(formatter),
            CallerId::Forwarded(address) => write!(formatter, "a client through {address}"),
            CallerId::Server(address) => write!(formatter, "a server at {address}"),
        }
    }
}

/// What the accounts of a server have in common.
pub(crate) struct Shared {
    pub(super) limits: MemoryLimits,
    start: Instant,
    /// For how many more checks memory counts as short.
    short_checks: AtomicU32,
    pub(crate) refusals: Arc<Refusals>,
    delays: AtomicU64,
}

impl Shared {
    pub(crate) fn note_memory_short(&self) {
        self.short_checks.store(SHORT_CHECKS_MAX + 1, Relaxed);
    }

    pub(super) fn is_memory_short(&self) -> bool {
        self.short_checks.load(Relaxed) > 0
    }

    fn count_delay(&self) {
        self.delays.fetch_add(1, Relaxed);
    }

    fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }
}

/// For clients, or for servers.
struct Pools {
    calls: Arc<Pool>,
    queue: Arc<MemoryQueue>,
    /// Separate, so that the bytes of streams that wait cannot take the memory they wait for.
    unread: Arc<Pool>,
}

pub(crate) struct Accounts {
    pub(crate) shared: Arc<Shared>,
    clients: Pools,
    servers: Pools,
    open: Mutex<BTreeMap<CallerId, Arc<Account>>>,
}

impl Accounts {
    pub(crate) fn new(limits: MemoryLimits, log: slog::Logger) -> Accounts {
        let bytes = limits.pool_bytes;
        let pools = || Pools {
            calls: Pool::new(bytes),
            queue: Arc::default(),
            unread: Pool::new(bytes / 8),
        };
        let shared = Arc::new(Shared {
            limits,
            start: Instant::now(),
            short_checks: 0.into(),
            refusals: Refusals::new("limit exceeded", log),
            delays: 0.into(),
        });
        Accounts { shared, clients: pools(), servers: pools(), open: Mutex::default() }
    }

    /// Finds or opens an account. One that has other limits is replaced.
    pub(crate) fn get(&self, id: CallerId, limits: CallerLimits) -> Arc<Account> {
        let mut open = self.open.lock();
        if let Some(account) = open.get(&id).filter(|account| account.limits == limits) {
            return account.clone();
        }
        let pools = if matches!(id, CallerId::Server(_)) { &self.servers } else { &self.clients };
        let account = Arc::new(Account {
            id: id.clone(),
            limits,
            memory: pools.calls.share(),
            queue: pools.queue.clone(),
            retries: Retries::default(),
            unread: pools.unread.share(),
            calls: 0.into(),
            rate: Rate::default(),
            shared: self.shared.clone(),
        });
        open.insert(id, account.clone());
        account
    }

    /// To be called after each check of the connections. Forgets callers that have gone.
    pub(crate) fn tick(&self) {
        if self.shared.is_memory_short() {
            self.shared.short_checks.fetch_sub(1, Relaxed);
        }
        let now_ns = self.shared.now_ns();
        let mut open = self.open.lock();
        open.values().for_each(|account| account.retries.tick());
        open.retain(|_, account| Arc::strong_count(account) > 1 || !account.rate.is_unused(now_ns));
    }

    pub(crate) fn metrics(&self) -> [(&'static str, &'static str, u64); 3] {
        let used = |pools: &Pools| (pools.calls.used() + pools.unread.used()) as u64;
        [
            ("counter", "limit_refused", self.shared.refusals.count()),
            ("counter", "limit_delayed", self.shared.delays.load(Relaxed)),
            ("gauge", "call_memory_bytes", used(&self.clients) + used(&self.servers)),
        ]
    }
}

pub(crate) struct Account {
    pub(crate) id: CallerId,
    pub(crate) limits: CallerLimits,
    pub(super) memory: Arc<Share>,
    pub(super) queue: Arc<MemoryQueue>,
    pub(super) retries: Retries,
    /// Bytes that were read from sockets, and that no call has taken yet.
    pub(super) unread: Arc<Share>,
    pub(super) calls: AtomicUsize,
    rate: Rate,
    pub(super) shared: Arc<Shared>,
}

impl Account {
    /// Logs and counts a refusal.
    pub(crate) fn refuse(&self, what: &str, exceeded: Exceeded) {
        if exceeded == Exceeded::Memory {
            self.shared.note_memory_short();
        }
        self.shared.refusals.add(&self.id, what, &exceeded.to_string());
    }

    /// Adds to `memory` when it is its turn. Gives up after this many [`CHECK_INTERVAL`]s.
    pub(super) async fn wait_for_memory(
        &self,
        memory: &mut Reservation,
        more: usize,
        fraction: Fraction,
        checks: u32,
    ) -> bool {
        let Some(mut granted) = self.queue.join(memory, more, fraction) else { return false };
        let granted = self.wait_for_grant(&mut granted, checks).await;
        granted.map(|granted| memory.merge(granted)).is_some()
    }

    pub(super) async fn wait_for_grant(
        &self,
        granted: &mut oneshot::Receiver<Reservation>,
        checks: u32,
    ) -> Option<Reservation> {
        self.shared.count_delay();
        for _ in 0..checks {
            self.shared.note_memory_short();
            if let Ok(granted) = tokio::time::timeout(CHECK_INTERVAL, &mut *granted).await {
                return granted.ok();
            }
        }
        None
    }

    /// Counts requests, and waits until the rate allows them.
    pub(super) async fn pace(&self, requests: usize, delay_max: Duration) -> Result<(), Exceeded> {
        let (now_ns, max) = (self.shared.now_ns(), self.limits.requests_per_second.get());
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
