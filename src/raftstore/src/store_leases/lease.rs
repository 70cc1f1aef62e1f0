//! What a leader's lease proves: by the answers to pings, or by the clock.
//!
//! All leases that rest on one support id share one [`Support`], so an answer visits no region.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::ids::PeerId;
use proto::metapb;

use crate::membership::has_majority;
use crate::time::Instant;

/// Names one unbroken period in which one process supports another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SupportId(pub(crate) u64);

/// Orders the pings of a process: one that is sent later has a higher number. The default is below
/// all of them.
///
/// The number is the time of sending in nanoseconds, or the next number if the clock has not moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PingNumber(pub(super) u64);

impl PingNumber {
    pub(super) fn next(self, now: Instant) -> PingNumber {
        PingNumber(now.ns().max(self.0 + 1))
    }

    pub(super) fn sent(self) -> Instant {
        Instant::from_ns(self.0)
    }
}

/// What this store holds under one support id. The store loop renews it, and readers look at it.
#[derive(Debug)]
pub(crate) struct Support {
    id: SupportId,
    answered_ping: AtomicU64,
    /// How many answers of all stores had arrived before the last one of this store.
    earlier_answers: AtomicU64,
    renewed_tick: AtomicU64,
    /// It stays 0 unless this store trusts its clock ([`crate::ReadMode::Lease`]).
    until_ns: AtomicU64,
}

impl Support {
    pub(super) fn new(id: SupportId) -> Support {
        Support {
            id,
            answered_ping: 0.into(),
            earlier_answers: 0.into(),
            renewed_tick: 0.into(),
            until_ns: 0.into(),
        }
    }

    pub(crate) fn id(&self) -> SupportId {
        self.id
    }

    /// A ping was answered under this id.
    pub(super) fn renew(&self, ping: PingNumber, earlier_answers: u64, tick: u64) {
        self.earlier_answers.store(earlier_answers, Ordering::Relaxed);
        self.answered_ping.fetch_max(ping.0, Ordering::SeqCst);
        self.renewed_tick.store(tick, Ordering::Relaxed);
    }

    pub(super) fn trust_until(&self, time: Instant) {
        self.until_ns.fetch_max(time.ns(), Ordering::SeqCst);
    }

    /// The newest ping that was answered under this id.
    pub(crate) fn answered_ping(&self) -> PingNumber {
        PingNumber(self.answered_ping.load(Ordering::SeqCst))
    }

    /// It is highest for the store that has answered the newest ping first.
    fn promptness(&self) -> (PingNumber, Reverse<u64>) {
        (self.answered_ping(), Reverse(self.earlier_answers.load(Ordering::Relaxed)))
    }

    pub(super) fn until(&self) -> Instant {
        Instant::from_ns(self.until_ns.load(Ordering::SeqCst))
    }

    pub(crate) fn renewed_tick(&self) -> u64 {
        self.renewed_tick.load(Ordering::Relaxed)
    }
}

/// What a leader's lease rests on. The default is no lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease {
    /// The bound followers, each with the support under which it is bound.
    pub(crate) followers: Box<[(PeerId, Arc<Support>)]>,
    /// No renewal extends the lease beyond this time. Unless it is [`Instant::MAX`], a later leader
    /// may be elected although the followers answer.
    pub(crate) limit: Instant,
}

impl Lease {
    /// Whether `leader` is a majority of `region` together with the bound followers whose stores
    /// have answered a ping after `last_ping`. Then there was no later leader before that ping.
    pub(crate) fn is_confirmed(
        &self,
        region: &metapb::Region,
        leader: PeerId,
        last_ping: PingNumber,
    ) -> bool {
        self.is_confirmed_if(region, leader, |support| support.answered_ping() > last_ping)
    }

    /// Whether `leader` is a majority of `region` together with the followers that are bound under
    /// these ids. Then there was no later leader when the ids were taken.
    pub(crate) fn is_confirmed_by(
        &self,
        region: &metapb::Region,
        leader: PeerId,
        forwarded: &[u64],
    ) -> bool {
        self.is_confirmed_if(region, leader, |support| forwarded.contains(&support.id.0))
    }

    fn is_confirmed_if(
        &self,
        region: &metapb::Region,
        leader: PeerId,
        has_answered: impl Fn(&Support) -> bool,
    ) -> bool {
        self.limit == Instant::MAX && self.has_majority(region, leader, has_answered)
    }

    /// Whether the answers to further pings would confirm the lease.
    pub(crate) fn can_be_confirmed(&self, region: &metapb::Region, leader: PeerId) -> bool {
        self.is_confirmed(region, leader, PingNumber::default())
    }

    /// As many of the most prompt followers as are needed to confirm the lease.
    pub(crate) fn prompt_followers(
        &self,
        region: &metapb::Region,
        leader: PeerId,
    ) -> impl Iterator<Item = PeerId> + use<'_> {
        let all = self.followers.iter().map(|(_, support)| support.promptness());
        let suffices =
            |least: &_| self.has_majority(region, leader, |it| it.promptness() >= *least);
        let least = all.filter(suffices).max();
        let is_chosen = move |support: &Support| least.is_some_and(|it| support.promptness() >= it);
        self.followers.iter().filter(move |(_, support)| is_chosen(support)).map(|(id, _)| *id)
    }

    /// The time until which `leader` and its supported followers are a majority of `region`. The
    /// lease of a region's only voter has no end.
    pub(crate) fn end(&self, region: &metapb::Region, leader: PeerId) -> Instant {
        let ends = self.followers.iter().map(|(_, support)| support.until()).chain([Instant::MAX]);
        let held =
            ends.filter(|end| self.has_majority(region, leader, |support| support.until() >= *end));
        held.max().unwrap_or(Instant::ZERO).min(self.limit)
    }

    fn has_majority(
        &self,
        region: &metapb::Region,
        leader: PeerId,
        counts: impl Fn(&Support) -> bool,
    ) -> bool {
        has_majority(region, |peer| {
            let bound = self.followers.iter().find(|(id, _)| id.get() == peer.id);
            peer.id == leader.get() || bound.is_some_and(|(_, support)| counts(support))
        })
    }
}
