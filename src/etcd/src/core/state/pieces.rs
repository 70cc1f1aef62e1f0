//! The pieces of a blob that exceeds one value of a store.
//!
//! Each piece has the key and the revisions of its version, the id of the whole blob, and a part of
//! the value. So a repair can tell whose it is, even when the other pieces are lost.
//!
//! If an import begins again, the pieces of its earlier attempt stay until the next repair.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::stored::{BlobId, StoredKv};
use crate::core::limits::KEY_BYTES_MAX;

/// Returns what is stored under each key of a blob. A blob of one piece is stored as it is.
pub(super) fn cut(id: BlobId, blob: &StoredKv) -> impl Iterator<Item = (Bytes, StoredKv)> {
    let bound = move |piece: usize| blob.value.len() * piece / id.piece_count();
    id.keys().enumerate().map(move |(piece, key)| {
        let value = blob.value.slice(bound(piece)..bound(piece + 1));
        let whole = id.has_pieces().then_some(id);
        (key, StoredKv { value, blob: whole, ..blob.clone() })
    })
}

/// A stored piece is not one of the blob that it names.
pub(super) struct ForeignPiece;

#[derive(Debug)]
struct Unfinished {
    /// The version as its row has it.
    version: StoredKv,
    values: BTreeMap<usize, Bytes>,
}

/// The pieces that were read of blobs which lack others.
#[derive(Debug, Default)]
pub(crate) struct Pieces(BTreeMap<BlobId, Unfinished>);

impl Pieces {
    /// Takes pieces in any order. Returns the blob if this was its last one.
    pub(super) fn add(
        &mut self,
        id: BlobId,
        key: &[u8],
        piece: StoredKv,
    ) -> Result<Option<StoredKv>, ForeignPiece> {
        let version = piece.with_blob(id);
        let has_key = (1..=KEY_BYTES_MAX).contains(&version.key.len());
        if !has_key || !version.is_valid() || !id.has_pieces() {
            return Err(ForeignPiece);
        }
        let number = id.keys().position(|own| own == key).ok_or(ForeignPiece)?;
        let first = || Unfinished { version: version.clone(), values: BTreeMap::new() };
        let unfinished = self.0.entry(id).or_insert_with(first);
        if unfinished.version != version {
            return Err(ForeignPiece);
        }
        unfinished.values.insert(number, piece.value);
        if unfinished.values.len() < id.piece_count() {
            return Ok(None);
        }

        let values: Vec<Bytes> = std::mem::take(&mut unfinished.values).into_values().collect();
        self.0.remove(&id);
        let value = Bytes::from(values.concat());
        if value.len() != id.value_bytes() {
            return Err(ForeignPiece);
        }
        // The copy of the key does not keep a piece alive.
        let key = Bytes::copy_from_slice(&version.key);
        Ok(Some(StoredKv { key, value, blob: None, ..version }))
    }

    /// The versions to which the pieces belong, each with the id of its blob.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &StoredKv> {
        self.0.values().map(|unfinished| &unfinished.version)
    }
}
