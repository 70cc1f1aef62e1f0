//! Whether a region still has its peer on this store.
//!
//! A removed peer that was disconnected may get no notice of its removal. So a peer that hears from
//! no leader asks at intervals: the other peers it knows (`MsgCheckStalePeer`), and less often the
//! scheduler. It accepts as proof
//! - a tombstone message for exactly its id, with a later epoch than its own;
//! - a message for a later peer of the region on this store, with a later epoch: the earlier one
//!   must have been removed;
//! - the scheduler's answer, if it shows the region in a later epoch without this peer, or if the
//!   region's start key belongs to another region of a later version. Then the region was merged
//!   away, because a region never loses its start key while it lives. But if this store has a peer
//!   of that other region, or of the merge target, that peer will destroy this one, unless it has
//!   the start key already: this peer then never had data.
//!
//! Epochs only grow and peer ids are used once, so late or repeated messages cannot make a member
//! leave.

use proto::ids::{PeerId, RegionId};
use proto::metapb;
use proto::raft_serverpb::{LogPosition, RaftMessage};
use raft::{LogIndex, Term};

use super::Store;
use crate::records::RegionRecord;
use crate::status::DropReason;

impl Store {
    /// Another store says that a peer here is no longer a member.
    pub(super) fn on_tombstone(&mut self, message: &RaftMessage) -> Result<(), DropReason> {
        let region = RegionId::from(message.region_id);
        let to = message.to_peer.ok_or(DropReason::Incomplete)?;
        let peer = self.peers.get(region).ok_or(DropReason::UnknownRegion)?;
        if peer.peer_id() != PeerId::from(to.id) {
            return Err(DropReason::WrongPeer);
        }
        let said = message.region_epoch.unwrap_or_default();
        let known = peer.region().region_epoch.unwrap_or_default();
        if said.conf_ver <= known.conf_ver {
            return Err(DropReason::OldNews);
        }
        let LogPosition { index, term } =
            message.removed_at.as_deref().copied().unwrap_or_default();
        self.schedule_destroy_at(region, LogIndex(index), Term(term));
        Ok(())
    }

    /// Another peer hears from no leader and asks whether it is still a member.
    pub(super) fn on_stale_question(&mut self, message: &RaftMessage) -> Result<(), DropReason> {
        let region = RegionId::from(message.region_id);
        let from = message.from_peer.ok_or(DropReason::Incomplete)?;
        self.tell_if_removed(region, &from, &message.region_epoch.unwrap_or_default());
        Ok(())
    }

    /// Tells a sender that it was removed, if this store knows that.
    pub(super) fn tell_if_removed(
        &mut self,
        region: RegionId,
        from: &metapb::Peer,
        epoch: &metapb::RegionEpoch,
    ) {
        let Some(peer) = self.peers.get(region) else {
            return self.tell_by_tombstone(region, from, epoch);
        };
        if peer.has_removed(from, epoch) {
            self.output.outbox.push(peer.tombstone_notice(*from, None));
        }
    }

    /// Tells a sender that it was removed, if the tombstone of the region's peer here shows that.
    /// When a region is merged away all its peers end, except those that were removed before and do
    /// not know it.
    fn tell_by_tombstone(
        &mut self,
        region: RegionId,
        from: &metapb::Peer,
        epoch: &metapb::RegionEpoch,
    ) {
        if self.destroy_queue.tombstone(region).is_none() {
            return;
        }
        let record = RegionRecord::read(self.engine.snapshot().as_ref(), region);
        let Some(record) = record.ok().flatten() else { return };
        let last = record.region.region_epoch.unwrap_or_default();
        let is_member = record.region.peers.iter().any(|peer| peer.id == from.id);
        if !record.is_uninitialized() && !is_member && epoch.conf_ver < last.conf_ver {
            self.output.outbox.push(RaftMessage {
                region_id: region.get(),
                from_peer: record.peer,
                to_peer: Some(*from),
                region_epoch: Some(last),
                is_tombstone: true,
                ..RaftMessage::default()
            });
        }
    }

    /// The scheduler has answered a [`RegionQuery`](crate::msg::RegionQuery): `holder` has
    /// the start key of `asked`.
    pub(super) fn on_region_answer(&mut self, asked: RegionId, holder: &metapb::Region) {
        let Some(peer) = self.peers.get(asked) else { return };
        let known = peer.region().region_epoch.unwrap_or_default();
        let said = holder.region_epoch.unwrap_or_default();
        let is_member = holder.peers.iter().any(|member| member.id == peer.peer_id().get());
        let holder_id = RegionId::from(holder.id);
        let is_gone = if holder_id == asked {
            said.conf_ver > known.conf_ver && !is_member && !holder.peers.is_empty()
        } else {
            let start = &peer.region().start_key;
            let is_later = |region: &metapb::Region| {
                region.contains(start)
                    && region.region_epoch.unwrap_or_default().version > known.version
            };
            let here = self.peers.get(holder_id);
            let is_here = here.is_some() || self.is_occupied(holder_id);
            let has_passed =
                here.is_some_and(|here| here.is_initialized() && is_later(here.region()));
            is_later(holder) && (has_passed || !is_here) && !self.is_needed_by_target(peer)
        };
        if is_gone {
            self.schedule_destroy(asked);
        }
    }
}
