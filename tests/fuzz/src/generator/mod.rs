//! Generates encoded protobuf messages of any type. Most fields get a valid value; a few are *odd*:
//! missing, repeated often, extreme or arbitrary. So a message usually passes the first checks of
//! its receiver and has one or two faults for the later ones.

mod meaning;
pub(crate) mod schema;
mod state;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::codec;
use proto::kvrpcpb::{Mutation, Op};

use self::meaning::Meaning;
use self::schema::{Field, Kind, MessageType, SCHEMA};
pub(crate) use self::state::{ReceiverState, RegionState};
use crate::random::Random;

/// Nested messages; etcd's transactions are recursive.
const DEPTH_MAX: usize = 9;

pub(crate) struct Generator<'a> {
    random: &'a mut Random,
    state: &'a ReceiverState,
    region: &'a RegionState,
    /// One of this many fields is odd.
    odd_fields: usize,
    /// Length of the lists of a message, which often must be equal.
    list_length: usize,
    entry_index: u64,
}

impl<'a> Generator<'a> {
    /// A generator for one of the regions.
    pub(crate) fn new(random: &'a mut Random, state: &'a ReceiverState) -> Generator<'a> {
        let region = &state.regions[random.below(state.regions.len())];
        let odd_fields = random.pick(&[8, 24, 24, 64, 256]);
        let list_length = random.pick(&[1, 1, 1, 2, 3]);
        Generator { random, state, region, odd_fields, list_length, entry_index: 0 }
    }

    /// A message that is valid protobuf.
    pub(crate) fn encoded(&mut self, name: &str) -> Vec<u8> {
        self.message(SCHEMA.message(name), 0)
    }

    /// A message of which sometimes bytes are changed.
    pub(crate) fn mutated(&mut self, name: &str) -> Vec<u8> {
        let mut bytes = self.encoded(name);
        if self.random.one_in(10) && !SCHEMA.message(name).has_address(DEPTH_MAX) {
            self.random.mutate(&mut bytes);
        }
        bytes
    }

    /// The first result of [`Generator::mutated`] that can be decoded.
    pub(crate) fn decoded<M: Message + Default>(&mut self, name: &str) -> M {
        (0..100).find_map(|_| M::decode(bytes::Bytes::from(self.mutated(name))).ok()).expect(name)
    }

    /// A write command. The log accepts only the shortest encoding.
    pub(crate) fn command(&mut self) -> Vec<u8> {
        let bytes = self.message(SCHEMA.message("flotilla.Command"), 3);
        proto::flotillapb::Command::decode(&bytes[..]).expect("valid protobuf").encode_to_vec()
    }

    fn message(&mut self, message: &MessageType, depth: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        if depth < DEPTH_MAX {
            let alternative = self.random.below(message.alternatives.len().max(1));
            for field in message.fields.iter().chain(message.alternatives.get(alternative)) {
                self.field(field, depth, &mut out);
            }
        }
        out
    }

    fn field(&mut self, field: &Field, depth: usize, out: &mut Vec<u8>) {
        let is_odd = self.random.one_in(self.odd_fields);
        let count = match field.meaning {
            _ if is_odd && field.is_repeated => self.random.pick(&[0, 1, 1, 2, 24 >> depth]),
            _ if is_odd => self.random.pick(&[0, 1, 1, 1]),
            Meaning::Unset => 0,
            Meaning::Rare if !self.random.one_in(4) => 0,
            Meaning::NewId if field.is_repeated => self.region.region.peers.len(),
            _ if field.is_repeated => self.list_length,
            _ => 1,
        };
        for _ in 0..count {
            let bytes = match &field.kind {
                Kind::Number | Kind::OneOf(_) => {
                    let number = if is_odd { self.random.odd_number() } else { self.number(field) };
                    encode_key(field.number, WireType::Varint, out);
                    encode_varint(number, out);
                    continue;
                }
                Kind::Fixed64 => {
                    encode_key(field.number, WireType::SixtyFourBit, out);
                    out.extend(self.random.odd_number().to_le_bytes());
                    continue;
                }
                Kind::Text => self.text(field, is_odd).into_bytes(),
                Kind::Bytes if is_odd => self.random.odd_bytes(),
                Kind::Bytes => self.bytes(field.meaning),
                Kind::Message(index) => self.nested(field, &SCHEMA.messages[*index], depth),
            };
            encode_key(field.number, WireType::LengthDelimited, out);
            encode_varint(bytes.len() as u64, out);
            out.extend(bytes);
        }
    }

    fn nested(&mut self, field: &Field, message: &MessageType, depth: usize) -> Vec<u8> {
        let mut out = match (field.meaning, message.name.as_str()) {
            (Meaning::Peer, "metapb.Peer") => self.region.region.peers[0].encode_to_vec(),
            (Meaning::Sender, _) => self.region.sender().encode_to_vec(),
            (Meaning::Region, "metapb.Region") => self.region.region.encode_to_vec(),
            (Meaning::LockMutation, _) => {
                let op = Op::PessimisticLock.into();
                let key = self.bytes(Meaning::Key).into();
                Mutation { op, key, ..Mutation::default() }.encode_to_vec()
            }
            _ => return self.message(message, depth + 1),
        };
        if self.random.one_in(self.odd_fields / 2) {
            // A field that occurs again replaces the first value.
            let changed = &message.fields[self.random.below(message.fields.len())];
            let odd_fields = std::mem::replace(&mut self.odd_fields, 2);
            self.field(changed, depth + 1, &mut out);
            self.odd_fields = odd_fields;
        }
        out
    }

    fn number(&mut self, field: &Field) -> u64 {
        let RegionState { region, term, last_index, .. } = self.region;
        let small = self.random.below(4) as u64;
        let near = [0, 0, 0, 0, 0, 1, 1, -1];
        match (field.meaning, &field.kind) {
            (Meaning::OneOf(numbers), _) => self.random.pick(numbers),
            (_, Kind::OneOf(numbers)) => self.random.pick(numbers),
            (Meaning::ClusterId, _) => self.state.cluster_id,
            (Meaning::StoreId, _) => self.state.store_id,
            (Meaning::SenderStoreId, _) => self.region.sender().store_id,
            (Meaning::RegionId, _) => region.id,
            (Meaning::NewId, _) => 50 + self.random.below(50) as u64,
            (Meaning::ConfVersion, _) => region.region_epoch.unwrap_or_default().conf_ver,
            (Meaning::Version, _) => region.region_epoch.unwrap_or_default().version,
            (Meaning::PeerId, _) => region.peers[0].id,
            (Meaning::SenderId, _) => self.region.sender().id,
            (Meaning::Term, _) => term.wrapping_add_signed(self.random.pick(&near)),
            (Meaning::Index, _) => last_index.wrapping_add_signed(self.random.pick(&near)),
            (Meaning::PreviousIndex, _) => {
                self.entry_index = last_index.wrapping_add_signed(self.random.pick(&near));
                self.entry_index
            }
            (Meaning::EntryIndex, _) => {
                self.entry_index = self.entry_index.wrapping_add(1);
                self.entry_index
            }
            (Meaning::StartTs, _) => self.state.timestamp + small,
            (Meaning::LaterTs | Meaning::Rare, _) => self.state.timestamp + 3 + small,
            _ => small,
        }
    }

    fn bytes(&mut self, meaning: Meaning) -> Vec<u8> {
        let key = |last: u8| [&self.region.prefix[..], &[last]].concat();
        let letter = b'a' + self.random.below(6) as u8;
        match meaning {
            Meaning::Key if self.random.one_in(16) => codec::encode(&key(letter)).to_vec(),
            Meaning::Key | Meaning::StartKey => key(letter),
            Meaning::SplitKey => key(letter + 16),
            Meaning::EndKey => key(letter + 4),
            Meaning::Boundary => codec::encode(&key(letter)).to_vec(),
            Meaning::Command => self.command(),
            _ => vec![letter; if self.random.one_in(16) { 300 } else { 1 }],
        }
    }

    fn text(&mut self, field: &Field, is_odd: bool) -> String {
        let addresses = &self.state.addresses;
        match field.name.as_str() {
            _ if field.meaning == Meaning::Address => {
                let index = self.random.below(addresses.len().max(1));
                addresses.get(index).cloned().unwrap_or_default()
            }
            _ if is_odd => String::from_utf8_lossy(&self.random.odd_bytes()).into_owned(),
            "cf" => self.random.pick(&["", "default", "lock", "write"]).to_owned(),
            "value" => self.random.odd_number().to_string(),
            "name" if !self.state.names.is_empty() => {
                self.state.names[self.random.below(self.state.names.len())].clone()
            }
            _ => self.random.pick(&["", "a", "zone"]).to_owned(),
        }
    }
}
