//! What the generator knows about the receiver, so that messages pass its first checks.

use proto::codec;
use proto::eraftpb::{Message, MessageType};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;

#[derive(Clone, Debug, Default)]
pub(crate) struct ReceiverState {
    pub(crate) cluster_id: u64,
    pub(crate) store_id: u64,
    /// At least one.
    pub(crate) regions: Vec<RegionState>,
    /// A timestamp of the recent past.
    pub(crate) timestamp: u64,
    /// Sockets of the test itself. A receiver may connect to an address in a message, so no other
    /// one is ever generated.
    pub(crate) addresses: Vec<String>,
    /// Names of settings.
    pub(crate) names: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct RegionState {
    /// The first peer is the receiver's.
    pub(crate) region: Region,
    /// The start of generated keys.
    pub(crate) prefix: Vec<u8>,
    pub(crate) term: u64,
    pub(crate) last_index: u64,
}

impl RegionState {
    /// A new region with peers on this store and the next two, between two user keys.
    pub(crate) fn new(id: u64, store_id: u64, start: &str, end: &str) -> RegionState {
        let peer = |n| Peer { id: id * 10 + n, store_id: store_id + n, ..Peer::default() };
        let [start_key, end_key] = [start, end].map(|key| match key {
            "" => Default::default(),
            key => codec::encode(key.as_bytes()),
        });
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
        let region =
            Region { id, start_key, end_key, region_epoch, peers: (0..3).map(peer).collect() };
        RegionState { prefix: region.start_key.to_vec(), region, term: 6, last_index: 6 }
    }

    /// The peer from which messages claim to come.
    pub(crate) fn sender(&self) -> Peer {
        self.region.peers.last().copied().unwrap_or_default()
    }

    /// Adds region and peers to a Raft message.
    pub(crate) fn envelope(&self, message: Message) -> RaftMessage {
        let from = self.sender();
        let to = self.region.peers[0];
        RaftMessage {
            region_id: self.region.id,
            from_peer: Some(from),
            to_peer: Some(to),
            region_epoch: self.region.region_epoch,
            start_key: self.region.start_key.clone(),
            end_key: self.region.end_key.clone(),
            message: Some(Box::new(Message { from: from.id, to: to.id, ..message })),
            ..RaftMessage::default()
        }
    }

    /// A Raft message of the current term without content.
    pub(crate) fn message(&self, kind: MessageType) -> Message {
        Message { msg_type: kind.into(), term: self.term, ..Message::default() }
    }
}
