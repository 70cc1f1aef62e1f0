//! The format of a file of changes, as `docs/operate/backup.md` specifies it.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use crate::failure::Failure;
use crate::verbs::backup::frames::{
    BLOCK_BYTES, END_FRAME, Frames, ReadError, compress, decompress, put_field, take_field,
};

const MAGIC: &[u8; 17] = b"FLOTILLA CHANGES\n";
const BLOCK_FRAME: u8 = 0;

/// The commits in `(after, up_to]` of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::verbs::backup) struct Period {
    pub(super) chain: u64,
    pub(super) after: u64,
    pub(super) up_to: u64,
}

/// A put or a delete. Versions sort in the order of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::verbs::backup) struct Version {
    pub(super) key: Bytes,
    pub(super) commit_ts: u64,
    pub(super) value: Option<Bytes>,
}

/// Writes a whole file. `versions` are sorted.
pub(super) fn write(
    (mut output, failure): (impl Write, &dyn Fn(io::Error) -> Failure),
    period: Period,
    versions: impl Iterator<Item = Result<Version, Failure>>,
) -> Result<(), Failure> {
    let fields = [period.chain, period.after, period.up_to].map(u64::to_be_bytes);
    let mut frames =
        Frames::write_start(&mut output, MAGIC, fields.as_flattened()).map_err(failure)?;
    let (mut versions, mut block) = (versions.peekable(), Vec::new());
    while let Some(Version { key, commit_ts, value }) = versions.next().transpose()? {
        put_field(&mut block, &key);
        block.put_u64(commit_ts);
        block.put_u8(value.is_some().into());
        value.iter().for_each(|value| put_field(&mut block, value));
        if block.len() >= BLOCK_BYTES || versions.peek().is_none() {
            let payload = compress(&std::mem::take(&mut block)).map_err(failure)?;
            frames.write(&mut output, BLOCK_FRAME, &payload).map_err(failure)?;
        }
    }
    frames.write(&mut output, END_FRAME, &[]).map_err(failure)
}

pub(super) struct ChangesReader<R> {
    input: R,
    period: Period,
    frames: Frames,
    /// The rest of the current block, and where its frame begins.
    block: (Bytes, u64),
    last: (Bytes, u64),
}

impl<R: Read> ChangesReader<R> {
    /// Reads the header, which must name `period`.
    pub(super) fn start(mut input: R, period: Period) -> Result<ChangesReader<R>, ReadError> {
        let (frames, [chain, after, up_to], _) = Frames::read_start(&mut input, MAGIC)?;
        if (Period { chain, after, up_to }) != period {
            return Err(ReadError::Damaged(0, "it has another period than the name of the file"));
        }
        Ok(ChangesReader {
            input,
            period,
            frames,
            block: Default::default(),
            last: Default::default(),
        })
    }

    /// Returns `None` at the end of a complete file.
    pub(super) fn next_version(&mut self) -> Result<Option<Version>, ReadError> {
        let invalid = |at| ReadError::Damaged(at, "it is no valid block");
        while self.block.0.is_empty() {
            let at = self.frames.bytes;
            self.block = match self.frames.read(&mut self.input)? {
                (END_FRAME, _) => return Ok(None),
                (BLOCK_FRAME, payload) => (decompress(&payload).ok_or(invalid(at))?, at),
                _ => return Err(invalid(at)),
            };
        }
        self.take_version().map(Some).ok_or(invalid(self.block.1))
    }

    fn take_version(&mut self) -> Option<Version> {
        let rest = &mut self.block.0;
        let (key, commit_ts) = (take_field(rest)?, rest.try_get_u64().ok()?);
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
