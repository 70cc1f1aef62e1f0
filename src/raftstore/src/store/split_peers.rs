//! The store's part of a split: requests ids from the scheduler, and creates the peers of the new
//! regions.

use std::sync::Arc;

use bytes::Bytes;
use proto::eraftpb::{self, MessageType};
use proto::ids::RegionId;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;

use super::state::Store;
use crate::apply::ApplyState;
use crate::error::RegionError;
use crate::msg::{NewRegion, SplitRequest};
use crate::peer::Peer;

impl Store {
    /// An admin command to split a region. Its header was checked before. Without keys, a size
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
    /// [`EarlyMessages`](super::state)): only vote requests are worth keeping.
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
}
