//! State that all calls of a client share: region cache, write sessions, settings, unresponsive
//! stores.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use proto::ids::{RegionId, StoreId};
use proto::metapb::{Peer, PeerRole, Region};

use super::backoff::{Backoff, Jitter};
use super::cache::RegionCache;
use super::contention::ContendedKeys;
use super::session::SessionPool;
use super::space_waits::SpaceWaits;
use super::time::Instant;
use super::txn_status::TxnStatusCache;

/// Timeouts and the write mode of a client's calls.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Total time of a call, all retries included.
    pub budget: Duration,
    /// The longest time that an attempt waits before the other peers of its region are asked who
    /// leads. While they know no other leader, the attempt may use the whole budget.
    pub attempt_timeout: Duration,
    /// First backoff between attempts; it doubles up to `backoff_max`.
    pub backoff_min: Duration,
    /// Longest backoff between attempts.
    pub backoff_max: Duration,
    /// How long a store that did not respond is avoided, if another store may serve the request.
    pub suspicion: Duration,
    /// How long the locks of a small commit live without a heartbeat.
    pub commit_lock_ttl: Duration,
    /// How long pessimistic locks live, and all locks after a heartbeat.
    pub lock_ttl: Duration,
    /// Whether a retried write may be applied twice.
    pub write_mode: WriteMode,
    /// The client without a certificate for which a relay makes the calls. Stores use the address
    /// as the name of the caller.
    #[doc(hidden)]
    pub relayed_for: Option<IpAddr>,
    /// The part of the budget for which the caller of a node waits. After it, a call neither waits
    /// for a lock nor repeats a request that was refused. But it finishes what it has sent.
    #[doc(hidden)]
    pub patience: Option<Duration>,
}

impl Settings {
    /// The time for which a call keeps trying.
    pub(crate) fn trying_time(&self) -> Duration {
        self.patience.map_or(self.budget, |patience| patience.min(self.budget))
    }

    /// When a call with this deadline stops trying.
    pub(crate) fn end_of_trying(&self, deadline: Instant) -> Instant {
        deadline - (self.budget - self.trying_time())
    }
}

/// How writes to raw keys are retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// Writes use a session: they are retried until the budget is used up, and applied once.
    ExactlyOnce,
    /// Writes use no session: they are not retried once they may have been applied. A lost response
    /// is `Undetermined`.
    Plain,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            budget: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(4),
            backoff_max: Duration::from_millis(100),
            suspicion: Duration::from_millis(300),
            commit_lock_ttl: Duration::from_secs(3),
            lock_ttl: Duration::from_secs(20),
            write_mode: WriteMode::ExactlyOnce,
            relayed_for: None,
            patience: None,
        }
    }
}

/// State that all calls of a client share.
#[derive(Debug)]
pub struct Core {
    /// Known regions and their presumed leaders.
    pub regions: RegionCache,
    /// Sessions for exactly-once writes.
    pub sessions: SessionPool,
    /// Timeouts and the write mode.
    pub settings: Settings,
    /// Outcomes of other clients' transactions, as far as they are known.
    pub txn_statuses: TxnStatusCache,
    pub(crate) contended: ContendedKeys,
    pub(crate) space_waits: SpaceWaits,
    pub(super) unresponsive: UnresponsiveStores,
    /// The scheduler did not respond lately. Until this time it is not asked about regions that are
    /// in the cache.
    pub(super) scheduler_down_until: Instant,
    /// When another server last answered while a store was silent.
    pub(crate) others_answered_at: Instant,
    jitter: Jitter,
}

impl Core {
    /// A core with empty caches; `seed` determines the backoff jitter.
    pub fn new(settings: Settings, seed: u64) -> Self {
        Core {
            regions: RegionCache::default(),
            sessions: SessionPool::default(),
            settings,
            txn_statuses: TxnStatusCache::default(),
            contended: ContendedKeys::default(),
            space_waits: SpaceWaits::default(),
            unresponsive: UnresponsiveStores::default(),
            scheduler_down_until: Instant(0),
            others_answered_at: Instant(0),
            jitter: Jitter::new(seed),
        }
    }

    /// Puts region descriptions into the cache, with their leaders if known. Returns how many were
    /// accepted: outdated ones are not. A region that takes over keys of another one also takes
    /// over its sessions, as it does on the stores.
    pub fn update_regions(
        &mut self,
        regions: impl IntoIterator<Item = (Region, Option<Peer>)>,
    ) -> usize {
        let regions: Vec<_> = regions.into_iter().collect();
        // The sessions are inherited before any region is inserted: after a split one of the parts
        // keeps the id, and inserting it would drop the old route that the other parts inherit
        // from.
        for (region, _) in &regions {
            for other in self.regions.predecessors(region) {
                self.sessions.inherit(other, RegionId::from(region.id));
            }
        }
        let inserted =
            regions.into_iter().map(|(region, leader)| self.regions.insert(region, leader));
        inserted.filter(|is_new| *is_new).count()
    }

    /// The next delay of `backoff`, with jitter.
    pub fn delay(&mut self, backoff: &mut Backoff) -> Duration {
        backoff.delay(&mut self.jitter)
    }
}

#[derive(Debug)]
struct Suspicion {
    until: Instant,
    /// The store was asked as a follower, which keeps requests while a leader is elected; or it
    /// had only the rest of a call's time, in which a new leader may not be ready.
    may_await_leader: bool,
}

/// Stores that did not respond lately, and until when each is avoided.
#[derive(Debug, Default)]
pub(super) struct UnresponsiveStores(BTreeMap<StoreId, Suspicion>);

impl UnresponsiveStores {
    /// Whether the peer's store is being avoided.
    pub(super) fn contains(&self, peer: &Peer, now: Instant) -> bool {
        self.0.get(&StoreId::from(peer.store_id)).is_some_and(|suspicion| now < suspicion.until)
    }

    /// Avoids `store` from `now` for `duration`.
    pub(super) fn add(
        &mut self,
        store: StoreId,
        now: Instant,
        duration: Duration,
        may_await_leader: bool,
    ) {
        let current = self.0.get(&store).filter(|suspicion| now < suspicion.until);
        let may_await_leader = may_await_leader && current.is_none_or(|old| old.may_await_leader);
        self.0.insert(store, Suspicion { until: now + duration, may_await_leader });
    }

    /// Called when another store has named a leader on `store`. Stops avoiding it, if it may only
    /// have waited for an election.
    pub(super) fn on_named_leader(&mut self, store: StoreId) {
        if self.0.get(&store).is_some_and(|suspicion| suspicion.may_await_leader) {
            self.remove(store);
        }
    }

    pub(super) fn remove(&mut self, store: StoreId) {
        self.0.remove(&store);
    }

    /// The peer to try next: the presumed leader, or else the voters in rotation (`attempt` counts
    /// up). Unresponsive stores are used only if there is no other.
    pub(super) fn choose_peer(
        &self,
        peers: &[Peer],
        leader: Option<Peer>,
        attempt: usize,
        now: Instant,
    ) -> Peer {
        if let Some(leader) = leader
            && !self.contains(&leader, now)
        {
            return leader;
        }
        let is_candidate =
            |peer: &&Peer| peer.role != PeerRole::Learner as i32 && !self.contains(peer, now);
        match peers.iter().filter(is_candidate).count() {
            0 => peers[attempt % peers.len()],
            n => *peers.iter().filter(is_candidate).nth(attempt % n).expect("counted"),
        }
    }
}
