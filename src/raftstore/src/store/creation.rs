//! Creating the peer that a first message asks for.
//!
//! A new member of a region learns of it by the leader's heartbeat or a candidate's vote request.
//! The applier records the peer before the peer does anything; then it steps the message. No peer
//! is created
//! - if it, or a later one, was destroyed here, as the tombstone tells;
//! - over the range of another region on this store, which has to split or to be destroyed first.
//!
//! The sender gets no reason; if it still wants the peer, it sends again.

use std::collections::BTreeMap;

use proto::ids::{PeerId, RegionId};
use proto::limits::KEY_BYTES_MAX;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;

use super::Store;
use crate::apply::ApplyTask;
use crate::peer::{Peer, is_first_message};
use crate::status::DropReason;

#[derive(Debug)]
pub(super) struct PendingPeer {
    /// The region as the message describes it, without members.
    pub(super) region: metapb::Region,
    pub(super) peer: metapb::Peer,
    /// The message that is stepped once the peer exists.
    pub(super) first_message: RaftMessage,
}

/// Peers that a first message asks for, until the applier has recorded them.
#[derive(Debug, Default)]
pub(super) struct PendingPeers {
    recording: BTreeMap<RegionId, PendingPeer>,
    /// The region that last occupied the range of a new one, which is looked at first the next
    /// time. When a region is split into thousands and this store is the last to apply the split,
    /// it occupies the range of every one of them.
    pub(super) last_occupant: Option<RegionId>,
}

/// The most uninitialized peers of a store, far more than the scheduler asks for at once.
const UNINITIALIZED_MAX: usize = 16 << 10;

/// No region boundary is longer: an encoded key has nine bytes for every eight.
const BOUNDARY_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;

fn overlap(a: &metapb::Region, b: &metapb::Region) -> bool {
    let is_before = |end: &[u8], start: &[u8]| !end.is_empty() && end <= start;
    !is_before(&a.end_key, &b.start_key) && !is_before(&b.end_key, &a.start_key)
}

impl Store {
    /// The other regions on this store whose range overlaps with that of `region`, now or once a
    /// snapshot is installed.
    pub(super) fn overlapping<'a>(
        &'a self,
        region: &'a metapb::Region,
    ) -> impl Iterator<Item = &'a metapb::Region> {
        let live =
            self.peers.values().filter(|peer| peer.is_initialized()).map(|peer| peer.region());
        let arriving = self.peers.values().filter_map(|peer| peer.arriving_region());
        let others = live.chain(arriving).chain(self.destroy_queue.occupied());
        others.filter(move |other| other.id != region.id && overlap(other, region))
    }

    /// Whether a peer of the region is being created or destroyed, so that no other one can be
    /// created.
    pub(super) fn is_occupied(&self, region: RegionId) -> bool {
        self.destroy_queue.is_destroying(region)
            || self.pending_peers.recording.contains_key(&region)
    }

    /// Creates the peer that a message for an unknown region asks for, if that is allowed.
    pub(super) fn consider_creation(&mut self, message: RaftMessage) -> Result<(), DropReason> {
        let id = RegionId::from(message.region_id);
        if self.is_occupied(id) {
            return Err(DropReason::NotYet);
        }
        let (Some(from), Some(to), Some(content)) =
            (message.from_peer, message.to_peer, message.message.clone())
        else {
            return Err(DropReason::Incomplete);
        };
        let destroyed = self.destroy_queue.tombstone(id).map(|tombstone| tombstone.peer);
        if destroyed.is_some_and(|last| last >= PeerId::from(to.id)) {
            self.answer_for_destroyed(&message);
            return Err(DropReason::Tombstone);
        }
        let epoch = message.region_epoch.ok_or(DropReason::UnknownRegion)?;
        let content =
            raft::wire::message_from_proto(*content).map_err(|_| DropReason::Malformed)?;
        if !is_first_message(&content.body) {
            return Err(DropReason::UnknownRegion);
        }
        let has_same_ids = content.to.0 == to.id && content.from.0 == from.id;
        let has_valid_ids =
            to.id != 0 && from.id != 0 && to.id != from.id && from.store_id != to.store_id;
        let [start, end] = [&message.start_key, &message.end_key];
        let has_valid_range =
            (end.is_empty() || start < end) && start.len().max(end.len()) <= BOUNDARY_BYTES_MAX;
        if id.is_none()
            || epoch.conf_ver == 0
            || !has_same_ids
            || !has_valid_ids
            || !has_valid_range
        {
            return Err(DropReason::Malformed);
        }
        let region = metapb::Region {
            id: id.get(),
            start_key: start.clone(),
            end_key: end.clone(),
            region_epoch: Some(epoch),
            peers: Vec::new(),
        };
        if self.is_range_occupied(&region) || self.uninitialized_count() >= UNINITIALIZED_MAX {
            return Err(DropReason::NotYet);
        }
        let peer = metapb::Peer { id: to.id, store_id: to.store_id, ..Default::default() };
        self.output.tasks.push(ApplyTask::Create { region: region.clone(), peer });
        self.pending_peers
            .recording
            .insert(id, PendingPeer { region, peer, first_message: message });
        Ok(())
    }

    /// Whether another region on this store holds a part of the range.
    fn is_range_occupied(&mut self, region: &metapb::Region) -> bool {
        let last = self.pending_peers.last_occupant.and_then(|last| self.peers.get(last));
        if last.is_some_and(|last| last.is_initialized() && overlap(last.region(), region)) {
            return true;
        }
        let found = self.overlapping(region).next().map(|other| RegionId::from(other.id));
        self.pending_peers.last_occupant = found;
        found.is_some()
    }

    fn uninitialized_count(&self) -> usize {
        let waiting = self.peers.values().filter(|peer| !peer.is_initialized()).count();
        waiting + self.pending_peers.recording.len()
    }

    /// The applier has recorded a peer (`created`), or found a reason not to.
    pub(super) fn on_created(&mut self, region: RegionId, peer: metapb::Peer, created: bool) {
        let Some(pending) = self.pending_peers.recording.remove(&region) else { return };
        let expected = pending.peer.id;
        assert_eq!(expected, peer.id, "region {region}: created another peer than asked for");
        if !created || self.peers.contains(region) {
            return self.count_dropped(DropReason::NotYet);
        }
        let PendingPeer { region: known, peer: me, first_message } = pending;
        match Peer::open_uninitialized(known, me, self.engine.clone(), &self.env.config) {
            Ok(peer) => {
                self.destroy_queue.forget_tombstone(region);
                self.peers.insert(region, peer);
                self.agenda.mark(region);
                self.counters.peers_created += 1;
                if let Err(reason) = self.dispatch(first_message) {
                    self.count_dropped(reason);
                }
            }
            Err(error) => self.poison(format!("region {region}: {error}")),
        }
    }
}
