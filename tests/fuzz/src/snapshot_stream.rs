//! Builds snapshot streams with correct checksums around arbitrary content.

use bytes::{BufMut, Bytes};
use engine::Cf;
use prost::Message;
use proto::eraftpb::{self, ConfState, MessageType, Snapshot, SnapshotMetadata};
use proto::flotillapb::snapshot_chunk::{Data, Footer, Part};
use proto::flotillapb::{ApplyState, SnapshotMeta};
use proto::metapb::RegionEpoch;
use proto::raft_serverpb::RaftMessage;
use raftstore::command::ClientId;
use raftstore::keys::{Family, Key};

use crate::generator::{Generator, ReceiverState, RegionState};
use crate::random::Random;

/// The input of the target `snapshot`.
#[derive(Clone, Message)]
pub(crate) struct SnapshotStream {
    #[prost(message, required, tag = "1")]
    pub(crate) meta: SnapshotMeta,
    /// The records after the apply state.
    #[prost(bytes = "vec", tag = "2")]
    records: Vec<u8>,
    #[prost(uint32, tag = "3")]
    chunk_bytes: u32,
    /// Whether `records` is the whole content.
    #[prost(bool, tag = "4")]
    omits_apply_state: bool,
}

fn put_record(out: &mut Vec<u8>, cf: Cf, key: &[u8], value: &[u8]) {
    out.put_u8(cf.index() as u8);
    for part in [key, value] {
        out.put_u32(part.len() as u32);
        out.put_slice(part);
    }
}

impl SnapshotStream {
    /// A valid snapshot without data.
    pub(crate) fn empty(of: &RegionState) -> SnapshotStream {
        let voters = of.region.peers.iter().map(|peer| peer.id).collect();
        let meta = SnapshotMeta {
            region: Some(of.region.clone()),
            index: of.last_index,
            term: of.term,
            conf_state: Some(ConfState { voters, ..ConfState::default() }),
            format_version: 1,
            ..SnapshotMeta::default()
        };
        SnapshotStream { meta, chunk_bytes: 100, ..SnapshotStream::default() }
    }

    /// A snapshot of the last region.
    pub(crate) fn generate(random: &mut Random, state: &ReceiverState) -> SnapshotStream {
        let of = state.regions.last().expect("a region");
        let mut stream = SnapshotStream::empty(of);
        stream.meta.index += 2;
        let session = Generator::new(random, state).encoded("flotilla.SessionRecord");
        let key = Key::Session(of.region.id.into(), ClientId(random.odd_number()));
        put_record(&mut stream.records, Cf::Raft, &key.encode(), &session);
        for family in Family::ALL {
            let key = [&of.region.start_key[..], &random.odd_bytes()].concat().into();
            if random.one_in(2) {
                let key = family.engine_key(&key);
                let value = random.odd_bytes();
                put_record(&mut stream.records, family.cf(), &key, &value);
            }
        }
        let odd: SnapshotMeta = Generator::new(random, state).decoded("flotilla.SnapshotMeta");
        match random.below(10) {
            0 => stream.meta = SnapshotMeta { format_version: 1, ..odd },
            1 | 2 => stream.meta.region = odd.region,
            3 => stream.meta.index = random.odd_number(),
            4 => random.mutate(&mut stream.records),
            5 => {
                let epoch =
                    RegionEpoch { conf_ver: random.odd_number(), version: random.odd_number() };
                stream.meta.region.get_or_insert_default().region_epoch = Some(epoch);
            }
            _ => {}
        }
        stream
    }

    pub(crate) fn message(&self, to: &RegionState) -> RaftMessage {
        let SnapshotMeta { index, term, conf_state, .. } = self.meta.clone();
        let metadata = Some(SnapshotMetadata { conf_state, index, term });
        let snapshot =
            Some(Box::new(Snapshot { data: self.meta.encode_to_vec().into(), metadata }));
        let term = term.max(to.term);
        to.envelope(eraftpb::Message { snapshot, term, ..to.message(MessageType::MsgSnapshot) })
    }

    /// The chunks and the footer.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let SnapshotMeta { index, term, state_hash, gc_safe_point, .. } = self.meta;
        let state = ApplyState {
            applied_index: index,
            applied_term: term,
            truncated_index: index,
            truncated_term: term,
            state_hash,
            gc_safe_point,
        };
        let mut content = Vec::new();
        if let Some(region) = self.meta.region.as_ref().filter(|_| !self.omits_apply_state) {
            let key = Key::ApplyState(region.id.into()).encode();
            put_record(&mut content, Cf::Raft, &key, &state.encode_to_vec());
        }
        content.extend(&self.records);
        let chunk = |(data, sequence): (&[u8], u64)| {
            let crc32 = crc32fast::hash(data);
            Part::Data(Data { sequence, data: Bytes::copy_from_slice(data), crc32 })
        };
        let chunk_bytes = (self.chunk_bytes as usize).max(content.len() / 16 + 1);
        let mut parts: Vec<Part> = content.chunks(chunk_bytes).zip(0..).map(chunk).collect();
        let chunks = parts.len() as u64;
        let bytes = content.len() as u64;
        parts.push(Part::Footer(Footer { chunks, bytes, crc32: crc32fast::hash(&content) }));
        parts
    }
}
