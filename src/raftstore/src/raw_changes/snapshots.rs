//! The engine snapshots that a store keeps for its readers, so that they can read one moment.
//!
//! A reader checks by itself that the snapshots of all stores are one moment: each store must
//! attest to the regions that it leads. So a snapshot counts only for a region that this store has
//! led ever since. As a follower it may have lagged, and nobody has checked that.
//!
//! A snapshot may be dropped at any time. Its reader then gets current data, and is told so.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::{Engine, Snapshot};
use parking_lot::Mutex;
use proto::ids::RegionId;

use crate::summary::ChangeIndex;

/// A further reader displaces the one with the oldest snapshot.
const READERS_MAX: usize = 16;

struct Kept {
    reader: u64,
    /// A version of the store's [`ChangeIndex`], so no other store or process has this id.
    id: u64,
    snapshot: Arc<dyn Snapshot>,
    /// Whether it was taken or read since the last call of [`KeptSnapshots::drop_unused`].
    is_used: bool,
}

/// The newest snapshot of each reader, the oldest first. Clones share them.
#[derive(Clone, Default)]
pub struct KeptSnapshots(Arc<Mutex<VecDeque<Kept>>>);

impl std::fmt::Debug for KeptSnapshots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeptSnapshots").finish_non_exhaustive()
    }
}

impl KeptSnapshots {
    /// Takes a snapshot for a reader, and returns its id. Call it after the index has answered the
    /// reader: the snapshot must have all writes that the next answer does not name.
    pub fn keep(&self, reader: u64, index: &ChangeIndex, engine: &dyn Engine) -> u64 {
        let id = index.new_version();
        let snapshot = engine.snapshot();
        let mut all = self.0.lock();
        all.retain(|kept| kept.reader != reader);
        if all.len() == READERS_MAX {
            all.pop_front();
        }
        all.push_back(Kept { reader, id, snapshot, is_used: true });
        id
    }

    /// The snapshot with one of these ids, if there is one and it counts for the region.
    pub fn find(
        &self,
        ids: &[u64],
        region: RegionId,
        index: &ChangeIndex,
    ) -> Option<Arc<dyn Snapshot>> {
        let mut all = self.0.lock();
        let kept = all.iter_mut().find(|kept| ids.contains(&kept.id))?;
        kept.is_used = true;
        index.has_led_since(region, kept.id).then(|| Arc::clone(&kept.snapshot))
    }

    /// Drops the snapshots that were not used since the last call. They keep overwritten data on
    /// the disk.
    pub(super) fn drop_unused(&self) {
        self.0.lock().retain_mut(|kept| std::mem::take(&mut kept.is_used));
    }
}

#[cfg(test)]
mod tests {
    use engine::mem::MemEngine;
    use proto::metapb;
    use raft::Term;

    use super::*;

    fn lead(index: &ChangeIndex, id: u64) -> RegionId {
        index.publish(&Arc::new(metapb::Region { id, ..Default::default() }), 1.into(), Term(6));
        id.into()
    }

    #[test]
    fn a_snapshot_counts_only_for_regions_that_were_led_ever_since() {
        let index = ChangeIndex::new(1000);
        let snapshots = KeptSnapshots::default();
        let steady = lead(&index, 1);
        lead(&index, 2);
        let id = snapshots.keep(7, &index, &MemEngine::new());
        assert!(snapshots.find(&[3, id], steady, &index).is_some());
        assert!(snapshots.find(&[id + 1], steady, &index).is_none());
        for later in [lead(&index, 2), lead(&index, 3)] {
            assert!(snapshots.find(&[id], later, &index).is_none());
        }
    }

    #[test]
    fn replaced_displaced_and_unused_snapshots_are_dropped() {
        let index = ChangeIndex::new(1000);
        let snapshots = KeptSnapshots::default();
        let region = lead(&index, 1);
        let keep = |reader| snapshots.keep(reader, &index, &MemEngine::new());
        let is_kept = |id| snapshots.find(&[id], region, &index).is_some();
        let ids = Vec::from_iter((0..=READERS_MAX as u64).map(keep));
        let replacement = keep(2);
        assert_eq!([ids[0], ids[1], ids[2], replacement].map(is_kept), [false, true, false, true]);
        snapshots.drop_unused();
        assert!(is_kept(replacement));
        snapshots.drop_unused();
        assert_eq!([ids[1], replacement].map(is_kept), [false, true]);
    }
}
