//! One store: its record, its condition, its load, and the changes of its persisted state.

use bytes::Bytes;
use proto::ids::StoreId;
use proto::metapb::{self, NodeState, StoreState};
use proto::pdpb::{ProblemRequests, StoreActivity, StoreStats, Timings};

use super::machine_use::MachineUse;
use crate::core::settings::Settings;
use crate::overview::{Rate, Sample};

/// Up, disconnected, down, draining, offline (lost) or tombstone.
pub(crate) use proto::flotillapb::StoreLife as StoreCondition;

/// A heartbeat that is this late is overdue. The store is shown as silent and takes no part in
/// balancing; repairs wait for `store_disconnect_ms`.
pub(crate) const HEARTBEAT_GRACE_MS: u64 = 500;

#[derive(Clone, Debug, PartialEq)]
pub struct StoreInfo {
    /// What the store said when it registered, with the state the scheduler gave it.
    pub meta: metapb::Store,
    /// The store's last heartbeat, if there was one since this scheduler started.
    pub stats: Option<StoreStats>,
    /// The slow, waiting and conflicting requests that came with that heartbeat.
    pub(crate) problem_requests: Vec<ProblemRequests>,
    /// When the store was last heard of (monotonic time).
    pub last_heartbeat_ms: u64,
    /// When the store last registered; 0 if not since this scheduler started.
    pub(crate) registered_ms: u64,
    /// When this leader of the scheduler has first seen the store, or loaded its record.
    pub(crate) known_since_ms: u64,
    /// Whether the store asked for another address than the registered one and waits for it: it
    /// does not use the registered one any more.
    pub(crate) is_moving: bool,
    pub(crate) waiting_copy: Option<WaitingCopy>,
    pub(crate) machine: MachineUse,
}

impl StoreInfo {
    pub fn id(&self) -> StoreId {
        self.meta.id.into()
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.meta.state == StoreState::Tombstone as i32
    }

    /// Whether the store was heard of within `down_ms`.
    pub fn is_alive(&self, now_ms: u64, down_ms: u64) -> bool {
        !self.is_tombstone() && now_ms.saturating_sub(self.last_heartbeat_ms) < down_ms
    }

    /// The store's current condition; the persisted state takes precedence over missing heartbeats.
    pub(crate) fn condition(&self, settings: &Settings, now_ms: u64) -> StoreCondition {
        let heartbeat_age_ms = self.heartbeat_age_ms(now_ms);
        if self.is_tombstone() {
            StoreCondition::Tombstone
        } else if self.is_lost() {
            StoreCondition::Offline
        } else if self.is_leaving() {
            StoreCondition::Draining
        } else if heartbeat_age_ms >= settings.max_store_down_ms {
            StoreCondition::Down
        } else if heartbeat_age_ms >= settings.store_disconnect_ms {
            StoreCondition::Disconnected
        } else {
            StoreCondition::Up
        }
    }

