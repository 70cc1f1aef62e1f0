//! The condition of a store, from its persisted state and the age of its last heartbeat.

/// Up, disconnected, down, draining, offline (lost) or tombstone.
pub(super) use proto::flotillapb::StoreLife as StoreCondition;
use proto::metapb::{NodeState, StoreState};

use super::settings::Settings;
use super::stores::StoreInfo;

impl StoreInfo {
    /// The store's current condition; the persisted state takes precedence over missing heartbeats.
    pub(super) fn condition(&self, settings: &Settings, now_ms: u64) -> StoreCondition {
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
    pub(super) fn heartbeat_age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.last_heartbeat_ms)
    }

    /// Whether the store has stopped sending heartbeats, whatever its persisted state.
    pub(super) fn is_disconnected(&self, settings: &Settings, now_ms: u64) -> bool {
        !self.is_alive(now_ms, settings.store_disconnect_ms.min(settings.max_store_down_ms))
    }

    /// Whether the store is draining or lost.
    pub(super) fn is_leaving(&self) -> bool {
        self.meta.state == StoreState::Offline as i32
    }

    /// Whether nobody waits for the store's return: it was given up or replaced.
    pub(super) fn is_lost(&self) -> bool {
        self.is_leaving() && self.meta.physically_destroyed
    }

    /// Whether another store has taken its place. If it returns before all its peers are replaced,
    /// it is a member like before.
    pub(super) fn is_replaced(&self) -> bool {
        self.is_lost() && self.meta.node_state() == NodeState::Serving
    }

    /// Whether an administrator declared it lost.
    pub(super) fn is_given_up(&self) -> bool {
        self.is_lost() && !self.is_replaced()
    }

    /// Percentage of free space; `None` if the store has not reported it.
    pub(super) fn free_percent(&self) -> Option<u64> {
        let stats = self.stats.as_ref().filter(|stats| stats.capacity > 0)?;
        Some((u128::from(stats.available) * 100 / u128::from(stats.capacity)).min(100) as u64)
    }

    /// The value of a label; empty if the store does not have it.
    pub(super) fn label(&self, name: &str) -> &str {
        let label = self.meta.labels.iter().find(|label| label.key == name);
        label.map_or("", |label| &label.value)
    }
}
