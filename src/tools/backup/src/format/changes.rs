//! The format of a file of changes: a header with its period, its [`Outline`], compressed blocks of
//! versions, and an empty end.
//!
//! Blocks are small and compressed with LZ4, because a merge holds one of each file in memory, and
//! because every version is written several times. Format 1 has only transactional versions, in
//! blocks of zlib.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use client::Entry;
use proto::limits::VALUE_BYTES_MAX;

use super::archive::Section;
use super::frames::{
    END_FRAME, FileType, Frames, PAYLOAD_BYTES_MAX, ReadError, Start, decompress, put_field,
    take_field,
};
use super::outline::{ClearedRange, Gap, Outline, RawState};

/// The format of the files of changes that this release writes. It also reads the earlier one.
pub const CHANGES_FORMAT: u32 = 2;

const FILE_TYPE: FileType = FileType { magic: b"FLOTILLA CHANGES\n", format: CHANGES_FORMAT };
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

    /// The memory that the version takes.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Version>() + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

pub(crate) struct ChangesWriter<W> {
    output: W,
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
        let Outline { largest_entry, raw, gaps, cleared } = outline;
        let mut fields = [period.chain, period.after, period.up_to].map(u64::to_be_bytes).concat();
        fields.put_u64(*largest_entry);
        fields.put_u64((gaps.len() + cleared.len()) as u64);
        if let Some(raw) = raw {
            fields.put_u64(raw.read_after);
            fields.put_u8(raw.has_data.into());
        }
        let mut frames = Frames::write_start(&mut output, FILE_TYPE, &fields)?;
        for gap in gaps {
            frames.write(&mut output, GAP_FRAME, &gap.encode())?;
        }
        for range in cleared {
            frames.write(&mut output, CLEARED_FRAME, &range.encode())?;
        }
        Ok(ChangesWriter { output, frames, block: Vec::new(), section: Section::Transactional })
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
        self.end_block()?;
        self.frames.write(&mut self.output, END_FRAME, &[])
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let payload = lz4_flex::block::compress_prepend_size(&self.block);
        self.block.clear();
        self.frames.write(&mut self.output, self.section as u8, &payload)
    }
}

pub(crate) struct ChangesReader<R> {
    input: R,
    period: Period,
    format: u32,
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
        let Start { frames, format, numbers: [chain, after, up_to], rest } =
            Frames::read_start(&mut input, FILE_TYPE)?;
        if (Period { chain, after, up_to }) != period {
            return Err(ReadError::Damaged(0, "it has another period than the name of the file"));
        }
        let mut reader = ChangesReader {
            input,
            period,
            format,
            frames,
            block: Bytes::new(),
            section: Section::Transactional,
            frame_offset: 0,
            last: None,
        };
        let outline = match format {
            1 => Outline { largest_entry: ASSUMED_LARGEST_ENTRY, ..Outline::default() },
            _ => reader.read_outline(rest)?,
        };
        Ok((reader, outline))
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
            let block =
                if self.format == 1 { decompress(&payload) } else { decompress_lz4(&payload) };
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
            _ => Some(take_field(rest).filter(|value| value.len() <= VALUE_BYTES_MAX)?),
        };
        let expires_at_ms = if kind == EXPIRING_PUT { rest.try_get_u64().ok()? } else { 0 };
        let before = self.last.replace((section, key.clone(), timestamp));
        let is_valid =
            before < self.last && section.allows_key(&key) && self.period.contains(timestamp);
        is_valid.then_some(Version { section, key, timestamp, value, expires_at_ms })
    }
}

fn decompress_lz4(payload: &[u8]) -> Option<Bytes> {
    let (size, block) = lz4_flex::block::uncompressed_size(payload).ok()?;
    if size > PAYLOAD_BYTES_MAX {
        return None;
    }
    lz4_flex::block::decompress(block, size).ok().map(Bytes::from)
}
