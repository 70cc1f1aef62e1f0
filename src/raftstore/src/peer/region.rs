//! The region as of what this store has applied, and this store's peer of it: the contents of the
//! [`RegionRecord`](crate::records::RegionRecord) on disk.
//!
//! Invariants:
//! 1. While a region lists this store's peer, `me` equals that entry.
//! 2. An uninitialized peer (created by a message, no snapshot yet) knows its region's id and
//!    epoch, but no members: `peers` is empty.
//! 3. `frozen` is present exactly while the region is the source of a merge.

use std::sync::Arc;

use bytes::Bytes;
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;

use super::{Context, Peer};
use crate::command::Epoch;
use crate::error::RegionError;
use crate::msg::RequestHeader;
use crate::records::{MergeState, has_passed};

#[derive(Debug)]
pub(crate) struct RegionState {
    id: RegionId,
    me: metapb::Peer,
    meta: Arc<metapb::Region>,
    /// The regions that resulted from the last split, this one among them, for clients that still
    /// know the undivided region. Shared by all of them.
    siblings: Arc<[metapb::Region]>,
    /// The region's epoch when its state last came by a snapshot; 0 if it never did.
    snapshot_epoch: metapb::RegionEpoch,
    /// Boxed, as everything that is rare: a store holds thousands of peers.
    frozen: Option<Box<Frozen>>,
}

/// The region is the source of a merge.
#[derive(Debug)]
struct Frozen {
    merge: MergeState,
    /// The tick at which the region was frozen here; 0 if that was before the store was opened.
    since_tick: u64,
}

impl RegionState {
    pub(crate) fn new(meta: metapb::Region, me: metapb::Peer) -> RegionState {
        RegionState {
            id: RegionId::from(meta.id),
            me,
            meta: Arc::new(meta),
            siblings: Arc::default(),
            snapshot_epoch: metapb::RegionEpoch::default(),
            frozen: None,
        }
    }

    pub(crate) fn id(&self) -> RegionId {
        self.id
    }

    pub(crate) fn me(&self) -> metapb::Peer {
        self.me
    }

    pub(crate) fn peer_id(&self) -> PeerId {
        PeerId::from(self.me.id)
    }

    /// The region's range, epoch and peers.
    pub(crate) fn meta(&self) -> &Arc<metapb::Region> {
        &self.meta
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch::from(&self.meta.region_epoch.unwrap_or_default())
    }

    pub(crate) fn is_initialized(&self) -> bool {
        !self.meta.peers.is_empty()
    }

    /// Whether the region no longer lists this store's peer.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_initialized() && self.find_peer(self.peer_id()).is_none()
    }

    pub(crate) fn find_peer(&self, id: PeerId) -> Option<&metapb::Peer> {
        self.meta.peers.iter().find(|peer| peer.id == id.get())
    }

    pub(crate) fn peer_on(&self, store: StoreId) -> Option<&metapb::Peer> {
        self.meta.peers.iter().find(|peer| peer.store_id == store.get())
    }

    /// The peers on other stores.
    pub(crate) fn others(&self) -> impl Iterator<Item = &metapb::Peer> {
        self.meta.peers.iter().filter(|peer| peer.id != self.me.id)
    }

    /// Takes over a later state of the region.
    pub(crate) fn update(&mut self, meta: metapb::Region) {
        if let Some(me) = meta.peers.iter().find(|peer| peer.id == self.me.id) {
            self.me = *me;
        }
        self.meta = Arc::new(meta);
    }

    pub(crate) fn set_siblings(&mut self, siblings: Arc<[metapb::Region]>) {
        self.siblings = siblings;
    }

    /// The other regions of the last split.
    pub(crate) fn parts(&self) -> Vec<RegionId> {
        let ids = self.siblings.iter().map(|part| RegionId::from(part.id));
        ids.filter(|id| *id != self.id).collect()
    }

    /// The merge and the snapshot epoch, as they were read from disk or came by a snapshot.
    pub(crate) fn restore_history(
        &mut self,
        merging: Option<MergeState>,
        snapshot_epoch: Option<metapb::RegionEpoch>,
        tick: u64,
    ) {
        self.frozen = merging.map(|merge| Box::new(Frozen { merge, since_tick: tick }));
        self.snapshot_epoch = snapshot_epoch.unwrap_or_default();
    }

    /// Whether this store applied, from the log, the change that took the region past `epoch`.
    pub(crate) fn has_passed(&self, epoch: metapb::RegionEpoch) -> bool {
        has_passed(&self.meta, Some(self.snapshot_epoch), epoch)
    }

    pub(crate) fn merging(&self) -> Option<&MergeState> {
        self.frozen.as_ref().map(|frozen| &frozen.merge)
    }

    /// The tick at which the region was frozen here.
    pub(crate) fn merging_since(&self) -> u64 {
        self.frozen.as_ref().map_or(0, |frozen| frozen.since_tick)
    }

    /// The region is frozen as the source of a merge.
    pub(crate) fn freeze(&mut self, merge: MergeState, tick: u64) {
        self.frozen = Some(Box::new(Frozen { merge, since_tick: tick }));
    }

    /// The merge was rolled back.
    pub(crate) fn unfreeze(&mut self) {
        self.frozen = None;
    }

    /// Requests for data depend only on the key range, so `version` is compared and `conf_ver` not.
    pub(crate) fn check_version(&self, header: &RequestHeader) -> Result<(), RegionError> {
        header.check_version(&self.meta).map_err(|_| self.epoch_not_match())
    }

    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), RegionError> {
        let meta = &self.meta;
        if meta.contains(key) {
            Ok(())
        } else {
            Err(RegionError::key_not_in_region(Bytes::copy_from_slice(key), meta))
        }
    }

    /// The error for a request with another epoch. It lists all regions of the last split, so that
    /// the client need not ask the scheduler.
    pub(crate) fn epoch_not_match(&self) -> RegionError {
        let siblings = self.siblings.iter().filter(|part| part.id != self.id.get()).cloned();
        let current = std::iter::once(metapb::Region::clone(&self.meta)).chain(siblings);
        RegionError::EpochNotMatch { current: current.collect() }
    }
}

impl Peer {
    /// The region has changed. Readers must not go on with the old one.
    pub(super) fn set_region(&mut self, region: metapb::Region, context: &Context<'_>) {
        self.withdraw_delegate(context);
        self.size.cancel_requests();
        self.region.update(region);
        self.heartbeats.update_members(context.tick, self.region.meta());
        self.stale_check.forget_unknown_peers();
        self.outgoing.request_heartbeat();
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
        assert_eq!(state.me().role(), metapb::PeerRole::DemotingVoter);
        assert_eq!(state.others().map(|peer| peer.id).collect::<Vec<_>>(), [20]);
        next.peers.remove(0);
        state.update(next);
        assert!(state.is_removed());
        assert_eq!(state.peer_id(), PeerId::from(10));
    }

    #[test]
    fn an_epoch_error_lists_each_region_of_the_split_once() {
        let mut state = RegionState::new(region(7, 2), region(7, 2).peers[0]);
        state.set_siblings([region(7, 2), region(8, 2)].into());
        let RegionError::EpochNotMatch { current } = state.epoch_not_match() else { panic!() };
        assert_eq!(current.iter().map(|region| region.id).collect::<Vec<_>>(), [7, 8]);
        assert!(state.check_key(b"b").is_ok() && state.check_key(b"m").is_err());
    }
}
