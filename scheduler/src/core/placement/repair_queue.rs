//! The regions that wait for a repair slot, ordered by their number of live copies.
//!
//! An entry only requests a check: the region is judged anew when its turn comes. A region whose
//! repair is impossible leaves the queue, and is found again by the patrol.

use std::collections::BTreeSet;
use std::ops::Bound;

use proto::ids::RegionId;

use super::ClusterView;

/// An entry of the queue. Those with the fewest live copies sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueuedRepair {
    /// The region's live copies when it was queued.
    pub(super) live_copies: usize,
    pub(super) region: RegionId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StoreLiveness {
    is_disconnected: bool,
    is_dead: bool,
}

#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    waiting: BTreeSet<QueuedRepair>,
    /// All stores at the last scan of the regions, ordered by id.
    stores: Vec<StoreLiveness>,
}

impl RepairQueue {
    /// Queues all regions that lack copies, if a store has failed, returned or joined.
    pub(super) fn refresh(&mut self, view: ClusterView<'_>) {
        if liveness(view).eq(self.stores.iter().copied()) {
            return;
        }
        self.stores = liveness(view).collect();
        let wanted = view.target_replicas();
        for info in view.tree.entries_from(&[], usize::MAX) {
            let live_copies = view.live_copies(info);
            if live_copies < wanted {
                self.push(QueuedRepair { live_copies, region: info.id() });
            }
        }
    }

    pub(super) fn push(&mut self, entry: QueuedRepair) {
        self.waiting.insert(entry);
    }

    /// Removes and returns the entry that follows `last`, or the first one.
    pub(super) fn take_after(&mut self, last: Option<QueuedRepair>) -> Option<QueuedRepair> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let entry = *self.waiting.range((from, Bound::Unbounded)).next()?;
        self.waiting.take(&entry)
    }

    /// Whether another region with fewer live copies waits.
    pub(super) fn has_more_urgent(&self, entry: QueuedRepair) -> bool {
        let first_other = self.waiting.iter().find(|other| other.region != entry.region);
        first_other.is_some_and(|other| other.live_copies < entry.live_copies)
    }
}

fn liveness(view: ClusterView<'_>) -> impl Iterator<Item = StoreLiveness> {
    view.stores.iter().map(move |store| StoreLiveness {
        is_disconnected: view.is_disconnected(store.id()),
        is_dead: view.is_dead(store.id()),
    })
}
