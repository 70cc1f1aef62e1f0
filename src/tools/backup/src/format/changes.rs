//! The format of a file of changes: a header with its period, its [`Outline`], compressed blocks of
//! versions, and an empty end.
//!
//! Blocks are small and compressed with LZ4, because a merge holds one of each file in memory, and
//! because every version is written several times. Format 1 has only transactional versions, in
//! blocks of zlib.
//!
//! A piece has the same versions, behind a shorter header. Its blocks are zlib streams, like those
//! of a single save, because it is written once and kept for long.
//!
//! # Layout
//!
//! The file has the 17 bytes `FLOTILLA CHANGES\n`, and then frames in the order of this list. A
//! *field* is a length (4) and that many bytes. A *range* is two fields, its first key and its end;
//! an empty end is unbounded.
//!
//! - **The header** holds the format version, 2 (4), the three timestamps of the name (8 each),
//!   about the size of the largest entry (8), and the number of gaps and cleared ranges (8). If raw
//!   data were followed, two more values follow: the timestamp of their last moment (8), and
//!   whether the chain has had any raw data (1). In format 1, it ends after the three timestamps.
//! - **A gap** has the kind `G`: a cause (1), two timestamps (8 each) and a range. The moments
//!   above the first timestamp and up to the second are not exact in that range. The causes are 0
//!   for a destroyed range, 1 for a restore or an import, and 2 for raw data that are not known,
//!   which includes the time between their moments.
//! - **A cleared range** has the kind `C`: the kind of its data (1), a timestamp (8) and a range.
//!   From that timestamp on, the base and all earlier changes do not count in that range.
//! - **A block** has the kind 0 to 3, as in a save. It is the uncompressed size (4, little-endian)
//!   and an LZ4 block. An entry has the key as a field, a timestamp (8), and then 0 for a delete, 1
//!   and the value as a field, or 2, the value and its expiry (8). A raw entry has the timestamp of
//!   a moment, or one in the gap before it.
//! - **The end** is empty.
//!
//! Entries ascend strictly by kind, key and timestamp.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use client::Entry;
use proto::limits::VALUE_BYTES_MAX;

use super::archive::Section;
use super::frames::{
    END_FRAME, FileType, Frames, PAYLOAD_BYTES_MAX, ReadError, Start, compress, decompress,
    put_field, take_field,
};
use super::outline::{ClearedRange, Gap, Outline, RawState};
use super::pieces::{self, PIECE_FRAME, Piece};

/// The latest format of a file of changes, which is that of a manifest.
pub const CHANGES_FORMAT: u32 = 3;
const MANIFEST: FileType = FileType { magic: b"FLOTILLA CHANGES\n", format: CHANGES_FORMAT };
/// A file without pieces keeps the format from before there were pieces.
const FILE_TYPE: FileType = FileType { format: 2, ..MANIFEST };
const GAP_FRAME: u8 = b'G';
const CLEARED_FRAME: u8 = b'C';

/// A block ends when it has reached this size before compression.
const BLOCK_BYTES: usize = 128 << 10;
/// What is assumed of a file of format 1, which does not tell its largest entry.
const ASSUMED_LARGEST_ENTRY: u64 = 3 << 20;

/// The byte behind the timestamp of a version.
const DELETE: u8 = 0;
const PUT: u8 = 1;
const EXPIRING_PUT: u8 = 2;

/// The changes in `(after, up_to]` of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Period {
    pub(crate) chain: u64,
    pub(crate) after: u64,
    pub(crate) up_to: u64,
}

impl Period {
    /// A base has the empty period at its timestamp.
    pub(crate) fn is_base(self) -> bool {
        self.after == self.up_to
    }

    fn numbers(self) -> [u64; 3] {
        [self.chain, self.after, self.up_to]
    }

    pub(crate) fn contains(self, timestamp: u64) -> bool {
        self.after < timestamp && timestamp <= self.up_to
    }
}

/// A put or a delete. Versions sort in the order of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) section: Section,
    pub(crate) key: Bytes,
    /// The commit timestamp, or for raw data a timestamp from after the key was read.
    pub(crate) timestamp: u64,
    pub(crate) value: Option<Bytes>,
    pub(crate) expires_at_ms: u64,
}

impl Version {
    pub(crate) fn put(section: Section, entry: Entry, timestamp: u64) -> Version {
        let Entry { key, value, expires_at_ms } = entry;
        Version { section, key, timestamp, value: Some(value), expires_at_ms }
    }

    pub(crate) fn delete(section: Section, key: Bytes, timestamp: u64) -> Version {
        Version { section, key, timestamp, value: None, expires_at_ms: 0 }
    }

    pub(crate) fn has_same_key(&self, other: &Version) -> bool {
        self.section == other.section && self.key == other.key
    }

