//! Pieces, and how a manifest lists them.
//!
//! A *piece* has the versions of one range of keys of a base or of a file of changes, its *owner*.
//! The owner's own file is then a *manifest*, which lists its pieces in the order of their keys.

use bytes::{Buf, BufMut, Bytes};

use super::frames::FileType;

/// The format of the pieces that this release writes and reads.
pub const PIECE_FORMAT: u32 = 1;
pub(super) const FILE_TYPE: FileType =
    FileType { magic: b"FLOTILLA PIECE\n", format: PIECE_FORMAT };
pub(super) const PIECE_FRAME: u8 = b'P';

/// An entry of a manifest.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Piece {
    /// The last part of its name.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) file_bytes: u64,
    /// The checksum at the end of its file, which covers all frames.
    #[prost(fixed32, tag = "3")]
    pub(crate) checksum: u32,
}

impl Piece {
    pub(super) fn to_payload(self) -> Vec<u8> {
        let mut payload = Vec::new();
        payload.put_u64(self.number);
        payload.put_u64(self.file_bytes);
        payload.put_u32(self.checksum);
        payload
    }

    pub(super) fn from_payload(mut payload: Bytes) -> Option<Piece> {
        let number = payload.try_get_u64().ok()?;
        let file_bytes = payload.try_get_u64().ok()?;
        Some(Piece { number, file_bytes, checksum: payload.try_get_u32().ok()? })
    }
}
