//! Cache of the outcomes of other transactions, so that their locks can be resolved without asking
//! the primary again.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// Most entries; beyond that the oldest entry is removed.
const STATUSES_MAX: usize = 4_096;

/// The final outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// Committed at this timestamp.
    Committed(u64),
    /// Rolled back.
    RolledBack,
}

/// Final outcomes of transactions by start timestamp.
#[derive(Debug, Default)]
pub struct TxnStatusCache {
    statuses: BTreeMap<u64, TxnStatus>,
    /// Start timestamps in order of insertion.
    order: VecDeque<u64>,
}

impl TxnStatusCache {
    /// The outcome of the transaction with this start timestamp, if it is cached.
    pub fn get(&self, start_ts: u64) -> Option<TxnStatus> {
        self.statuses.get(&start_ts).copied()
    }

    /// Adds an outcome, unless there is one. A later one may differ: once garbage collection has
    /// removed the record of a commit, the transaction is reported as rolled back. That does no
    /// harm, because garbage collection has resolved all its locks before.
    pub fn insert(&mut self, start_ts: u64, status: TxnStatus) {
        let Entry::Vacant(entry) = self.statuses.entry(start_ts) else { return };
        entry.insert(status);
        self.order.push_back(start_ts);
        if self.order.len() > STATUSES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.statuses.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entry_is_removed_when_the_cache_is_full() {
        let mut statuses = TxnStatusCache::default();
        for start_ts in 0..=STATUSES_MAX as u64 {
            statuses.insert(start_ts, TxnStatus::Committed(start_ts + 1));
            statuses.insert(start_ts, TxnStatus::Committed(start_ts + 1));
        }
        assert_eq!(statuses.get(0), None);
        assert_eq!(statuses.get(1), Some(TxnStatus::Committed(2)));
        assert_eq!(statuses.statuses.len(), STATUSES_MAX);
    }
}
