//! The support that this store holds from the stores with which it shares regions, and the notices
//! that it sends to them.
//!
//! A new notice causes a ping at once, which carries only what was not sent before. The periodic
//! pings repeat all notices that are not acknowledged.
//!
//! A store that shares no region any more gets no pings. It then withdraws its support, which
//! frees its followers even if their releases were lost.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proto::ids::StoreId;
use proto::internalpb::{Notice, SupportRequest, SupportResponse};

use super::lease::{PingNumber, Support, SupportId};
use crate::config::{Config, ReadMode};
use crate::store_liveness::StoreLiveness;
use crate::time::Instant;

/// What the leaders here can expect of another store. It changes only with a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It has failed, or has answered no ping for an election timeout.
    #[default]
    Absent,
    Supporting(SupportId),
}

/// The notices for one store that it has not acknowledged.
#[derive(Debug, Default)]
struct NoticeQueue {
    notices: VecDeque<Notice>,
    /// The number of the first of them.
    first: u64,
    /// How many of them were sent.
    sent: usize,
}

impl NoticeQueue {
    fn acknowledge(&mut self, next: u64) {
        let count = usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let count = count.min(self.notices.len());
        self.notices.drain(..count);
        self.first += count as u64;
        self.sent = self.sent.saturating_sub(count);
    }
}

/// Another store, which this one pings.
#[derive(Debug, Default)]
struct Giver {
    holder_id: u64,
    shared_regions: usize,
    /// The support under the newest id.
    support: Option<Arc<Support>>,
    standing: Standing,
    /// For how many ticks it has been absent.
    absent_ticks: u64,
    queue: NoticeQueue,
}

impl Giver {
    fn standing_at(&self, tick: u64, config: &Config) -> Standing {
        let timeout_ticks = u64::from(config.election_timeout_ticks);
        match &self.support {
            Some(support) if tick < support.renewed_tick() + timeout_ticks => {
                Standing::Supporting(support.id())
            }
            _ => Standing::Absent,
        }
    }

    fn request(&mut self, number: PingNumber, config: &Config) -> SupportRequest {
        let queue = &mut self.queue;
        let sent = std::mem::replace(&mut queue.sent, queue.notices.len());
        SupportRequest {
            holder_id: self.holder_id,
            sent_ns: number.0,
            lease_ms: config.announced_lease_ms(),
            first_unacknowledged: queue.first,
            first_notice: queue.first + sent as u64,
            notices: queue.notices.range(sent..).copied().collect(),
            urgent: false,
        }
    }
}

#[derive(Debug)]
pub(crate) struct HeldSupport {
    givers: BTreeMap<StoreId, Giver>,
    /// The stores that get a ping with the next `StoreReady`, each once.
    due: Vec<StoreId>,
    last_holder_id: u64,
    last_ping: PingNumber,
    answers: u64,
}

impl HeldSupport {
    pub(crate) fn new(config: &Config) -> HeldSupport {
        let last_holder_id = config.process_id();
        let last_ping = PingNumber::default();
        HeldSupport {
            givers: BTreeMap::new(),
            due: Vec::new(),
            last_holder_id,
            last_ping,
            answers: 0,
        }
    }

    /// One more region here has a peer on `store`.
    pub(crate) fn share_region(&mut self, store: StoreId) {
        if let Some(giver) = self.givers.get_mut(&store) {
            giver.shared_regions += 1;
            return;
        }
        self.last_holder_id = self.last_holder_id.wrapping_add(1);
        let giver = Giver { holder_id: self.last_holder_id, shared_regions: 1, ..Giver::default() };
        self.givers.insert(store, giver);
        self.ping(store);
    }

    pub(crate) fn unshare_region(&mut self, store: StoreId) {
        if let Some(giver) = self.givers.get_mut(&store) {
            giver.shared_regions -= 1;
        }
    }

    /// The stores that get pings.
    pub(crate) fn stores(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.givers.keys().copied()
    }

    pub(crate) fn standing(&self, store: StoreId) -> Standing {
        self.givers.get(&store).map_or(Standing::Absent, |giver| giver.standing)
    }