    /// Whether a file of this period, or a piece of this base, can have the version.
    pub(crate) fn is_valid_in(&self, period: Period) -> bool {
        let is_in_period = match period.is_base() {
            true => self.timestamp == period.up_to && self.value.is_some(),
            false => period.contains(self.timestamp),
        };
        let is_value_allowed =
            self.value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX);
        is_in_period && is_value_allowed && self.section.allows_key(&self.key)
    }

    /// The size of the key and the value.
    pub(crate) fn data_bytes(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }

    /// The memory that the version takes.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Version>() + self.data_bytes() as usize
    }
}

#[derive(Clone, Copy)]
enum Compression {
    Lz4,
    Zlib,
}

impl Outline {
    /// A file of changes that has only this outline.
    pub(crate) fn encode(&self, period: Period) -> Vec<u8> {
        let mut file = Vec::new();
        let written = ChangesWriter::start(&mut file, period, self).and_then(ChangesWriter::finish);
        written.expect("a vector grows as needed");
        file
    }

    pub(crate) fn decode(file: &[u8], period: Period) -> Option<Outline> {
        ChangesReader::start(file, period).ok().map(|(_, outline)| outline)
    }
}

pub(crate) struct ChangesWriter<W> {
    output: W,
    compression: Compression,
    frames: Frames,
    /// The versions that are not in a frame yet, and their section.
    block: Vec<u8>,
    section: Section,
}

impl<W: Write> ChangesWriter<W> {
    pub(crate) fn start(
        mut output: W,
        period: Period,
        outline: &Outline,
    ) -> io::Result<ChangesWriter<W>> {
        let Outline { largest_entry, raw, gaps, cleared, pieces } = outline;
        let mut fields = period.numbers().map(u64::to_be_bytes).concat();
        fields.put_u64(*largest_entry);
        fields.put_u64((gaps.len() + cleared.len() + pieces.len()) as u64);
        if let Some(raw) = raw {
            fields.put_u64(raw.read_after);
            fields.put_u8(raw.has_data.into());
        }
        let file_type = if pieces.is_empty() { FILE_TYPE } else { MANIFEST };
        let mut frames = Frames::write_start(&mut output, file_type, &fields)?;
        for gap in gaps {
            frames.write(&mut output, GAP_FRAME, &gap.encode())?;
        }
        for range in cleared {
            frames.write(&mut output, CLEARED_FRAME, &range.encode())?;
        }
        for piece in pieces {
            frames.write(&mut output, PIECE_FRAME, &piece.to_payload())?;
        }
        Ok(ChangesWriter::behind_header(output, frames, Compression::Lz4))
    }

    pub(crate) fn start_piece(
        mut output: W,
        owner: Period,
        number: u64,
    ) -> io::Result<ChangesWriter<W>> {
        let mut fields = owner.numbers().map(u64::to_be_bytes).concat();
        fields.put_u64(number);
        let frames = Frames::write_start(&mut output, pieces::FILE_TYPE, &fields)?;
        Ok(ChangesWriter::behind_header(output, frames, Compression::Zlib))
    }

    fn behind_header(output: W, frames: Frames, compression: Compression) -> ChangesWriter<W> {
        ChangesWriter {
            output,
            compression,
            frames,
            block: Vec::new(),
            section: Section::Transactional,
        }
    }