    /// Milliseconds since the last contact.
    pub(crate) fn heartbeat_age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.last_heartbeat_ms)
    }

    /// Whether the store has stopped sending heartbeats, whatever its persisted state.
    pub(crate) fn is_disconnected(&self, settings: &Settings, now_ms: u64) -> bool {
        !self.is_alive(now_ms, settings.store_disconnect_ms.min(settings.max_store_down_ms))
    }

    /// Whether the store is draining or lost.
    pub(crate) fn is_leaving(&self) -> bool {
        self.meta.state == StoreState::Offline as i32
    }

    /// Whether nobody waits for the store's return: it was given up or replaced.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_leaving() && self.meta.physically_destroyed
    }

    /// Whether another store has taken this one's place. If this one returns before all its peers
    /// are replaced, it is a member like before.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_lost() && self.meta.node_state() == NodeState::Serving
    }

    /// Whether an administrator declared the store lost.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_lost() && !self.is_replaced()
    }

    /// Percentage of free space; `None` if the store has not reported it.
    pub(crate) fn free_percent(&self) -> Option<u64> {
        let stats = self.disk()?;
        Some((u128::from(stats.available) * 100 / u128::from(stats.capacity)).min(100) as u64)
    }

    pub(crate) fn disk(&self) -> Option<&StoreStats> {
        self.stats.as_ref().filter(|stats| stats.capacity > 0)
    }

    /// The value of a label; empty if the store does not have it.
    pub(crate) fn label(&self, name: &str) -> &str {
        let label = self.meta.labels.iter().find(|label| label.key == name);
        label.map_or("", |label| &label.value)
    }

    pub(crate) fn activity(&self) -> Option<&StoreActivity> {
        self.stats.as_ref()?.activity.as_deref()
    }

    /// Time until the next heartbeat is overdue; 0 if it is. `paused_ms` is subtracted from the age
    /// of the last heartbeat.
    pub(crate) fn overdue_in_ms(&self, settings: &Settings, now_ms: u64, paused_ms: u64) -> u64 {
        if self.is_disconnected(settings, now_ms) {
            return 0;
        }
        let period_ms = self.activity().map_or(u64::MAX, |activity| activity.heartbeat_ms);
        let age_ms = self.heartbeat_age_ms(now_ms).saturating_sub(paused_ms);
        period_ms.saturating_add(HEARTBEAT_GRACE_MS).saturating_sub(age_ms)
    }

    /// The rates between the store's last two heartbeats.
    pub(crate) fn rates(&self) -> StoreRates {
        let Some(activity) = self.activity() else { return StoreRates::default() };
        // The first interval after a start is too short for a rate.
        let seconds = activity.interval_ms.max(activity.heartbeat_ms).max(1) as f64 / 1000.0;
        let rate = |timings: Option<Timings>| {
            let Timings { count, p50_us, p99_us } = timings.unwrap_or_default();
            Rate { per_second: (count as f64 / seconds).ceil() as u64, p50_us, p99_us }
        };
        StoreRates {
            reads: rate(activity.reads),
            writes: rate(activity.writes),
            syncs: rate(activity.syncs),
        }
    }

    pub(crate) fn add_to(&self, sample: &mut Sample) {
        let StoreRates { reads, writes, .. } = self.rates();
        sample.reads = sample.reads.saturating_add(reads.per_second);
        sample.writes = sample.writes.saturating_add(writes.per_second);
        sample.read_p99_us = sample.read_p99_us.max(reads.p99_us);
        sample.write_p99_us = sample.write_p99_us.max(writes.p99_us);
    }
}

#[derive(Debug, Default)]
pub(crate) struct StoreRates {
    pub(crate) reads: Rate,
    pub(crate) writes: Rate,
    /// Syncs of the Raft log.
    pub(crate) syncs: Rate,
}

/// A copy of a store's data directory that waits to be started.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WaitingCopy {
    /// When the copy first asked, and when it asked last.
    pub(crate) since_ms: u64,
    pub(crate) last_ms: u64,
    /// Why the copy has to wait.
    pub(crate) reason: String,
    /// The regions before this key were found to serve without the store.
    pub(crate) checked_until: Bytes,
}

/// A change of a store's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateChange {
    /// The store takes part, or does so again.
    Serve,
    /// The store serves while its peers are moved away.
    Drain,
    /// The store will not return: its peers are replaced.
    MarkLost,
    /// Another store has taken its place: its peers are replaced, unless it returns before that.
    Replace,
    /// The store is removed for good. It has no peers, or a recovery does without them.
    Remove,
}

/// The record of a store after the change.
pub(crate) fn with_state(mut meta: metapb::Store, change: StateChange) -> metapb::Store {
    let (state, node_state) = match change {
        StateChange::Serve => (StoreState::Up, NodeState::Serving),
        StateChange::Drain | StateChange::MarkLost => (StoreState::Offline, NodeState::Removing),
        // The node state alone tells it from a store that was given up, and earlier versions treat
        // both the same.
        StateChange::Replace => (StoreState::Offline, NodeState::Serving),
        StateChange::Remove => (StoreState::Tombstone, NodeState::Removed),
    };
    meta.set_state(state);
    meta.set_node_state(node_state);
    meta.physically_destroyed = match change {
        StateChange::Serve | StateChange::Drain => false,
        StateChange::MarkLost | StateChange::Replace => true,
        StateChange::Remove => meta.physically_destroyed,
    };
    meta
}

/// The name of a condition in messages.
pub(crate) fn condition_name(condition: StoreCondition) -> &'static str {
    match condition {
        StoreCondition::Up => "up",
        StoreCondition::Disconnected => "disconnected",
        StoreCondition::Down => "down",
        StoreCondition::Draining => "draining",
        StoreCondition::Offline => "offline",
        StoreCondition::Tombstone => "a tombstone",
    }
}
