//! Creates and destroys the records of regions on this store.
//!
//! # Creation
//! A peer that is created by a first message is recorded before it does anything: its ids and the
//! epoch it was told, no peers, no data. The stored record decides whether the peer may be created,
//! because a split that is being applied may have created the region meanwhile, and because a
//! tombstone rules it out for good.
//!
//! # Destruction
//! One batch deletes the region's data, sessions and apply state and replaces its record by a
//! tombstone. It is written after everything that was given to the applier earlier for this region,
//! otherwise a late write would bring data back. It deletes the range that the region has *now*:
//! the store loop may know an older, larger range, part of which belongs to another region since.
//! Log and hard state belong to the store loop: it deletes them once it knows of the tombstone, or
//! when the store opens and finds them beside one.

use engine::{Cf, WriteBatch};
use proto::flotillapb::PeerState;
use proto::ids::RegionId;
use proto::metapb;
use raft::{LogIndex, Term};

use super::applier::Applier;
use super::error::ApplyError;
use super::task::{ApplyResult, Effect};
use crate::keys::{self, Key};
use crate::records::RegionRecord;

/// Adds the destruction of a peer to `batch`: the tombstone, and the deletion of everything else
/// that the applier stores for the region. `tombstone` holds the region in its last state.
pub(crate) fn put_tombstone(tombstone: &RegionRecord, batch: &mut WriteBatch) {
    assert_eq!(tombstone.state, PeerState::Tombstone, "only a tombstone replaces a region");
    let region = &tombstone.region;
    let id = RegionId::from(region.id);
    let sessions = (Cf::Raft, keys::session_range(id));
    // A peer that was never initialised owns no keys, whatever range it was told.
    let owned = if tombstone.is_uninitialized() { Vec::new() } else { keys::data_ranges(region) };
    for (cf, range) in std::iter::once(sessions).chain(owned) {
        batch.delete_range(cf, range.lower, range.upper.unwrap_or_default());
    }
    batch.delete(Cf::Raft, Key::ApplyState(id).encode());
    batch.put(Cf::Raft, Key::RegionState(id).encode(), tombstone.encode());
}

impl Applier {
    /// Reads the record of a region. Everything executed must be written.
    fn stored_record(&self, region: RegionId) -> Result<Option<RegionRecord>, ApplyError> {
        Ok(RegionRecord::read(self.engine.snapshot().as_ref(), region)?)
    }

    /// Records a peer that a first message asks for, unless an existing record rules it out.
    pub(super) fn create(
        &mut self,
        region: metapb::Region,
        peer: metapb::Peer,
    ) -> Result<ApplyResult, ApplyError> {
        self.flush()?;
        assert!(region.peers.is_empty(), "a peer is created without knowing its region");
        let id = RegionId::from(region.id);
        let free = match self.stored_record(id)? {
            None => true,
            Some(found) => {
                found.state == PeerState::Tombstone
                    && found.peer.is_some_and(|last| last.id < peer.id)
            }
        };
        if free {
            let mut batch = WriteBatch::new();
            let record = RegionRecord::normal(region, Some(peer));
            batch.put(Cf::Raft, Key::RegionState(id).encode(), record.encode());
            self.engine.write(&batch)?;
        }
        Ok(ApplyResult::of_lifecycle(id, Effect::Created { peer, created: free }))
    }

    /// Destroys a peer. `region` and `known_removal`, what the store loop knows, count only if the
    /// applier does not know the region.
    pub(super) fn destroy(
        &mut self,
        region: metapb::Region,
        peer: metapb::Peer,
        known_removal: Option<(LogIndex, Term)>,
    ) -> Result<ApplyResult, ApplyError> {
        self.flush()?;
        let id = RegionId::from(region.id);
        let applied = self.regions.remove(&id);
        self.change_index.forget(id);
        self.notes.forget(id);
        let stored = self.stored_record(id)?;
        if let Some(found) = stored.filter(|found| found.state == PeerState::Tombstone) {
            // The region was merged away, or destroyed by an earlier task.
            let peer = found.peer.unwrap_or(peer);
            let removed_at = found.removed_at;
            return Ok(ApplyResult::of_lifecycle(id, Effect::Destroyed { peer, removed_at }));
        }
        let (region, removed_at) = match applied {
            Some(apply) => (apply.region().clone(), apply.removed_at.or(known_removal)),
            None => (region, known_removal),
        };
        let mut batch = WriteBatch::new();
        put_tombstone(&RegionRecord::tombstone(region, Some(peer), removed_at), &mut batch);
        self.engine.write(&batch)?;
        Ok(ApplyResult::of_lifecycle(id, Effect::Destroyed { peer, removed_at }))
    }
}
