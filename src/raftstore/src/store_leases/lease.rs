//! When a leader's lease ends.
//!
//! All leases that rest on one support id share one [`Support`], so a renewal visits no region. The
//! clock must go on while the process is paused or the machine is suspended
//! ([`crate::worker::Clock`]), because the clocks of the other stores do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::ids::PeerId;
use proto::metapb;

use crate::membership::has_majority;
use crate::time::Instant;

/// Names one unbroken period in which one process supports another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SupportId(pub(crate) u64);

/// What this store holds under one support id. The store loop renews it, and readers look at it.
#[derive(Debug)]
pub(crate) struct Support {
    id: SupportId,
    until_ns: AtomicU64,
    renewed_tick: AtomicU64,
}

impl Support {
    pub(super) fn new(id: SupportId) -> Support {
        Support { id, until_ns: AtomicU64::new(0), renewed_tick: AtomicU64::new(0) }
    }

    pub(crate) fn id(&self) -> SupportId {
        self.id
    }

    pub(super) fn renew(&self, until: Instant, tick: u64) {
        self.until_ns.fetch_max(until.ns(), Ordering::SeqCst);
        self.renewed_tick.store(tick, Ordering::Relaxed);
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
    /// No renewal extends the lease beyond this time.
    pub(crate) limit: Instant,
}

impl Lease {
    /// The time until which `leader` and its supported followers are a majority of `region`.
    pub(crate) fn end(&self, region: &metapb::Region, leader: PeerId) -> Instant {
        let counts_until = |peer: &metapb::Peer, time: Instant| {
            let bound = self.followers.iter().find(|(id, _)| id.get() == peer.id);
            peer.id == leader.get() || bound.is_some_and(|(_, support)| support.until() >= time)
        };
        let ends = self.followers.iter().map(|(_, support)| support.until()).chain([Instant::MAX]);
        let held = ends.filter(|end| has_majority(region, |peer| counts_until(peer, *end)));
        held.max().unwrap_or(Instant::ZERO).min(self.limit)
    }
}
