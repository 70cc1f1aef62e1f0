//! Applies changes of a region's peers.
//!
//! The entry names the epoch for which the leader decided the change. If it is still current, the
//! same function decides again (`membership::changed`), so that every peer reaches the same result.
//! A refused change leaves nothing but the apply position, from which Raft learns that it is over.

use raft::Entry;

use super::error::ApplyError;
use super::region::{Context, RegionApply};
use super::task::Effect;
use crate::command::CommandDecodeError;
use crate::membership::{self, ChangePeers, ChangeRefusal};

impl RegionApply {
    /// Applies a membership entry, which may turn out to be refused.
    pub(super) fn change_peers(
        &mut self,
        entry: Entry,
        context: &mut Context<'_>,
    ) -> Result<(), ApplyError> {
        let next = self.region_after(&entry)?;
        if let Some(region) = &next {
            if !region.peers.iter().any(|peer| peer.id == self.peer.get()) {
                self.removed_at = self.removed_at.or(Some((entry.index, entry.term)));
            }
            self.set_region(region.clone(), context);
        }
        self.effects.push(Effect::ConfChange { entry, region: next });
        Ok(())
    }

    /// Returns the region after the entry, or `None` if the change is refused.
    fn region_after(&self, entry: &Entry) -> Result<Option<proto::metapb::Region>, ApplyError> {
        let raft = raft::wire::decode_conf_change(entry);
        if entry.context.is_empty() {
            let leaves = raft.is_ok_and(|raft| raft.is_leave_joint());
            return Ok(leaves.then(|| membership::changed(self.region(), &[]).ok()).flatten());
        }
        let unknown = |source| ApplyError::UnknownEntry {
            region: self.id(),
            index: entry.index,
            source: CommandDecodeError::Malformed(source),
        };
        let ChangePeers { epoch, changes } =
            ChangePeers::decode(entry.context.clone()).map_err(unknown)?;
        if changes.is_empty() || epoch != self.epoch() {
            return Ok(None);
        }
        let after = match raft {
            Ok(raft) if Ok(raft.clone()) == membership::raft_change(&changes) => {
                membership::changed(self.region(), &changes)
            }
            Ok(_) | Err(_) => Err(ChangeRefusal::Contradiction),
        };
        Ok(after.ok())
    }
}
