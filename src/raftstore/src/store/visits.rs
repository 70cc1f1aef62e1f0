//! Visits of peers: for an input, or because a peer's timer is due.
//!
//! Each peer says at the end of a visit when it needs the next one (`peer/tick.rs`,
//! `peer/upkeep.rs`). So the cost of a tick does not depend on the number of peers.

use proto::ids::{RegionId, StoreId};

use super::Store;
use crate::config::Config;
use crate::peer::{Context, Peer};

/// The most leaders that a change of another store brings to a review in one tick. Each may send
/// heartbeats, entries and a notice.
const REVIEWS_PER_TICK_MAX: u64 = 512;

/// Reports that are requested all at once are spread over this many ticks.
const REPORT_SPREAD_TICKS: u64 = 20;

/// The number of waiting peers that lengthens the heartbeat interval by one `heartbeat_ticks`.
const WAITING_PEERS_PER_INTERVAL: u32 = 512;

/// If many peers wait, some store is probably overloaded, and their heartbeats would keep it so.
/// Unbound followers still get two in an election timeout.
fn heartbeat_ticks(waiting_peers: u32, config: &Config) -> u32 {
    let intervals = 1 + waiting_peers / WAITING_PEERS_PER_INTERVAL;
    config.heartbeat_ticks.saturating_mul(intervals).min(config.election_timeout_ticks / 2)
}

/// The number of active peers that makes followers defer committed entries for one more tick.
const ACTIVE_PEERS_PER_DEFERRAL_TICK: usize = 32;

/// The more regions share the writes, the longer each takes to gather a batch for the applier.
fn deferral_ticks(active_peers: usize, config: &Config) -> u32 {
    let ticks = 1 + active_peers / ACTIVE_PEERS_PER_DEFERRAL_TICK;
    ticks.min(config.election_timeout_ticks as usize) as u32
}

impl Store {
    /// Gives an input to a region's peer, if there is one.
    pub(super) fn with_peer<T>(
        &mut self,
        region: RegionId,
        act: impl FnOnce(&mut Peer, &Context<'_>) -> T,
    ) -> Option<T> {
        self.visit(region, |peer, context| {
            let value = act(peer, context);
            peer.after_input(context);
            value
        })
    }

    /// Visits a region's peer, if there is one. This alone does not count as its activity.
    fn visit<T>(
        &mut self,
        region: RegionId,
        act: impl FnOnce(&mut Peer, &Context<'_>) -> T,
    ) -> Option<T> {
        let slot = self.peers.slot(region)?;
        let context = self.env.context();
        slot.peer.begin_visit(&context);
        let value = act(&mut slot.peer, &context);
        self.agenda.end_visit(region, slot, &mut self.env);
        Some(value)
    }

    /// Visits the peers whose timer is due, and the idle leaders that were read from.
    pub(super) fn run_timers(&mut self) {
        let mut outbox = std::mem::take(&mut self.output.outbox);
        let mut ticked = 0;
        for region in self.agenda.due_by(self.env.clock.count()) {
            let is_ticked = self.visit(region, |peer, context| {
                peer.on_timer(context);
                peer.send_heartbeats(context, &mut outbox);
                peer.is_ticked()
            });
            ticked += u32::from(is_ticked == Some(true));
        }
        self.output.outbox = outbox;
        self.counters.peer_ticks += u64::from(ticked);
        self.env.heartbeat_ticks = heartbeat_ticks(ticked, &self.env.config);
        self.env.deferral_ticks = deferral_ticks(self.active_count(), &self.env.config);
        for region in self.env.registry.take_read_regions() {
            self.visit(region, Peer::note_activity);
        }
    }

    /// The number of peers that are not idle.
    pub(super) fn active_count(&self) -> usize {
        self.peers.len() - self.agenda.idle_count()
    }

    /// The regions whose timers are due soon. They include all that wait or have anything in
    /// flight.
    pub(super) fn busy_regions(&self) -> Vec<RegionId> {
        self.agenda.due_by(self.env.clock.count() + u64::from(self.env.config.heartbeat_ticks))
    }

    /// The standing or the disk usage of these stores has changed.
    pub(super) fn review_leaders_with_peer_on(&mut self, stores: &[StoreId]) {
        if stores.is_empty() {
            return;
        }
        let affected = self.peers.regions_where(|peer| {
            peer.is_leader()
                && peer.region().peers.iter().any(|p| stores.contains(&p.store_id.into()))
        });
        for (number, region) in (0..).zip(affected) {
            let tick = self.env.clock.count() + number / REVIEWS_PER_TICK_MAX;
            self.visit(region, |peer, _| peer.review_by(tick));
        }
    }

    /// Has all leaders on this store report soon: the scheduler has lost what they reported before.
    pub(super) fn report_all(&mut self) {
        for (number, region) in (0..).zip(self.peers.regions_where(Peer::is_leader)) {
            let tick = self.env.clock.count() + 1 + number % REPORT_SPREAD_TICKS;
            self.visit(region, |peer, _| peer.report_by(tick));
        }
    }
}
