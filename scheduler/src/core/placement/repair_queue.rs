//! The regions that wait for a repair slot, ordered by their number of live copies.
//!
//! An entry only requests a check: the region is judged anew when its turn comes. A region whose
//! repair is impossible leaves the queue, and is found again by the patrol.

use std::collections::BTreeSet;
use std::ops::Bound;

use proto::ids::RegionId;

use super::ClusterView;

/// The regions that a search looks at in one tick.
const SLICE_REGIONS: usize = 2048;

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
    /// All stores when they last changed, ordered by id.
    stores: Vec<StoreLiveness>,
    /// When the stores were last compared with that.
    compared_ms: Option<u64>,
    /// The region at which the search goes on, unless it is complete.
    unsearched: Option<RegionId>,
    /// Whether another search is due. It waits for the end of this one, so that a store that comes
    /// and goes does not keep the last regions from being searched.
    is_search_due: bool,
}

impl RepairQueue {
    /// Begins a search for the regions that lack copies, if a store has failed, returned or joined.
    /// In a burst of heartbeats, the stores are looked at once in a millisecond.
    pub(super) fn on_heartbeat(&mut self, view: ClusterView<'_>) {
        if self.compared_ms != Some(view.now_ms) && self.compare_stores(view) {
            self.search_slice(view);
        }
    }

    /// Begins such a search, or continues it.
    pub(super) fn on_tick(&mut self, view: ClusterView<'_>) {
        self.compare_stores(view);
        self.search_slice(view);
    }

    /// Returns whether the stores have changed, which makes a search due.
    fn compare_stores(&mut self, view: ClusterView<'_>) -> bool {
        self.compared_ms = Some(view.now_ms);
        if liveness(view).eq(self.stores.iter().copied()) {
            return false;
        }
        self.stores = liveness(view).collect();
        self.is_search_due = true;
        true
    }

    fn search_slice(&mut self, view: ClusterView<'_>) {
        if self.unsearched.is_none() && std::mem::take(&mut self.is_search_due) {
            self.unsearched = Some(RegionId::default());
        }
        let Some(from) = self.unsearched else { return };
        let mut regions = view.doubtful_regions(from, SLICE_REGIONS + 1);
        self.unsearched = regions.split_off(regions.len().min(SLICE_REGIONS)).pop();
        let wanted = view.target_replicas();
        for info in regions.into_iter().filter_map(|region| view.tree.by_id(region)) {
            let live_copies = view.live_copies(info);
            if live_copies < wanted && view.may_need_repair(info) {
                self.push(QueuedRepair { live_copies, region: info.id() });
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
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
