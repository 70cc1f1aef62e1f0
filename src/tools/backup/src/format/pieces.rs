//! Pieces, and how a manifest lists them.
//!
//! A *piece* has the versions of one range of keys of a base or of a file of changes, its *owner*.
//! The owner's own file is then a *manifest*, which lists its pieces in the order of their keys.
//!
//! # Layout
//!
//! A manifest has no blocks. For each piece it has a frame of the kind `P`, with the piece's number
//! (8), its size (8), and the checksum of its last frame (4). Its end is empty.
//!
//! - The manifest of a base has the first 16 bytes and the header of a single save, with format 2.
//! - The manifest of a file of changes has format 3. Its `P` frames follow the cleared ranges, and
//!   the header includes them in its number of gaps and cleared ranges.
//!
//! A piece has the 15 bytes `FLOTILLA PIECE\n`, and a header with the format, 1 (4), and the four
//! numbers of its name (8 each). Its blocks are zlib streams, with the entries of a file of
//! changes. In a base, all are puts at its timestamp. A piece that no manifest lists belongs to no
//! moment.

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
