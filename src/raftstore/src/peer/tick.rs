//! Time for a peer: ticks, and how often the store visits it.
//!
//! # Fewer visits
//! Where many regions are active, a quiet peer is visited once in several ticks and then given all
//! of them (`state/activity/tick_rate.rs`). Its heartbeats are rarer, too.
//!
//! # Store liveness
//! Most heartbeats say no more than that their sender is alive, and so does any other message of
//! its store. So a message from a store counts as one of its peers: it resets the election timeout
//! of the followers of a peer there, and counts when a leader checks for a quorum. Stores with
//! nothing else to send ping each other.
//!
//! A store's messages do not tell whether its peer still leads. So a peer that has lost its
//! leadership and knows no leader asks all others (`hibernate.rs`), and its former followers do not
//! rely on its store from then on. Nor does any peer, leader or follower, that has missed two
//! heartbeats or their responses: then the usual timeouts apply.
//!
//! A follower's responses wait for its log writes. While those are slow, its store says so, and
//! counts for the quorum of a leader however long they take.
//!
//! Leases rest on the followers' election timeouts, which only get longer by all this.

use proto::ids::{PeerId, StoreId};
use proto::metapb::{self, Impairment};
use raft::{NodeId, Role};

use super::state::{
    Ask, Context, Peer, quiet_heartbeat_ticks, reading_heartbeat_ticks, waiting_heartbeat_ticks,
};
use crate::config::Config;

/// For how long a follower relies on the store of a leader that sends nothing itself: two quiet
/// heartbeats.
fn leader_store_ticks(config: &Config) -> u32 {
    2 * quiet_heartbeat_ticks(config)
}

/// For how long a leader relies on the store of a follower that sends nothing itself. Shorter, so
/// that a leader without a quorum steps down in time.
fn follower_store_ticks(config: &Config) -> u64 {
    u64::from(quiet_heartbeat_ticks(config)) * 3 / 2
}

impl Peer {
    /// Whether the store ticks this peer: all but the hibernated and the new ones.
    pub(crate) fn is_ticked(&self) -> bool {
        self.activity.hibernation.is_ticked()
    }

    /// The store ticks this peer from `tick` on. Returns whether it did not before.
    pub(crate) fn mark_ticked(&mut self, tick: u64) -> bool {
        let new = self.activity.hibernation.mark_ticked(tick);
        if new {
            self.activity.tick_rate.restart(tick);
        }
        new
    }

    /// Begins a visit: tells the peer which log writes are durable and gives it the ticks since the
    /// last visit.
    pub(crate) fn catch_up(&mut self, context: &Context<'_>) {
        let is_stalled = context.impairment == Impairment::Stalled;
        self.raft.allow_campaign(!is_stalled);
        let holds_too_much = self.snapshot.held_bytes() > context.config.unapplied_bytes_max;
        self.raft.defer_acknowledgements(context.apply_full || holds_too_much);
        self.on_persisted(context);
        if !self.is_ticked() {
            return;
        }
        while let Some(tick) = self.activity.tick_rate.next_tick(context.tick) {
            self.tick(&Context { tick, ..*context });
        }
    }

    fn tick(&mut self, context: &Context<'_>) {
        // A leader that asks the followers to hibernate must not wake them with heartbeats.
        if !self.activity.hibernation.is_asking() {
            self.tick_raft(context);
            self.observe_leadership(context);
        }
        if self.is_leader() {
            self.tick_leader(context);
        } else {
            self.expire_proposals(context);
            self.tick_stale_check(context);
        }
        self.trim_entry_cache(context);
    }

    fn tick_leader(&mut self, context: &Context<'_>) {
        let config = context.config;
        // Regions take turns, so that their work is spread over the period.
        let is_turn = |period: u32| {
            context.tick.wrapping_add(self.region.id().get()).is_multiple_of(u64::from(period))
        };
        let (checks_split, reports) =
            (is_turn(config.split_check_ticks), is_turn(config.region_heartbeat_ticks));
        self.tick_transfer(context);
        self.suspend_full_followers(context);
        self.leave_low_disk(context);
        self.tick_reads(context);
        self.tick_log_gc(context);
        self.tick_removal_notices();
        self.tick_unhealthy(context);
        self.tick_damaged(context);
        self.decide_checks(context);
        if checks_split {
            self.stats.size.tick(config, context.tick);
            self.tick_load(context);
        }
        self.raft.storage_mut().snapshot_requests_mut().tick(config.snapshot_keep_ticks);
        if reports {
            self.outgoing.request_heartbeat();
        }
    }

    /// Ticks Raft, and tells it which peers are alive according to their stores.
    fn tick_raft(&mut self, context: &Context<'_>) {
        if self.lost_entries().is_some() {
            return;
        }
        let timeout_ticks = context.config.election_timeout_ticks;
        if self.is_leader() && self.raft.election_elapsed_ticks() + 1 >= timeout_ticks {
            // This tick checks for a quorum.
            let is_live = |peer: &&metapb::Peer| {
                let contact = context.stores.last_contact_tick(StoreId::from(peer.store_id));
                let id = PeerId::from(peer.id);
                let silent = self.members.heartbeats.silent_ticks(id, context.tick);
                let is_heard = contact + u64::from(timeout_ticks) > context.tick
                    && silent.is_some_and(|ticks| ticks < follower_store_ticks(context.config));
                is_heard || context.waits_for_disk(peer.store_id)
            };
            let region = self.region.meta().clone();
            for peer in region.peers.iter().filter(is_live) {
                self.raft.mark_active(NodeId(peer.id));
            }
        }
        self.raft.tick();
        if self.raft.role() != Role::Follower {
            return;
        }
        let Some(leader) = self.raft.leader_id() else { return };
        let contact =
            self.leader_store().map_or(0, |store| context.stores.last_contact_tick(store));
        if contact >= context.tick && self.relies_on_leader_store(context.config) {
            self.raft.mark_active(leader);
        }
    }

