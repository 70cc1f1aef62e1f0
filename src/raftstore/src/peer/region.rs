//! The region as of what this store has applied, and this store's peer of it: the contents of the
//! [`RegionRecord`](crate::records::RegionRecord) on disk.
//!
//! Invariants:
//! 1. While a region lists this store's peer, `me` equals that entry.
//! 2. An uninitialized peer (created by a message, no snapshot yet) knows its region's id and
//!    epoch, but no members: `peers` is empty.

use std::sync::Arc;

use bytes::Bytes;
use proto::ids::{PeerId, RegionId};
use proto::metapb;

use super::{Context, Peer};
use crate::command::Epoch;
use crate::error::RegionError;
use crate::msg::RequestHeader;

#[derive(Debug)]
pub(super) struct RegionState {
    id: RegionId,
    pub(super) me: metapb::Peer,
    meta: Arc<metapb::Region>,
    /// The regions that resulted from the last split, this one among them, for clients that still
    /// know the undivided region. Shared by all of them.
    pub(super) siblings: Arc<[metapb::Region]>,
}

impl RegionState {
    pub(super) fn new(meta: metapb::Region, me: metapb::Peer) -> RegionState {
        RegionState {
            id: RegionId::from(meta.id),
            me,
            meta: Arc::new(meta),
            siblings: Arc::default(),
        }
    }

    pub(super) fn id(&self) -> RegionId {
        self.id
    }

    /// The region's range, epoch and peers.
    pub(super) fn meta(&self) -> &Arc<metapb::Region> {
        &self.meta
    }

    /// Whether the region no longer lists this store's peer.
    pub(super) fn is_removed(&self) -> bool {
        !self.meta.peers.is_empty() && self.meta.peers.iter().all(|peer| peer.id != self.me.id)
    }

    /// The peers on other stores.
    pub(super) fn others(&self) -> impl Iterator<Item = &metapb::Peer> {
        self.meta.peers.iter().filter(|peer| peer.id != self.me.id)
    }

    /// Takes over a later state of the region.
    pub(super) fn update(&mut self, meta: metapb::Region) {
        if let Some(me) = meta.peers.iter().find(|peer| peer.id == self.me.id) {
            self.me = *me;
        }
        self.meta = Arc::new(meta);
    }

    /// The other regions of the last split.
    pub(super) fn parts(&self) -> Vec<RegionId> {
        let ids = self.siblings.iter().map(|part| RegionId::from(part.id));
        ids.filter(|id| *id != self.id).collect()
    }

    /// Requests for data depend only on the key range, so `version` is compared and `conf_ver` not.
    pub(super) fn check_version(&self, header: &RequestHeader) -> Result<(), RegionError> {
        header.check_version(&self.meta).map_err(|_| self.epoch_not_match())
    }

    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), RegionError> {
        if self.meta.contains(key) {
            Ok(())
        } else {
            Err(RegionError::key_not_in_region(Bytes::copy_from_slice(key), &self.meta))
        }
    }

    /// The error for a request with another epoch. It lists all regions of the last split, so that
    /// the client need not ask the scheduler.
    pub(super) fn epoch_not_match(&self) -> RegionError {
        let siblings = self.siblings.iter().filter(|part| part.id != self.id.get()).cloned();
        let current = std::iter::once(metapb::Region::clone(&self.meta)).chain(siblings);
        RegionError::EpochNotMatch { current: current.collect() }
    }
}

impl Peer {
    /// The region as of what is applied.
    pub(crate) fn region(&self) -> &metapb::Region {
        self.region.meta()
    }

    /// The same as [`Peer::region`]. A change of the region replaces the `Arc`.
    pub(crate) fn shared_region(&self) -> &Arc<metapb::Region> {
        self.region.meta()
    }

    /// The region's epoch as of what is applied.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch::from(&self.region().region_epoch.unwrap_or_default())
    }

    /// This store's entry in the region.
    pub(crate) fn me(&self) -> metapb::Peer {
        self.region.me
    }

    pub(crate) fn peer_id(&self) -> PeerId {
        PeerId::from(self.region.me.id)
    }

    pub(crate) fn find_peer(&self, id: PeerId) -> Option<&metapb::Peer> {
        self.region().peers.iter().find(|peer| peer.id == id.get())
    }

    /// Whether this peer knows its region's members: a peer that a message created does not, until
    /// its first snapshot is installed or its region is split off here.
    pub(crate) fn is_initialized(&self) -> bool {
        !self.region().peers.is_empty()
    }

    /// Whether the region no longer lists this peer.
    pub(crate) fn is_removed(&self) -> bool {
        self.region.is_removed()
    }

    /// The region has changed. Readers must not go on with the old one.
    pub(super) fn set_region(&mut self, region: metapb::Region, context: &Context<'_>) {
        self.withdraw_delegate(context);
        self.release_followers(&region.peers);
        self.size.cancel_requests();
        if region.start_key != self.region().start_key || region.end_key != self.region().end_key {
            self.load.restart_measurement(context.now);
        }
        self.region.update(region);
        self.heartbeats.update_members(context.tick, self.region.meta());
        self.stale_check.forget_unknown_peers();
        self.outgoing.heartbeat_due = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u64, version: u64) -> metapb::Region {
        let peers = [10, 20].map(|id| metapb::Peer { id, store_id: id / 10, ..Default::default() });
        metapb::Region {
            id,
            start_key: "b".into(),
            end_key: "m".into(),
            region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version }),
            peers: peers.into(),
        }
    }

    #[test]
    fn own_entry_follows_the_region_until_it_is_removed() {
        let mut state = RegionState::new(region(7, 1), region(7, 1).peers[0]);
        let mut next = region(7, 1);
        next.peers[0].set_role(metapb::PeerRole::DemotingVoter);
        state.update(next.clone());
        assert_eq!(state.me.role(), metapb::PeerRole::DemotingVoter);
        assert_eq!(state.others().map(|peer| peer.id).collect::<Vec<_>>(), [20]);
        next.peers.remove(0);
        state.update(next);
        assert!(state.is_removed());
        assert_eq!(state.me.id, 10);
    }

    #[test]
    fn an_epoch_error_lists_each_region_of_the_split_once() {
        let mut state = RegionState::new(region(7, 2), region(7, 2).peers[0]);
        state.siblings = [region(7, 2), region(8, 2)].into();
        let RegionError::EpochNotMatch { current } = state.epoch_not_match() else { panic!() };
        assert_eq!(current.iter().map(|region| region.id).collect::<Vec<_>>(), [7, 8]);
        assert_eq!(state.check_key(b"b"), Ok(()));
        assert!(matches!(state.check_key(b"a"), Err(RegionError::KeyNotInRegion { .. })));
        assert!(matches!(state.check_key(b"m"), Err(RegionError::EpochNotMatch { .. })));
    }
}
