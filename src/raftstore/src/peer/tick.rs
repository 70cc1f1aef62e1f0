//! Ticks of a peer, and how often the store visits a peer that is awake.
//!
//! With thousands of awake regions, visiting a peer costs far more than what there is to do: its
//! memory is no longer in the processor's cache. So where many regions are active, a *quiet* peer
//! (one that waits for nothing) is visited once in several ticks and then given all of them, one
//! after the other. Whatever it does by itself comes a little later, never earlier; leases rest on
//! that.
//!
//! Between two visits every follower defers committed entries, up to [`DEFERRED_BYTES_MAX`]: no
//! client waits for them, and one large batch costs far less than many small ones. Entries other
//! than plain writes do not wait.

use proto::metapb::Impairment;
use raft::{Entry, LogIndex, Role};

use super::{Context, Peer};
use crate::command;
use crate::config::Config;

/// Bytes of committed entries that a follower defers.
const DEFERRED_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct TickRate {
    /// The last tick that the peer was given.
    last_tick: u64,
    /// Ticks between two visits.
    period: u32,
    /// Bytes of the entries appended since entries were last given to the applier.
    deferred_bytes: u64,
    /// Index of the last admin or membership entry.
    last_admin_index: LogIndex,
    /// The count of reads and admin requests at the last visit.
    activity_count: u64,
    /// Whether that count changed between the last two visits.
    had_activity: bool,
}

impl Default for TickRate {
    fn default() -> TickRate {
        TickRate {
            last_tick: 0,
            period: 1,
            deferred_bytes: 0,
            last_admin_index: LogIndex(0),
            activity_count: 0,
            had_activity: false,
        }
    }
}

impl TickRate {
    /// The store ticks the peer from `tick` on, and visits it in every tick for now.
    pub(super) fn restart(&mut self, tick: u64) {
        *self = TickRate { last_tick: tick, ..TickRate::default() };
    }

    /// The next tick to give to the peer, up to `now`.
    pub(super) fn next_tick(&mut self, now: u64) -> Option<u64> {
        (self.last_tick < now).then(|| {
            self.last_tick += 1;
            self.last_tick
        })
    }

    /// Whether the peer is one of many and need not be visited in every tick.
    pub(super) fn is_quiet(&self) -> bool {
        self.period > 1
    }

    pub(super) fn on_appended(&mut self, entries: &[Entry]) {
        self.deferred_bytes += entries.iter().map(Entry::size_bytes).sum::<u64>();
        let is_admin =
            |entry: &&Entry| entry.kind.is_conf_change() || !command::is_write(&entry.data);
        if let Some(entry) = entries.iter().rfind(is_admin) {
            self.last_admin_index = entry.index;
        }
    }

    /// The applier was given entries.
    pub(super) fn on_handed_over(&mut self) {
        self.deferred_bytes = 0;
    }

    /// Whether committed entries behind `handed` may wait for more.
    pub(super) fn may_defer_apply(&self, handed: LogIndex, config: &Config) -> bool {
        // The store's limit does not count deferred entries, so they are only a small part of it.
        let bytes_max = DEFERRED_BYTES_MAX.min(config.unapplied_bytes_max / 16);
        self.last_admin_index <= handed && self.deferred_bytes <= bytes_max
    }
}

/// Ticks between a leader's heartbeats where many regions are active, while it waits for something.
fn waiting_heartbeat_ticks(config: &Config) -> u32 {
    // Longer intervals raise throughput by 10 % at most; a leader without a quorum leads longer.
    (2 * config.heartbeat_ticks).min(config.election_timeout_ticks / 3).max(config.heartbeat_ticks)
}

/// Ticks between the heartbeats of a leader that serves reads, where many regions are active. Each
/// visit renews the lease, a tick before it ends.
fn reading_heartbeat_ticks(config: &Config) -> u32 {
    let lease_ticks = u32::try_from(config.lease_ms / config.tick_ms).unwrap_or(u32::MAX);
    lease_ticks.saturating_sub(1).clamp(config.heartbeat_ticks, waiting_heartbeat_ticks(config))
}

/// Ticks between the heartbeats of a leader that waits for nothing, where many regions are active.
/// Its store's other messages prove that it is alive.
pub(super) fn quiet_heartbeat_ticks(config: &Config) -> u32 {
    config.election_timeout_ticks
}

impl Peer {
    /// Whether the store ticks this peer: all but the hibernated and the new ones.
    pub(crate) fn is_ticked(&self) -> bool {
        self.hibernation.ticked
    }

