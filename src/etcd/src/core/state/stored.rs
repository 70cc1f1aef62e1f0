//! Keys and events as rows and records have them: a large value is replaced by the id of its blob.
//!
//! A *blob* is a part of the record that has put the value. The event, the key's row, and the next
//! event of that key all name this one copy. A blob that exceeds one value of a store is cut into
//! `pieces`.
//!
//! # Invariants
//! 1. A blob never changes, and belongs to one version of one key.
//! 2. It outlives its record. The trim deletes it once the event that has replaced or deleted its
//!    version is compacted. So every snapshot has the blobs of the revisions that it can read.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{encoded_len_varint, key_len, message};

use crate::api::KeyValue;
use crate::core::error::{Error, Result};
use crate::core::keys::{BLOB, Position};
use crate::core::limits::{KEY_BYTES_MAX, STORED_NUMBER_MAX, VALUE_BYTES_MAX};

// The tags of the two fields of a `StoredKv` that can stand for its value.
const VALUE_TAG: u32 = 5;
const BLOB_TAG: u32 = 100;
/// An id with more further pieces is damaged.
const FURTHER_PIECES_MAX: u32 = 255;

/// The place and the size of a large value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub(crate) struct BlobId {
    #[prost(int64, tag = 1)]
    first_revision: i64,
    #[prost(uint64, tag = 2)]
    sequence: u64,
    /// Counts the blobs of a record from 0.
    #[prost(uint32, tag = 3)]
    number: u32,
    #[prost(uint32, tag = 4)]
    value_bytes: u32,
    /// The number of pieces after the first; since format 4.
    #[prost(uint32, tag = 5)]
    further_pieces: u32,
}

impl BlobId {
    /// With this id a repair marks a row whose blob is gone. No record has its position.
    pub(crate) const LOST: BlobId =
        BlobId { first_revision: 0, sequence: 0, number: 0, value_bytes: 0, further_pieces: 0 };

    pub(crate) fn new(position: Position, number: usize, value: &[u8]) -> BlobId {
        let Position { first_revision, sequence } = position;
        let number = number as u32;
        let value_bytes = value.len() as u32;
        BlobId { first_revision, sequence, number, value_bytes, further_pieces: 0 }
    }

    /// The id of the same value in pieces of at most this size.
    pub(crate) fn cut(self, piece_bytes_max: usize) -> BlobId {
        let pieces = self.value_bytes().div_ceil(piece_bytes_max).max(1);
        BlobId { further_pieces: pieces as u32 - 1, ..self }
    }

    pub(crate) fn has_pieces(self) -> bool {
        self.further_pieces > 0
    }

    pub(crate) fn piece_count(self) -> usize {
        1 + self.further_pieces.min(FURTHER_PIECES_MAX) as usize
    }

    fn is_valid(self) -> bool {
        self.value_bytes() <= VALUE_BYTES_MAX && self.further_pieces <= FURTHER_PIECES_MAX
    }

    pub(crate) fn position(self) -> Position {
        Position { first_revision: self.first_revision, sequence: self.sequence }
    }

    /// The keys of its pieces, in their order.
    pub(crate) fn keys(self) -> impl Iterator<Item = Bytes> {
        let first = self.position().part(BLOB, self.number as usize);
        (0..self.piece_count()).map(move |piece| match piece {
            0 => first.clone(),
            _ => [&first[..], format!("+{piece:02x}").as_bytes()].concat().into(),
        })
    }

    pub(crate) fn value_bytes(self) -> usize {
        self.value_bytes as usize
    }
}

/// One version of a key. Without a blob it is encoded like etcd's [`KeyValue`].
#[derive(Clone, PartialEq, Message)]
pub struct StoredKv {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(int64, tag = 2)]
    pub(crate) create_revision: i64,
    #[prost(int64, tag = 3)]
    pub(crate) mod_revision: i64,
    #[prost(int64, tag = 4)]
    pub(crate) version: i64,
    /// It is empty if there is a blob.
    #[prost(bytes = "bytes", tag = 5)]
    pub(crate) value: Bytes,
    #[prost(int64, tag = 6)]
    pub(crate) lease: i64,
    #[prost(message, optional, tag = 100)]
    pub(crate) blob: Option<BlobId>,
}

impl From<KeyValue> for StoredKv {
    fn from(kv: KeyValue) -> StoredKv {
        let KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
        StoredKv { key, create_revision, mod_revision, version, value, lease, blob: None }
    }
}

impl StoredKv {
    /// The form for clients. The value must have been loaded or dropped.
    pub(crate) fn into_loaded(self) -> KeyValue {
        let StoredKv { key, create_revision, mod_revision, version, value, lease, blob } = self;
        assert_eq!(blob, None, "a value is loaded before it is sent");
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    }

