//! The formats of the files. An `archive` is a whole backup, and a file of `changes` one period of
//! a continuous backup. Either may have its data in `pieces`. All consist of `frames`.
//!
//! The header of each module specifies its format. Numbers are unsigned and big-endian, and
//! checksums are zlib's CRC-32. A number in parentheses is a size in bytes.

mod archive;
mod changes;
mod frames;
mod keys;
mod outline;
mod pieces;
mod revocations;

pub use archive::{ARCHIVE_FORMAT, Block, Header, Section, Summary, Totals};
pub(crate) use archive::{BLOCK_ENTRIES, Reader, Writer, write_manifest};
pub use changes::CHANGES_FORMAT;
pub(crate) use changes::{ChangesReader, ChangesWriter, Period, Version};
pub use client::KeyRange;
pub(crate) use frames::{BLOCK_BYTES, ReadError, crc};
pub(crate) use keys::Place;
pub(crate) use outline::{ClearedRange, Outline, RawState, STEP_MAX};
pub use outline::{Gap, GapCause};
pub use pieces::PIECE_FORMAT;
pub(crate) use pieces::Piece;
pub use revocations::Revocations;
