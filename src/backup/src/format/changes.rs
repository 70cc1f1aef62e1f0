//! The format of a file of changes: a header with its period, compressed blocks of versions, and an
//! empty end.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::frames::{
    BLOCK_BYTES, END_FRAME, FileType, Frames, ReadError, compress, decompress, put_field,
    take_field,
};

/// The format of the files of changes that this release writes and reads.
pub const CHANGES_FORMAT: u32 = 1;

const FILE_TYPE: FileType = FileType { magic: b"FLOTILLA CHANGES\n", format: CHANGES_FORMAT };
const BLOCK_FRAME: u8 = 0;

/// The commits in `(after, up_to]` of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Period {
    pub(crate) chain: u64,
    pub(crate) after: u64,
    pub(crate) up_to: u64,
}

/// A put or a delete. Versions sort in the order of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) key: Bytes,
    pub(crate) commit_ts: u64,
    pub(crate) value: Option<Bytes>,
}

pub(crate) struct ChangesWriter<W> {
    output: W,
    frames: Frames,
    /// The versions that are not in a frame yet.
    block: Vec<u8>,
}

impl<W: Write> ChangesWriter<W> {
    pub(crate) fn start(mut output: W, period: Period) -> io::Result<ChangesWriter<W>> {
        let fields = [period.chain, period.after, period.up_to].map(u64::to_be_bytes);
        let frames = Frames::write_start(&mut output, FILE_TYPE, fields.as_flattened())?;
        Ok(ChangesWriter { output, frames, block: Vec::new() })
    }

    /// Adds a version, which sorts behind all earlier ones.
    pub(crate) fn append(&mut self, version: &Version) -> io::Result<()> {
        put_field(&mut self.block, &version.key);
        self.block.put_u64(version.commit_ts);
        self.block.put_u8(version.value.is_some().into());
        if let Some(value) = &version.value {
            put_field(&mut self.block, value);
        }
        if self.block.len() >= BLOCK_BYTES {
            self.end_block()?;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        if !self.block.is_empty() {
            self.end_block()?;
        }
        self.frames.write(&mut self.output, END_FRAME, &[])
    }

    fn end_block(&mut self) -> io::Result<()> {
        let payload = compress(&std::mem::take(&mut self.block))?;
        self.frames.write(&mut self.output, BLOCK_FRAME, &payload)
    }
}

pub(crate) struct ChangesReader<R> {
    input: R,
    period: Period,
    frames: Frames,
    /// The unread rest of the current block.
    block: Bytes,
    /// Where the frame of that block begins in the file.
    block_offset: u64,
    /// The key and the commit timestamp of the last version.
    last: (Bytes, u64),
}

impl<R: Read> ChangesReader<R> {
    /// Reads the header, which must name `period`.
    pub(crate) fn start(mut input: R, period: Period) -> Result<ChangesReader<R>, ReadError> {
        let (frames, [chain, after, up_to], _) = Frames::read_start(&mut input, FILE_TYPE)?;
        if (Period { chain, after, up_to }) != period {
            return Err(ReadError::Damaged(0, "it has another period than the name of the file"));
        }
        let last = (Bytes::new(), 0);
        Ok(ChangesReader { input, period, frames, block: Bytes::new(), block_offset: 0, last })
    }

    /// Returns `None` at the end of a complete file.
    pub(crate) fn next_version(&mut self) -> Result<Option<Version>, ReadError> {
        while self.block.is_empty() {
            self.block_offset = self.frames.bytes;
            self.block = match self.frames.read(&mut self.input)? {
                (END_FRAME, _) => return Ok(None),
                (BLOCK_FRAME, payload) => decompress(&payload).ok_or(self.invalid_block())?,
                _ => return Err(self.invalid_block()),
            };
        }
        self.take_version().map(Some).ok_or(self.invalid_block())
    }

    fn invalid_block(&self) -> ReadError {
        ReadError::Damaged(self.block_offset, "it is no valid block")
    }

    fn take_version(&mut self) -> Option<Version> {
        let rest = &mut self.block;
        let key = take_field(rest)?;
        let commit_ts = rest.try_get_u64().ok()?;
        let value = match rest.try_get_u8().ok()? {
            0 => None,
            _ => Some(take_field(rest).filter(|value| value.len() <= VALUE_BYTES_MAX)?),
        };
        let before = std::mem::replace(&mut self.last, (key.clone(), commit_ts));
        let is_valid = before < self.last
            && (1..=KEY_BYTES_MAX).contains(&key.len())
            && commit_ts > self.period.after
            && commit_ts <= self.period.up_to;
        is_valid.then_some(Version { key, commit_ts, value })
    }
}