    /// The same version, with the id of a blob in place of its value.
    pub(crate) fn with_blob(&self, id: BlobId) -> StoredKv {
        StoredKv { key: self.key.clone(), value: Bytes::new(), blob: Some(id), ..*self }
    }

    /// A copy that does not keep the buffer of a record alive.
    pub(crate) fn detached(&self) -> StoredKv {
        let [key, value] = [&self.key, &self.value].map(|bytes| Bytes::copy_from_slice(bytes));
        StoredKv { key, value, ..*self }
    }

    /// Whether a key that exists can have these fields.
    pub(crate) fn is_valid(&self) -> bool {
        let numbers = [self.create_revision, self.mod_revision, self.version];
        let is_valid_blob = |id: BlobId| self.value.is_empty() && id.is_valid();
        numbers.iter().all(|number| (1..=STORED_NUMBER_MAX).contains(number))
            && self.blob.is_none_or(is_valid_blob)
    }

    /// Whether the record at this position can have changed the key.
    pub(crate) fn fits(&self, position: Position) -> bool {
        (1..=KEY_BYTES_MAX).contains(&self.key.len())
            && (position.first_revision..=STORED_NUMBER_MAX).contains(&self.mod_revision)
    }

    /// The size of the key and its value, wherever that is.
    pub(crate) fn data_bytes(&self) -> u64 {
        (self.key.len() + self.blob.map_or(self.value.len(), BlobId::value_bytes)) as u64
    }

    /// The size of the encoding once the value is loaded.
    pub(crate) fn loaded_len(&self) -> usize {
        let Some(id) = self.blob else { return self.encoded_len() };
        let value_header = key_len(VALUE_TAG) + encoded_len_varint(id.value_bytes.into());
        self.encoded_len() - message::encoded_len(BLOB_TAG, &id) + value_header + id.value_bytes()
    }
}

/// A put or a deletion. Without blobs it is encoded like etcd's event.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredEvent {
    #[prost(bool, tag = 1)]
    pub(crate) is_delete: bool,
    /// For a deletion, this has only the key and `mod_revision`.
    #[prost(message, required, tag = 2)]
    pub(crate) kv: StoredKv,
    #[prost(message, optional, tag = 3)]
    pub(crate) prev_kv: Option<StoredKv>,
}

impl StoredEvent {
    pub(crate) fn key(&self) -> &[u8] {
        &self.kv.key
    }

    pub(crate) fn revision(&self) -> i64 {
        self.kv.mod_revision
    }

    /// The key with its new value; `None` if the event deletes it.
    pub(crate) fn written(&self) -> Option<&StoredKv> {
        if self.is_delete { None } else { Some(&self.kv) }
    }

    /// The new version of the key, and the previous one if it has had one.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &StoredKv> {
        std::iter::once(&self.kv).chain(&self.prev_kv)
    }

    /// The blob that is garbage once this event is compacted.
    pub(crate) fn freed_blob(&self) -> Option<BlobId> {
        self.prev_kv.as_ref()?.blob
    }

    /// The size of the values that the event only names.
    pub(crate) fn blob_bytes(&self) -> u64 {
        self.versions().filter_map(|kv| kv.blob).map(|id| u64::from(id.value_bytes)).sum()
    }

    /// Whether the record at this position can have the event.
    pub(super) fn is_valid(&self, position: Position) -> bool {
        self.kv.fits(position) && (self.is_delete || self.kv.is_valid())
    }
}

/// Blobs by their ids. Each has its key and revisions too, so that it is never taken for the value
/// of another key, and so that a repair can restore a row from it.
#[derive(Debug, Default)]
pub(crate) struct Blobs(pub(crate) BTreeMap<BlobId, StoredKv>);

impl Blobs {
    /// The value of a key, unless its blob is missing.
    pub(crate) fn value_of<'a>(&'a self, kv: &'a StoredKv) -> Option<&'a Bytes> {
        let Some(id) = kv.blob else { return Some(&kv.value) };
        let blob = self.0.get(&id)?;
        let is_same_version = blob.key == kv.key && blob.mod_revision == kv.mod_revision;
        is_same_version.then_some(&blob.value)
    }

    /// Replaces the id of a key's blob by its value.
    pub(crate) fn load(&self, kv: &mut StoredKv) -> Result {
        if kv.blob.is_some() {
            kv.value = self.value_of(kv).ok_or_else(|| missing_value(kv))?.clone();
            kv.blob = None;
        }
        Ok(())
    }
}

fn missing_value(kv: &StoredKv) -> Error {
    let key = kv.key.escape_ascii();
    Error::Damaged(format!("the log lacks the value of {key} at revision {}", kv.mod_revision))
}
