//! Raft messages and snapshots, for a region that exists only through them.
//!
//! Raft trusts its peers: valid messages can remove a peer, replace its range, or commit an entry
//! that stops the store. So each round has a new region, messages stay away from the regions of
//! clients, and entries only write inside the region. The fuzz targets have no such restrictions.

use bytes::Bytes;
use prost::Message;
use proto::eraftpb::MessageType;
use proto::flotillapb::snapshot_chunk::{Header, Part};
use proto::flotillapb::{RaftBatch, SnapshotChunk};
use proto::metapb::RegionEpoch;
use proto::raft_serverpb::RaftMessage;
use raftstore::command::{Command, RegionWrite, Request};

use crate::generator::{Generator, ReceiverState, RegionState};
use crate::random::Random;
use crate::snapshot_stream::SnapshotStream;

pub(super) const RAFT: &str = "/flotilla.Transport/Raft";
pub(super) const SNAPSHOT: &str = "/flotilla.Transport/Snapshot";
/// The user key at which the regions of clients end.
pub(super) const FIRST_KEY: &[u8] = b"t";
/// Above the ids that the scheduler allocates.
pub(super) const FIRST_ID: u64 = 1 << 40;

pub(super) struct ForgedRegion {
    /// With this region only.
    pub(super) state: ReceiverState,
}

impl ForgedRegion {
    pub(super) fn new(store: &ReceiverState, round: u64) -> ForgedRegion {
        let [start, end] = ["a", "z"].map(|last| format!("u{round:08}{last}"));
        let regions = vec![RegionState::new(FIRST_ID + round, store.store_id, &start, &end)];
        ForgedRegion { state: ReceiverState { regions, ..store.clone() } }
    }

    pub(super) fn region(&self) -> &RegionState {
        &self.state.regions[0]
    }

    pub(super) fn batch(&self, messages: Vec<RaftMessage>) -> Vec<Vec<u8>> {
        let cluster_id = self.state.cluster_id;
        let to_store_id = self.state.store_id;
        let from_store_id = self.region().sender().store_id;
        let batch =
            RaftBatch { cluster_id, from_store_id, to_store_id, messages, incarnations: None };
        vec![batch.encode_to_vec()]
    }

    /// The message that creates the peer.
    pub(super) fn heartbeat(&self) -> RaftMessage {
        self.region().envelope(self.region().message(MessageType::MsgHeartbeat))
    }

    /// A batch with generated ids and incarnations.
    pub(super) fn empty_batch(&self, random: &mut Random) -> Vec<Vec<u8>> {
        let batch = Generator::new(random, &self.state).decoded("flotilla.RaftBatch");
        vec![RaftBatch { messages: Vec::new(), ..batch }.encode_to_vec()]
    }

    pub(super) fn message(&self, random: &mut Random) -> RaftMessage {
        let mut message: RaftMessage =
            Generator::new(random, &self.state).decoded("raft_serverpb.RaftMessage");
        let id = self.region().region.id;
        let own_or_unknown = |named| if named == id { id } else { named | FIRST_ID << 1 };
        message.region_id = own_or_unknown(message.region_id);
        // The peer should live for most of the round.
        message.is_tombstone &= random.one_in(10);
        for entry in message.message.iter_mut().flat_map(|content| &mut content.entries) {
            entry.context.clear();
            self.restrict(&mut entry.data);
        }
        for brief in &mut message.briefs {
            brief.region_id = own_or_unknown(brief.region_id);
            brief.commands.iter_mut().for_each(|command| self.restrict(command));
        }
        message
    }

    /// Makes an entry empty unless it only writes inside the region.
    fn restrict(&self, data: &mut Bytes) {
        let is_inside = |mutation: &RegionWrite| {
            mutation.cf().zip(mutation.first_key()).is_none_or(|(family, key)| {
                key.starts_with(&self.region().region.start_key) && family.is_well_formed(key)
            })
        };
        let is_valid = |request: &Request| match request {
            Request::Mutate { mutations, .. } => mutations.iter().all(is_inside),
            Request::OpenSession { .. } => true,
        };
        match Command::decode(data.clone()) {
            Ok(Command::Write { requests, .. }) if requests.iter().all(is_valid) => {}
            _ => data.clear(),
        }
    }

    pub(super) fn chunks(&self, stream: &SnapshotStream) -> Vec<Vec<u8>> {
        let header = Part::Header(Header {
            cluster_id: self.state.cluster_id,
            from_store_id: self.region().sender().store_id,
            to_store_id: self.state.store_id,
            message: Some(stream.message(self.region())),
        });
        let parts = [header].into_iter().chain(stream.parts());
        parts.map(|part| SnapshotChunk { part: Some(part) }.encode_to_vec()).collect()
    }

    pub(super) fn snapshot(&self, random: &mut Random) -> Vec<Vec<u8>> {
        let mut stream = SnapshotStream::generate(random, &self.state);
        if let Some(region) = &mut stream.meta.region {
            region.start_key = self.region().region.start_key.clone();
            region.end_key = self.region().region.end_key.clone();
        }
        let mut chunks = self.chunks(&stream);
        let at = random.below(chunks.len());
        match random.below(8) {
            0 => drop(chunks.remove(at)),
            1 => chunks[at] = Generator::new(random, &self.state).mutated("flotilla.SnapshotChunk"),
            2 if at > 0 => random.mutate(&mut chunks[at]),
            _ => {}
        }
        chunks
    }
}

/// The message that removes the receiver's peer of a region.
pub(super) fn tombstone(of: &RegionState) -> RaftMessage {
    let region_epoch = Some(RegionEpoch { conf_ver: u64::MAX, version: 1 });
    RaftMessage {
        is_tombstone: true,
        from_peer: None,
        region_epoch,
        ..of.envelope(Default::default())
    }
}