    /// The store ticks this peer from `tick` on. Returns whether it did not before.
    pub(crate) fn mark_ticked(&mut self, tick: u64) -> bool {
        let new = self.hibernation.mark_ticked(tick);
        if new {
            self.tick_rate.restart(tick);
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
        while let Some(tick) = self.tick_rate.next_tick(context.tick) {
            self.tick(&Context { tick, ..*context });
        }
    }

    fn tick(&mut self, context: &Context<'_>) {
        // A leader that asks the followers to hibernate must not wake them with heartbeats.
        if !self.hibernation.is_asking() {
            self.tick_raft(context);
            self.observe_leadership(context);
        }
        if self.is_leader() {
            self.tick_leader(context);
        } else {
            self.expire_proposals(context);
            self.tick_stale_check(context);
        }
        self.tick_entry_cache(context);
    }

    fn tick_leader(&mut self, context: &Context<'_>) {
        let config = context.config;
        // Regions take turns, so that their work is spread over the period.
        let is_turn = |period: u32| {
            context.tick.wrapping_add(self.region.id().get()).is_multiple_of(u64::from(period))
        };
        let checks_split = is_turn(config.split_check_ticks);
        let reports = is_turn(config.region_heartbeat_ticks);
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
            self.size.tick(config, context.tick);
            self.tick_load(context);
        }
        self.raft.storage_mut().snapshot_requests_mut().tick(config.snapshot_keep_ticks);
        if reports {
            self.outgoing.heartbeat_due = true;
        }
    }

    /// Ends a visit: returns the ticks until the next one is due. With many active regions on the
    /// store, leaders are visited when their heartbeats are due, and followers less often.
    pub(crate) fn choose_tick_period(&mut self, many_regions: bool, context: &Context<'_>) -> u32 {
        let config = context.config;
        let activity = self.hibernation.activity_count;
        self.tick_rate.had_activity = self.tick_rate.activity_count != activity;
        self.tick_rate.activity_count = activity;
        // A leader must not hibernate in the tick of a heartbeat, which would wake the followers.
        let quiet = many_regions && !self.hibernation.is_idle(config.hibernate_ticks);
        let period = if quiet { self.quiet_period(config) } else { 1 };
        self.tick_rate.period = period;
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
            Role::Leader if self.tick_rate.had_activity => reading_heartbeat_ticks(config),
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
        if self.tick_rate.is_quiet() && !self.hibernation.is_asking() {
            self.raft.ping_if_idle();
        }
    }

    /// Whether this leader waits for anything.
    fn is_waiting(&self) -> bool {
        self.raft.commit_index() < self.raft.last_index() || self.is_waiting_for_ticks()
    }

    /// Whether this leader waits for anything but the commit of entries, which needs no ticks.
    fn is_waiting_for_ticks(&self) -> bool {
        self.leadership.delegate().is_none()
            || !self.raft.is_replicating()
            || self.leadership.has_transfer()
            || self.hibernation.is_asking()
            || !self.requests.reads.is_idle()
            || !self.removal_notices.is_empty()
            || self.is_merging()
    }

    /// Whether the next visit must come earlier than was planned: the peer has lost its leader, or
    /// is a leader that waits.
    pub(crate) fn needs_earlier_visit(&self, context: &Context<'_>) -> bool {
        let is_quiet_leader = self.is_leader() && !self.is_waiting_for_ticks();
        !is_quiet_leader && self.tick_rate.period > self.quiet_period(context.config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Epoch};

    fn entry(index: u64, data: bytes::Bytes) -> Entry {
        Entry { index: LogIndex(index), data, ..Entry::default() }
    }

    #[test]
    fn missed_ticks_are_given_one_by_one() {
        let mut rate = TickRate::default();
        rate.restart(7);
        assert_eq!([10; 4].map(|now| rate.next_tick(now)), [Some(8), Some(9), Some(10), None]);
    }

    #[test]
    fn only_plain_writes_are_deferred() {
        let mut rate = TickRate::default();
        let config = Config::new(1, 1.into());
        let epoch = Epoch { conf_ver: 1, version: 1 };
        let write = Command::Write { epoch, requests: Vec::new() }.encode();
        rate.on_appended(&[entry(6, write.clone())]);
        assert!(rate.may_defer_apply(LogIndex(5), &config));
        rate.on_appended(&[entry(7, Command::ComputeHash.encode()), entry(8, write)]);
        assert!(!rate.may_defer_apply(LogIndex(6), &config));
        assert!(rate.may_defer_apply(LogIndex(7), &config));
        rate.on_appended(&[entry(9, vec![0; 1 << 17].into())]);
        assert!(!rate.may_defer_apply(LogIndex(9), &config), "too many bytes");
        rate.on_handed_over();
        assert!(rate.may_defer_apply(LogIndex(9), &config));
    }
}