    /// Whether messages from the leader's store count as heartbeats of the leader.
    fn relies_on_leader_store(&self, config: &Config) -> bool {
        self.members.stale_check.has_heard_leader(leader_store_ticks(config))
    }

    /// Whether another peer was heard from lately, as often as it has reason to send something.
    pub(super) fn is_live(&self, id: PeerId, context: &Context<'_>) -> bool {
        let timeout_ticks =
            context.config.election_timeout_ticks.max(3 * self.raft.heartbeat_interval());
        let has_store_failed = |peer: &metapb::Peer| {
            let store = StoreId::from(peer.store_id);
            context.stores.last_contact_tick(store) > 0 && context.stores.has_failed(store)
        };
        self.members.heartbeats.is_live(id, context.tick, timeout_ticks)
            && !self.find_peer(id).is_some_and(has_store_failed)
    }

    /// While the region was hibernated its peers sent nothing, but their stores did.
    pub(super) fn record_store_contacts(&mut self, context: &Context<'_>) {
        for peer in &self.region.meta().peers {
            let tick = context.stores.last_contact_tick(StoreId::from(peer.store_id));
            self.members.heartbeats.record_store(PeerId::from(peer.id), tick);
        }
    }

    /// A peer that hears no leader asks now and then whether it is still a member.
    fn tick_stale_check(&mut self, context: &Context<'_>) {
        match self.members.stale_check.tick(context.config.stale_check_ticks) {
            Some(Ask::Peers) => self.outgoing.extend(self.stale_questions()),
            Some(Ask::Scheduler) => self.outgoing.ask_scheduler(self.region_question()),
            None => {}
        }
    }

    /// Ends a visit: returns the ticks until the next one is due. With many active regions on the
    /// store, leaders are visited when their heartbeats are due, and followers less often.
    pub(crate) fn choose_tick_period(&mut self, many_regions: bool, context: &Context<'_>) -> u32 {
        let config = context.config;
        let activity = self.activity.hibernation.activity_count();
        self.activity.tick_rate.observe_activity(activity);
        // A leader must not hibernate in the tick of a heartbeat, which would wake the followers.
        let quiet = many_regions && !self.activity.hibernation.is_idle(config.hibernate_ticks);
        let period = if quiet { self.quiet_period(config) } else { 1 };
        self.activity.tick_rate.set_period(period);
        let heartbeat_ticks = match self.raft.role() {
            Role::Leader if quiet => period,
            Role::Leader if many_regions => waiting_heartbeat_ticks(config),
            _ => config.heartbeat_ticks,
        };
        if heartbeat_ticks != self.raft.heartbeat_interval() {
            self.raft.set_heartbeat_interval(heartbeat_ticks);
        }
        // Entries that were deferred until this visit are applied now.
        self.raft.defer_apply(false);
        period
    }

    /// The ticks between two visits of a peer that is one of many.
    fn quiet_period(&self, config: &Config) -> u32 {
        match self.raft.role() {
            Role::Leader if self.activity.tick_rate.had_activity() => {
                reading_heartbeat_ticks(config)
            }
            Role::Leader if self.is_waiting() => waiting_heartbeat_ticks(config),
            Role::Leader => quiet_heartbeat_ticks(config),
            Role::Follower
                if self.raft.leader_id().is_some()
                    && self.relies_on_leader_store(config)
                    && self.requests.is_idle()
                    && !self.raft.has_deferred_acknowledgements() =>
            {
                2 * quiet_heartbeat_ticks(config)
            }
            Role::Follower | Role::PreCandidate | Role::Candidate => 1,
        }
    }

    /// A quiet leader sends heartbeats with every visit, so that two heartbeats are never further
    /// apart than two visits.
    pub(crate) fn ping_if_quiet(&mut self) {
        if self.activity.tick_rate.is_quiet() && !self.activity.hibernation.is_asking() {
            self.raft.ping_if_idle();
        }
    }

    /// Whether this leader waits for anything.
    pub(super) fn is_waiting(&self) -> bool {
        self.raft.commit_index() < self.raft.last_index() || self.is_waiting_for_ticks()
    }

    /// Whether this leader waits for anything but the commit of entries, which needs no ticks.
    fn is_waiting_for_ticks(&self) -> bool {
        self.leadership.delegate().is_none()
            || !self.raft.is_replicating()
            || self.leadership.has_transfer()
            || self.activity.hibernation.is_asking()
            || !self.requests.reads.is_idle()
            || !self.members.removal_notices.is_empty()
            || self.is_merging()
    }

    /// Whether the next visit must come earlier than was planned: the peer has lost its leader, or
    /// is a leader that waits.
    pub(crate) fn needs_earlier_visit(&self, context: &Context<'_>) -> bool {
        let is_quiet_leader = self.is_leader() && !self.is_waiting_for_ticks();
        !is_quiet_leader && self.activity.tick_rate.period() > self.quiet_period(context.config)
    }
}
