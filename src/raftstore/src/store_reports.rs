//! What stores tell each other about themselves, in the envelope of every message.

use std::collections::BTreeMap;

use proto::raft_serverpb::RaftMessage;

use crate::store_liveness::STORES_MAX;

/// How full a store's disk is. Each level has the effects of those before it, too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskUsage {
    #[default]
    Normal,
    /// New data of clients are refused, and leaders move to stores with space.
    Low,
    /// The store gets no snapshots, and entries only of regions that have no majority without it.
    Full,
    /// Peers that lack committed entries do not catch up. Other stores see this as `Full`.
    Exhausted,
}

/// The default is what a store of the first version reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreReport {
    pub(crate) disk: DiskUsage,
    /// Its log writer or applier makes no progress.
    pub(crate) stalled: bool,
    /// The newest format of log entries that the store can apply.
    pub(crate) log_format: u32,
}

impl StoreReport {
    pub(crate) fn write_to(self, message: &mut RaftMessage) {
        message.disk_low = self.disk >= DiskUsage::Low;
        message.disk_full = self.disk >= DiskUsage::Full;
        message.stalled = self.stalled;
        message.log_format = self.log_format;
    }

    fn read_from(message: &RaftMessage) -> StoreReport {
        let disk = match (message.disk_full, message.disk_low) {
            (true, _) => DiskUsage::Full,
            (false, true) => DiskUsage::Low,
            (false, false) => DiskUsage::Normal,
        };
        StoreReport { disk, stalled: message.stalled, log_format: message.log_format }
    }
}

/// The last report of each other store.
#[derive(Debug, Default)]
pub(crate) struct StoreReports {
    stores: BTreeMap<u64, StoreReport>,
    is_any_full: bool,
}

impl StoreReports {
    pub(crate) fn record(&mut self, message: &RaftMessage) {
        let Some(store) = message.from_peer.map(|peer| peer.store_id) else { return };
        let report = StoreReport::read_from(message);
        let has_room = self.stores.len() < STORES_MAX;
        if self.stores.get(&store).map_or(has_room, |known| *known != report) {
            self.stores.insert(store, report);
            self.is_any_full = self.stores.values().any(|report| report.disk >= DiskUsage::Full);
        }
    }

    pub(crate) fn of(&self, store: u64) -> StoreReport {
        self.stores.get(&store).copied().unwrap_or_default()
    }

    pub(crate) fn is_any_full(&self) -> bool {
        self.is_any_full
    }
}
