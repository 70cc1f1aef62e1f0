//! The frames of which all files of a backup consist.
//!
//! Each frame ends with a checksum of the file so far, so a missing, repeated or moved frame is
//! found like a changed byte.
//!
//! A frame has a kind (1), the length of its payload (4), the payload of at most 8 MiB, and a
//! checksum (4). The checksum covers kind, length and payload of all frames up to and including
//! this one.

use std::io::{self, ErrorKind, Read, Write};

use bytes::{Buf, Bytes};
use crc32fast::Hasher;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;

pub(super) const HEADER_FRAME: u8 = b'H';
pub(super) const END_FRAME: u8 = b'E';

/// Most bytes of a frame's payload, before and after compression.
pub(super) const PAYLOAD_BYTES_MAX: usize = 8 << 20;
/// A block ends when it has reached this size before compression.
pub(crate) const BLOCK_BYTES: usize = 512 << 10;

/// How a kind of file begins: with its magic, and a header whose first field is the format.
#[derive(Clone, Copy)]
pub(super) struct FileType {
    pub(super) magic: &'static [u8],
    pub(super) format: u32,
}

/// The beginning of a file, whose header has `N` numbers behind the format.
pub(super) struct Start<const N: usize> {
    pub(super) frames: Frames,
    pub(super) format: u32,
    pub(super) numbers: [u64; N],
    /// The rest of the header.
    pub(super) rest: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("not a backup of Flotilla")]
    NoBackup,
    #[error("the backup has format {found}; this release reads format {known}")]
    Format { found: u32, known: u32 },
    #[error("the backup is incomplete: it was cut off, or its save did not finish")]
    Incomplete,
    #[error("the backup is damaged in the frame at byte {0}: {1}")]
    Damaged(u64, &'static str),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        match error.kind() {
            ErrorKind::UnexpectedEof => ReadError::Incomplete,
            _ => ReadError::Io(error),
        }
    }
}

/// The size and the checksum of the part of a file that has been read or written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Frames {
    pub(super) bytes: u64,
    pub(super) checksum: u32,
}

impl Frames {
    /// Begins a file with its magic and a header, whose `fields` follow the format.
    pub(super) fn write_start(
        output: &mut impl Write,
        FileType { magic, format }: FileType,
        fields: &[u8],
    ) -> io::Result<Frames> {
        output.write_all(magic)?;
        let mut frames = Frames { bytes: magic.len() as u64, checksum: 0 };
        frames.write(output, HEADER_FRAME, &[&format.to_be_bytes(), fields].concat())?;
        Ok(frames)
    }

    /// Reads the magic and the header, of this format or an earlier one.
    pub(super) fn read_start<const N: usize>(
        input: &mut impl Read,
        FileType { magic, format }: FileType,
    ) -> Result<Start<N>, ReadError> {
        let mut found_magic = Vec::new();
        let magic_bytes = input.take(magic.len() as u64).read_to_end(&mut found_magic)? as u64;
        // A file that ends within the magic passes here, and is then found incomplete.
        if !magic.starts_with(&found_magic) {
            return Err(ReadError::NoBackup);
        }

        let mut frames = Frames { bytes: magic_bytes, checksum: 0 };
        let (kind, mut payload) = frames.read(input)?;
        let no_header = ReadError::Damaged(magic_bytes, "it is no header");
        if kind != HEADER_FRAME {
            return Err(no_header);
        }
        let Ok(found_format) = payload.try_get_u32() else { return Err(no_header) };
        if !(1..=format).contains(&found_format) {
            return Err(ReadError::Format { found: found_format, known: format });
        }
        if payload.len() < N * size_of::<u64>() {
            return Err(no_header);
        }
        let numbers = std::array::from_fn(|_| payload.get_u64());
        Ok(Start { frames, format: found_format, numbers, rest: payload })
    }

    pub(super) fn write(
        &mut self,
        output: &mut impl Write,
        kind: u8,
        payload: &[u8],
    ) -> io::Result<()> {
        let head = [&[kind][..], &length(payload)].concat();
        let checksum = self.add(&head, payload);
        output.write_all(&[&head, payload, &checksum].concat())
    }

    /// Returns the kind and the payload. An end frame must be the last.
    pub(super) fn read(&mut self, input: &mut impl Read) -> Result<(u8, Bytes), ReadError> {
        let at = self.bytes;
        let mut head = [0; 5];
        input.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(ReadError::Damaged(at, "it is too long"));
        }
        let mut payload = vec![0; length];
        input.read_exact(&mut payload)?;
        let mut checksum = [0; 4];
        input.read_exact(&mut checksum)?;
        if self.add(&head, &payload) != checksum {
            return Err(ReadError::Damaged(at, "its checksum is wrong"));
        }
        if kind == END_FRAME && input.read(&mut [0])? > 0 {
            return Err(ReadError::Damaged(at, "data follow the end"));
        }
        Ok((kind, payload.into()))
    }

    /// Returns the checksum that ends the frame.
    fn add(&mut self, head: &[u8], payload: &[u8]) -> [u8; 4] {
        self.bytes += (head.len() + payload.len() + 4) as u64;
        self.checksum = crc(self.checksum, &[head, payload]);
        self.checksum.to_be_bytes()
    }
}

pub(crate) fn crc(so_far: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = Hasher::new_with_initial(so_far);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

pub(super) fn length(bytes: &[u8]) -> [u8; 4] {
    (bytes.len() as u32).to_be_bytes()
}

pub(super) fn compress(block: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(block)?;
    encoder.finish()
}

pub(super) fn decompress(payload: &[u8]) -> Option<Bytes> {
    let mut block = Vec::new();
    ZlibDecoder::new(payload).take(PAYLOAD_BYTES_MAX as u64 + 1).read_to_end(&mut block).ok()?;
    (block.len() <= PAYLOAD_BYTES_MAX).then(|| block.into())
}

/// Appends a field with its length.
pub(super) fn put_field(block: &mut Vec<u8>, field: &[u8]) {
    block.extend(length(field));
    block.extend(field);
}

pub(super) fn take_field(rest: &mut Bytes) -> Option<Bytes> {
    let length = rest.try_get_u32().ok()? as usize;
    (length <= rest.len()).then(|| rest.split_to(length))
}
