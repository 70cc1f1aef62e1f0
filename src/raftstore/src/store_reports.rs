//! What stores tell each other about themselves, in the envelope of every message.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::StoreId;
use proto::metapb::Impairment;
use proto::raft_serverpb::RaftMessage;

use crate::store_liveness::STORES_MAX;

/// How full a store's disk is. Each level has the effects of those before it, too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskUsage {
    #[default]
    Normal,
    /// New data of clients are refused, and leaders move to stores with space.
    Low,
    /// The store gets no snapshots, and entries only of regions in which no majority has space.
    Full,
    /// Peers that lack committed entries do not catch up. Other stores see this as `Full`.
    Exhausted,
}

/// The default is what is assumed of a store that has sent no message yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreReport {
    pub(crate) disk: DiskUsage,
    pub(crate) impairment: Impairment,
    /// The longest lease that the store holds, and that its election timeout covers.
    pub(crate) lease_ms: u32,
}

impl StoreReport {
    /// Returns `None` for a store that has sent no message yet.
    pub(crate) fn lease(self) -> Option<Duration> {
        (self.lease_ms > 0).then(|| Duration::from_millis(self.lease_ms.into()))
    }

    pub(crate) fn write_to(self, message: &mut RaftMessage) {
        message.disk_low = self.disk >= DiskUsage::Low;
        message.disk_full = self.disk >= DiskUsage::Full;
        message.set_impairment(self.impairment);
        message.lease_ms = self.lease_ms;
    }

    fn read_from(message: &RaftMessage) -> StoreReport {
        let disk = match (message.disk_full, message.disk_low) {
            (true, _) => DiskUsage::Full,
            (false, true) => DiskUsage::Low,
            (false, false) => DiskUsage::Normal,
        };
        let impairment = message.impairment();
        StoreReport { disk, impairment, lease_ms: message.lease_ms }
    }
}

/// The last report of each other store.
#[derive(Debug, Default)]
pub(crate) struct StoreReports {
    stores: BTreeMap<u64, StoreReport>,
    /// The tick at which each store last reported the end of an impairment that tends to return.
    recoveries: BTreeMap<u64, u64>,
    /// The tick at which each store last told that it waits for its disk.
    slow_writes: BTreeMap<u64, u64>,
    is_any_full: bool,
}

impl StoreReports {
    /// Returns the sender if its disk usage has changed.
    pub(crate) fn record(&mut self, message: &RaftMessage, tick: u64) -> Option<StoreId> {
        let store = message.from_peer?.store_id;
        let report = StoreReport::read_from(message);
        let is_at_limit = self.stores.len() >= STORES_MAX;
        if self.stores.get(&store).map_or(is_at_limit, |known| *known == report) {
            return None;
        }
        let before = self.stores.insert(store, report).unwrap_or_default();
        self.is_any_full = self.stores.values().any(|report| report.disk >= DiskUsage::Full);
        let may_return = !matches!(before.impairment, Impairment::Stopping | Impairment::Unreached);
        if may_return && report.impairment < before.impairment {
            self.recoveries.insert(store, tick);
        }
        (before.disk != report.disk).then(|| store.into())
    }

    /// Whether an impairment of the store has ended after `tick`.
    pub(crate) fn has_recovered_after(&self, store: u64, tick: u64) -> bool {
        self.recoveries.get(&store).is_some_and(|end| *end > tick)
    }

    pub(crate) fn record_slow_write(&mut self, store: u64, tick: u64) {
        if self.stores.contains_key(&store) {
            self.slow_writes.insert(store, tick);
        }
    }

    /// Whether the store has told after `tick` that its responses wait for its disk.
    pub(crate) fn has_slow_write_after(&self, store: u64, tick: u64) -> bool {
        self.slow_writes.get(&store).is_some_and(|told| *told > tick)
    }

    pub(crate) fn of(&self, store: u64) -> StoreReport {
        self.stores.get(&store).copied().unwrap_or_default()
    }

    pub(crate) fn is_any_full(&self) -> bool {
        self.is_any_full
    }
}
