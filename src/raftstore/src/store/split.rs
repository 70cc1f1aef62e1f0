//! The store's part of a split: requests ids from the scheduler, and creates the peers of the new
//! regions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proto::eraftpb::{self, MessageType};
use proto::ids::RegionId;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;

use super::Store;
use crate::apply::ApplyState;
use crate::error::RegionError;
use crate::msg::{NewRegion, SplitChecked, SplitRequest};
use crate::peer::Peer;

/// Regions of which a message is kept. One split can create hundreds.
const REGIONS_MAX: usize = 4096;

/// Vote requests for regions that a split has yet to create on this store.
///
/// The range of such a region still belongs to the undivided one here, so no peer can be created
/// for it. But if the request were dropped, the candidate would miss this vote for an election
/// timeout. So the last request for each unknown region is kept, and stepped when the split creates
/// the region.
#[derive(Debug, Default)]
pub(super) struct EarlyMessages {
    by_region: BTreeMap<RegionId, RaftMessage>,
}

impl EarlyMessages {
    pub(super) fn keep(&mut self, region: RegionId, message: RaftMessage) {
        if self.by_region.len() >= REGIONS_MAX && !self.by_region.contains_key(&region) {
            // Ids grow, so the lowest one is the least likely to be created.
            self.by_region.pop_first();
        }
        // The range matters only to a store that creates the peer because of the message.
        let message = RaftMessage { start_key: Bytes::new(), end_key: Bytes::new(), ..message };
        self.by_region.insert(region, message);
    }

    pub(super) fn take(&mut self, region: RegionId) -> Option<RaftMessage> {
        self.by_region.remove(&region)
    }
}

impl Store {
    /// Starts to split a region; the header of the command was checked before. Without keys, a size
    /// check finds the middle first.
    pub(super) fn start_split(
        &mut self,
        id: RegionId,
        keys: Vec<Bytes>,
    ) -> Result<(), RegionError> {
        let Some(peer) = self.peers.get(id) else {
            return Err(RegionError::RegionNotFound { region: id });
        };
        if keys.is_empty() {
            peer.check_can_split()?;
            self.with_peer(id, |peer, context| peer.start_split_at_middle(context));
            return Ok(());
        }
        peer.check_split(&keys)?;
        let region = Arc::new(peer.region().clone());
        self.output.split_requests.push(SplitRequest { region, keys });
        Ok(())
    }

    /// Whether a message may be for a region that a split has yet to create here (see
    /// [`EarlyMessages`]). Only vote requests are worth keeping.
    pub(super) fn may_be_early(&self, message: &RaftMessage) -> bool {
        let is_vote_request = |content: &eraftpb::Message| {
            let kinds = [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote];
            kinds.contains(&content.msg_type())
        };
        !self.peers.contains(message.region_id.into())
            && message.message.as_ref().is_some_and(|content| is_vote_request(content))
    }

    /// The scheduler has answered a [`SplitRequest`].
    pub(super) fn on_split_ids(
        &mut self,
        request: &SplitRequest,
        ids: Result<Vec<NewRegion>, String>,
    ) {
        let Ok(ids) = ids else { return };
        let region = RegionId::from(request.region.id);
        // If the split is not possible any more, the client or the scheduler sees the new epoch and
        // asks again.
        let _ = self.with_peer(region, |peer, context| peer.propose_split(request, ids, context));
    }

    /// The region `divided` was split into `regions`. `created` are those new ones that have a peer
    /// on this store.
    pub(super) fn on_split(
        &mut self,
        divided: RegionId,
        regions: Vec<metapb::Region>,
        created: Vec<(RegionId, ApplyState)>,
    ) {
        let led = self.peers.get(divided).is_some_and(|peer| peer.is_leader());
        self.counters.splits += 1;
        let siblings: Arc<[metapb::Region]> = regions.as_slice().into();
        let sizes = self.with_peer(divided, |peer, context| peer.divide_size(&regions, context));
        let mut sizes = sizes.unwrap_or_default();
        for (id, state) in created {
            // A message had created the peer before the split, and another one told of its removal:
            // the applier destroys it next. A new peer would have forgotten its term and vote in
            // between.
            if self.destroy_queue.is_deleting_data(id) {
                continue;
            }
            let Some(region) = regions.iter().find(|region| region.id == id.get()) else {
                continue;
            };
            self.create_split_peer(region.clone(), state);
            self.with_peer(id, |peer, context| {
                peer.set_siblings(siblings.clone());
                peer.set_size(sizes.remove(&id).unwrap_or_default());
                if led {
                    peer.campaign(context);
                }
            });
            if let Some(message) = self.early_messages.take(id) {
                self.on_raft(message);
            }
        }
        if led {
            self.output.split_reports.push(regions);
        }
    }

    fn create_split_peer(&mut self, region: metapb::Region, state: ApplyState) {
        let id = RegionId::from(region.id);
        if self.peers.contains(id) {
            self.with_peer(id, |peer, context| peer.initialize(region, state, context));
            return;
        }
        self.destroy_queue.forget_tombstone(id);
        let peer = Peer::from_split(region, state, self.engine.clone(), &self.env.config);
        // The applier has taken from the region's list that it has a peer on this store.
        let peer = peer.unwrap_or_else(|error| panic!("a region created by a split: {error}"));
        self.peers.insert(id, peer);
    }

    pub(super) fn on_split_checked(&mut self, checked: SplitChecked) {
        let region = RegionId::from(checked.check.region.id);
        self.with_peer(region, |peer, context| peer.on_split_checked(checked, context));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_regions_make_room() {
        let mut early = EarlyMessages::default();
        for id in 1..=REGIONS_MAX as u64 + 1 {
            early.keep(id.into(), RaftMessage { region_id: id, ..RaftMessage::default() });
        }
        assert!(early.take(1.into()).is_none());
        assert_eq!(early.take(2.into()).map(|message| message.region_id), Some(2));
    }
}
