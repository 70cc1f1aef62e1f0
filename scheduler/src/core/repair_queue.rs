//! Regions that wait for a repair slot, ordered by their number of live copies.
//!
//! An entry only requests a check: the region is judged anew when its turn comes. A region whose
//! repair is impossible leaves the queue, and is found again by the patrol.

use std::collections::BTreeSet;
use std::ops::Bound;

use proto::ids::RegionId;

use super::placement::ClusterView;

/// A region's live copies when it was queued, and the region.
pub(super) type Entry = (usize, RegionId);

#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    waiting: BTreeSet<Entry>,
    /// For each store at the last scan: whether it was silent, and whether it was dead.
    stores: Vec<(bool, bool)>,
}

impl RepairQueue {
    /// Queues all regions that lack copies, if a store has failed, returned or joined.
    pub(super) fn refresh(&mut self, view: ClusterView<'_>) {
        let ids = || view.stores.iter().map(|store| store.id());
        let stores = || ids().map(|store| (view.is_disconnected(store), view.is_dead(store)));
        if stores().eq(self.stores.iter().copied()) {
            return;
        }
        self.stores = stores().collect();
        let wanted = view.target_replicas();
        let all = view.tree.entries_from(&[], usize::MAX);
        let all = all.map(|info| (view.live_copies(info), info.id()));
        self.waiting.extend(all.filter(|(copies, _)| *copies < wanted));
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.waiting.insert(entry);
    }

    /// Removes and returns the entry that follows `last`, or the first one.
    pub(super) fn take_after(&mut self, last: Option<Entry>) -> Option<Entry> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let entry = *self.waiting.range((from, Bound::Unbounded)).next()?;
        self.waiting.take(&entry)
    }

    /// Whether another region with fewer live copies waits.
    pub(super) fn has_more_urgent(&self, (copies, region): Entry) -> bool {
        let other = self.waiting.iter().find(|(_, other)| *other != region);
        other.is_some_and(|(fewest, _)| *fewest < copies)
    }
}
