//! Reads the stored form of large values without the gateways' code, for the checks of all worlds.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd::api::{Event, KeyValue};
use prost::Message;

/// The place of a part's kind in its key.
const KIND_INDEX: usize = 36;

/// A part of a record, with its keys still encoded.
#[derive(Message)]
struct Part {
    #[prost(message, repeated, tag = 1)]
    events: Vec<StoredEvent>,
    #[prost(message, optional, tag = 4)]
    blob: Option<KeyValue>,
    #[prost(message, repeated, tag = 5)]
    freed: Vec<BlobId>,
}

#[derive(Message)]
struct StoredEvent {
    #[prost(bool, tag = 1)]
    is_delete: bool,
    #[prost(bytes = "bytes", optional, tag = 2)]
    kv: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = 3)]
    prev_kv: Option<Bytes>,
}

/// The field that a stored key has beyond those of etcd.
#[derive(Message)]
struct Reference {
    #[prost(message, optional, tag = 100)]
    blob: Option<BlobId>,
}

#[derive(Message)]
struct BlobId {
    #[prost(int64, tag = 1)]
    first_revision: i64,
    #[prost(uint64, tag = 2)]
    sequence: u64,
    #[prost(uint32, tag = 3)]
    number: u32,
    #[prost(uint32, tag = 5)]
    further_pieces: u32,
}

/// The letter that tells the kind of a record's part.
pub(super) fn kind_of_part(key: &[u8]) -> Option<u8> {
    if key.starts_with(b"l/") { key.get(KIND_INDEX).copied() } else { None }
}

/// The keys of the pieces of the blob that a stored key names; empty if it names none.
fn pieces_of(stored_kv: &[u8]) -> Vec<Bytes> {
    let Ok(Reference { blob: Some(id) }) = Reference::decode(stored_kv) else { return Vec::new() };
    let BlobId { first_revision, sequence, number, further_pieces } = id;
    let first = format!("l/{first_revision:016x}/{sequence:016x}/b{number:04x}");
    let further = (1..=further_pieces.min(0xff)).map(|piece| format!("{first}+{piece:02x}"));
    std::iter::once(first.clone()).chain(further).map(Bytes::from).collect()
}

/// The events of a part with their values. That of a missing blob stays empty.
pub(super) fn events_of(part: Bytes, read: impl Fn(&Bytes) -> Option<Bytes>) -> Vec<Event> {
    let read_piece = |key: &Bytes| Some(Part::decode(read(key)?).ok()?.blob?.value);
    let load = |stored_kv: Bytes| {
        let kv = KeyValue::decode(stored_kv.clone()).expect("it is a key");
        let pieces: Option<Vec<Bytes>> = pieces_of(&stored_kv).iter().map(read_piece).collect();
        match pieces.filter(|pieces| !pieces.is_empty()) {
            Some(pieces) => KeyValue { value: pieces.concat().into(), ..kv },
            None => kv,
        }
    };
    let mut events = Vec::new();
    for StoredEvent { is_delete, kv, prev_kv } in Part::decode(part).expect("it is a part").events {
        events.push(Event { is_delete, kv: kv.map(load), prev_kv: prev_kv.map(load) });
    }
    events
}

/// The part of a record that would have replaced the values of these rows.
pub(super) fn part_that_frees(rows: impl Iterator<Item = Bytes>) -> Bytes {
    let freed = rows.filter_map(|row| Reference::decode(row).ok()?.blob).collect();
    Part { freed, ..Part::default() }.encode_to_vec().into()
}

/// The blobs that nothing will ever free: no row names them, and no event has replaced them.
pub(super) fn leaked<'a>(pairs: impl Iterator<Item = (&'a Bytes, Bytes)>) -> Vec<Bytes> {
    let mut blobs = BTreeSet::new();
    let mut named = BTreeSet::new();
    for (key, value) in pairs {
        match kind_of_part(key) {
            Some(b'b') => _ = blobs.insert(key.clone()),
            Some(b'e') => {
                let events = Part::decode(value).unwrap_or_default().events;
                let replaced = events.iter().filter_map(|event| event.prev_kv.as_deref());
                named.extend(replaced.flat_map(pieces_of));
            }
            None if key.starts_with(b"k/") => named.extend(pieces_of(&value)),
            _ => {}
        }
    }
    blobs.difference(&named).cloned().collect()
}