    /// The absent stores, each with the ticks since it became so. A store that has only just begun
    /// to share a region has one interval of pings to answer.
    pub(crate) fn absent(&self, config: &Config) -> impl Iterator<Item = (StoreId, u64)> {
        let grace_ticks = u64::from(config.heartbeat_ticks);
        let all = self.givers.iter().map(|(store, giver)| (*store, giver.absent_ticks));
        all.filter(move |(_, ticks)| *ticks > grace_ticks)
    }

    /// The support of `store` under its newest id. It may have run out.
    pub(crate) fn of(&self, store: StoreId) -> Option<&Arc<Support>> {
        self.givers.get(&store)?.support.as_ref()
    }

    /// Sends a ping with the next `StoreReady`, if `store` shares a region.
    pub(crate) fn ping(&mut self, store: StoreId) {
        if self.givers.contains_key(&store) && !self.due.contains(&store) {
            self.due.push(store);
        }
    }

    pub(crate) fn notify(&mut self, store: StoreId, notice: Notice) {
        if let Some(giver) = self.givers.get_mut(&store) {
            giver.queue.notices.push_back(notice);
            self.ping(store);
        }
    }

    /// All pings that are sent from now on have higher numbers.
    pub(crate) fn last_ping(&self) -> PingNumber {
        self.last_ping
    }

    pub(crate) fn take_requests(
        &mut self,
        now: Instant,
        config: &Config,
    ) -> Vec<(StoreId, SupportRequest)> {
        self.last_ping = self.last_ping.next(now);
        let number = self.last_ping;
        let request = |store| Some((store, self.givers.get_mut(&store)?.request(number, config)));
        self.due.drain(..).filter_map(request).collect()
    }

    /// Takes over what a response grants. Returns the support, unless the response is outdated or
    /// answers no ping of this process.
    pub(crate) fn on_response(
        &mut self,
        store: StoreId,
        response: &SupportResponse,
        tick: u64,
        now: Instant,
        config: &Config,
    ) -> Option<Arc<Support>> {
        let giver = self.givers.get_mut(&store)?;
        let ping = PingNumber(response.sent_ns);
        if response.holder_id != giver.holder_id || ping > self.last_ping {
            return None;
        }
        let id = SupportId(response.support_id);
        let support = match &giver.support {
            Some(support) if support.id() == id => support.clone(),
            Some(support) if ping < support.answered_ping() => return None,
            _ => giver.support.insert(Arc::new(Support::new(id))).clone(),
        };
        support.renew(ping, self.answers, tick);
        self.answers += 1;
        if config.reads == ReadMode::Lease {
            let lease_ms = response.lease_ms.min(config.announced_lease_ms());
            support.trust_until(ping.sent().min(now) + Duration::from_millis(lease_ms.into()));
        }
        giver.queue.acknowledge(response.next_notice);
        Some(support)
    }

    /// Plans the periodic pings. Returns the stores whose standing has changed.
    pub(crate) fn tick(
        &mut self,
        tick: u64,
        liveness: &StoreLiveness,
        config: &Config,
    ) -> Vec<StoreId> {
        self.givers.retain(|_, giver| giver.shared_regions > 0);
        if tick.is_multiple_of(config.heartbeat_ticks.into()) {
            self.due = self.stores().collect();
        }
        let mut changed = Vec::new();
        for (store, giver) in &mut self.givers {
            let standing = match liveness.has_failed(*store) {
                true => Standing::Absent,
                false => giver.standing_at(tick, config),
            };
            if std::mem::replace(&mut giver.standing, standing) != standing {
                changed.push(*store);
            }
            giver.absent_ticks =
                if standing == Standing::Absent { giver.absent_ticks + 1 } else { 0 };
            // A store that does not answer may still hear its releases, but may as well be gone.
            let repeat_ticks = match standing {
                Standing::Supporting(_) => config.heartbeat_ticks,
                Standing::Absent => config.election_timeout_ticks,
            };
            if tick.is_multiple_of(repeat_ticks.into()) {
                giver.queue.sent = 0;
            }
        }
        changed
    }
}