    /// Adds a version, which sorts behind all earlier ones.
    pub(crate) fn append(&mut self, version: &Version) -> io::Result<()> {
        if self.block.len() >= BLOCK_BYTES || version.section != self.section {
            self.end_block()?;
            self.section = version.section;
        }
        put_field(&mut self.block, &version.key);
        self.block.put_u64(version.timestamp);
        match &version.value {
            None => self.block.put_u8(DELETE),
            Some(value) if version.expires_at_ms == 0 => {
                self.block.put_u8(PUT);
                put_field(&mut self.block, value);
            }
            Some(value) => {
                self.block.put_u8(EXPIRING_PUT);
                put_field(&mut self.block, value);
                self.block.put_u64(version.expires_at_ms);
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.end_file()
    }

    /// Returns the entry for the manifest.
    pub(crate) fn finish_piece(mut self, number: u64) -> io::Result<Piece> {
        self.end_file()?;
        Ok(Piece { number, file_bytes: self.frames.bytes, checksum: self.frames.checksum })
    }

    fn end_file(&mut self) -> io::Result<()> {
        self.end_block()?;
        self.frames.write(&mut self.output, END_FRAME, &[])
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let payload = match self.compression {
            Compression::Lz4 => lz4_flex::block::compress_prepend_size(&self.block),
            Compression::Zlib => compress(&self.block)?,
        };
        self.block.clear();
        self.frames.write(&mut self.output, self.section as u8, &payload)
    }
}

pub(crate) struct ChangesReader<R> {
    input: R,
    period: Period,
    compression: Compression,
    frames: Frames,
    /// The unread rest of the current block, and its section.
    block: Bytes,
    section: Section,
    /// Where the current frame begins in the file.
    frame_offset: u64,
    /// The section, the key and the timestamp of the last version.
    last: Option<(Section, Bytes, u64)>,
}

impl<R: Read> ChangesReader<R> {
    /// Reads the header, which must name `period`, and the outline.
    pub(crate) fn start(
        mut input: R,
        period: Period,
    ) -> Result<(ChangesReader<R>, Outline), ReadError> {
        let Start { frames, format, numbers, rest } = Frames::read_start(&mut input, MANIFEST)?;
        if numbers != period.numbers() {
            return Err(ReadError::Damaged(0, "it has another period than the name of the file"));
        }
        let compression = if format == 1 { Compression::Zlib } else { Compression::Lz4 };
        let mut reader = ChangesReader::behind_header(input, period, frames, compression);
        let outline = match format {
            1 => Outline { largest_entry: ASSUMED_LARGEST_ENTRY, ..Outline::default() },
            _ => reader.read_outline(rest)?,
        };
        Ok((reader, outline))
    }

    /// Reads the header of a piece, which must name this owner and number.
    pub(crate) fn start_piece(
        mut input: R,
        owner: Period,
        number: u64,
    ) -> Result<ChangesReader<R>, ReadError> {
        let Start { frames, numbers: [of_owner @ .., own_number], .. } =
            Frames::read_start::<4>(&mut input, pieces::FILE_TYPE)?;
        if (of_owner, own_number) != (owner.numbers(), number) {
            return Err(ReadError::Damaged(0, "it is another piece than its name says"));
        }
        Ok(ChangesReader::behind_header(input, owner, frames, Compression::Zlib))
    }

    fn behind_header(
        input: R,
        period: Period,
        frames: Frames,
        compression: Compression,
    ) -> ChangesReader<R> {
        ChangesReader {
            input,
            period,
            compression,
            frames,
            block: Bytes::new(),
            section: Section::Transactional,
            frame_offset: 0,
            last: None,
        }
    }

    /// The entry of a manifest for what was read so far.
    pub(crate) fn as_piece(&self, number: u64) -> Piece {
        Piece { number, file_bytes: self.frames.bytes, checksum: self.frames.checksum }
    }

    pub(crate) fn file_bytes_read(&self) -> u64 {
        self.frames.bytes
    }

    fn read_outline(&mut self, mut header: Bytes) -> Result<Outline, ReadError> {
        let largest_entry = header.try_get_u64().map_err(|_| self.invalid())?;
        let frames = header.try_get_u64().map_err(|_| self.invalid())?;
        let mut outline = Outline { largest_entry, ..Outline::default() };
        if let Ok(read_after) = header.try_get_u64() {
            let has_data = header.try_get_u8().map_err(|_| self.invalid())? != 0;
            outline.raw = Some(RawState { read_after, has_data });
        }
        for _ in 0..frames {
            match self.read_frame()? {
                (GAP_FRAME, payload) => {
                    outline.gaps.push(Gap::decode(payload).ok_or(self.invalid())?)
                }
                (CLEARED_FRAME, payload) => {
                    outline.cleared.push(ClearedRange::decode(payload).ok_or(self.invalid())?);
                }
                (PIECE_FRAME, payload) => {
                    outline.pieces.push(Piece::from_payload(payload).ok_or(self.invalid())?)
                }
                _ => return Err(self.invalid()),
            }
        }
        Ok(outline)
    }

    /// Returns `None` at the end of a complete file.
    pub(crate) fn next_version(&mut self) -> Result<Option<Version>, ReadError> {
        while self.block.is_empty() {
            let (kind, payload) = self.read_frame()?;
            if kind == END_FRAME {
                return Ok(None);
            }
            let block = match self.compression {
                Compression::Lz4 => decompress_lz4(&payload),
                Compression::Zlib => decompress(&payload),
            };
            self.block = block.ok_or(self.invalid())?;
            self.section = Section::numbered(kind).ok_or(self.invalid())?;
        }
        self.take_version().map(Some).ok_or(self.invalid())
    }

    fn read_frame(&mut self) -> Result<(u8, Bytes), ReadError> {
        self.frame_offset = self.frames.bytes;
        self.frames.read(&mut self.input)
    }

    fn invalid(&self) -> ReadError {
        ReadError::Damaged(self.frame_offset, "its contents are not valid")
    }

    fn take_version(&mut self) -> Option<Version> {
        let section = self.section;
        let rest = &mut self.block;
        let key = take_field(rest)?;
        let timestamp = rest.try_get_u64().ok()?;
        let kind = rest.try_get_u8().ok()?;
        let value = match kind {
            DELETE => None,
            _ => Some(take_field(rest)?),
        };
        let expires_at_ms = if kind == EXPIRING_PUT { rest.try_get_u64().ok()? } else { 0 };
        let before = self.last.replace((section, key.clone(), timestamp));
        let version = Version { section, key, timestamp, value, expires_at_ms };
        (before < self.last && version.is_valid_in(self.period)).then_some(version)
    }
}

fn decompress_lz4(payload: &[u8]) -> Option<Bytes> {
    let (size, block) = lz4_flex::block::uncompressed_size(payload).ok()?;
    if size > PAYLOAD_BYTES_MAX {
        return None;
    }
    lz4_flex::block::decompress(block, size).ok().map(Bytes::from)
}
