//! The format of a backup file: a header, compressed blocks of entries, and an end with the
//! totals. A large base of a continuous backup is a manifest instead: a header, and its pieces.
//!
//! Reader and writer hold one block in memory.
//!
//! # Layout
//!
//! The file begins with the 16 bytes `FLOTILLA BACKUP\n`. Frames follow: one header, any number of
//! blocks, and one end.
//!
//! - **The header** has the kind `H`. It holds the format version (4), the cluster id (8), the
//!   timestamps of the raw data (8) and of the transactional data (8), and then the prefix.
//! - **The revoked names** follow the header only in format 3. A save has that format if its
//!   cluster has revoked the name of any certificate. The frame has the kind `R`, and
//!   `revocations.rs` has its layout.
//! - **A block** has the kind 0 for transactional data, or 1 to 3 for the raw column families
//!   `default`, `lock` and `write`. It is a zlib stream of at most 1,024 entries and 8 MiB. An
//!   entry has the key's length (4), the key, the value's length (4), the value, and the expiry
//!   (8). The expiry is in milliseconds since 1970, or 0 for none.
//! - **The end** has the kind `E`. For each of the kinds 0 to 3 it holds the number of keys (8),
//!   the bytes of keys and values (8), and a checksum over the entries without their expiry (4).
//!
//! Entries ascend strictly by kind, then by key. In files up to version 0.1.5, the raw data were
//! read at any time after the first timestamp of the header.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use client::{Entry, RawCf};
use crc32fast::Hasher;
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::frames::{
    BLOCK_BYTES, END_FRAME, FileType, Frames, ReadError, Start, compress, crc, decompress, length,
    put_field, take_field,
};
use super::pieces::{PIECE_FRAME, Piece};
use super::revocations::Revocations;

/// The latest format of a backup, which is that of a save with revoked names.
pub const ARCHIVE_FORMAT: u32 = 3;
/// A single-file backup without revoked names has format 1, which every release reads.
const FILE_TYPE: FileType = FileType { magic: b"FLOTILLA BACKUP\n", format: 1 };
const MANIFEST: FileType = FileType { format: 2, ..FILE_TYPE };
const WITH_REVOKED_NAMES: FileType = FileType { format: ARCHIVE_FORMAT, ..FILE_TYPE };
const REVOKED_FRAME: u8 = b'R';
/// The maximum number of entries in a block. A block is restored as one write.
pub(crate) const BLOCK_ENTRIES: usize = 1024;

/// The separate sets of keys of a cluster, in the order of the file. Transactional data are first,
/// so that garbage collection is held back only while they are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// The data of transactions.
    Transactional,
    /// The raw column family `default`.
    Raw,
    /// The raw column family `lock`.
    RawLock,
    /// The raw column family `write`.
    RawWrite,
}

impl Section {
    /// All sections, in their order.
    pub const ALL: [Section; 4] =
        [Section::Transactional, Section::Raw, Section::RawLock, Section::RawWrite];

    pub(super) fn numbered(number: u8) -> Option<Section> {
        Section::ALL.get(usize::from(number)).copied()
    }

    /// Whether the key has a length that the section can store.
    pub(super) fn allows_key(self, key: &[u8]) -> bool {
        key.len() <= KEY_BYTES_MAX && (!key.is_empty() || self != Section::Transactional)
    }

    /// The section's name in output.
    pub fn name(self) -> &'static str {
        match self {
            Section::Transactional => "transactional",
            Section::Raw => "raw",
            Section::RawLock => "raw_lock",
            Section::RawWrite => "raw_write",
        }
    }

    pub(crate) fn raw_cf(self) -> Option<RawCf> {
        match self {
            Section::Transactional => None,
            Section::Raw => Some(RawCf::Default),
            Section::RawLock => Some(RawCf::Lock),
            Section::RawWrite => Some(RawCf::Write),
        }
    }
}

/// Tells which data a backup has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster from which the data were read.
    pub cluster_id: u64,
    /// The timestamp of the raw data of a save. With the cluster id it identifies the backup.
    pub created: u64,
    /// The timestamp of the transactional data.
    pub timestamp: u64,
    /// The prefix of all keys; empty for a whole cluster.
    pub prefix: Bytes,
}

impl Header {
    /// The header for a part of this backup: its keys under `prefix`, as of `timestamp`.
    pub(crate) fn part(&self, timestamp: u64, prefix: &Bytes) -> Header {
        let prefix = if self.prefix.starts_with(prefix) { &self.prefix } else { prefix }.clone();
        Header { timestamp, prefix, ..*self }
    }

    fn fields(&self) -> Vec<u8> {
        let numbers = [self.cluster_id, self.created, self.timestamp].map(u64::to_be_bytes);
        [numbers.as_flattened(), &self.prefix].concat()
    }

    /// Whether both are backups of the same keys of one cluster.
    pub(crate) fn has_same_source(&self, other: &Header) -> bool {
        self.cluster_id == other.cluster_id && self.prefix == other.prefix
    }
}

/// The contents of one section, independent of regions, blocks and expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of entries.
    pub keys: u64,
    /// The size of all keys and values.
    pub bytes: u64,
    /// The CRC-32 of all keys and values, each behind its length.
    pub checksum: u32,
}

impl Totals {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.keys += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.checksum = crc(self.checksum, &[&length(key), key, &length(value), value]);
    }

    /// Adds the totals of entries that follow these.
    pub(crate) fn append(&mut self, later: Totals) {
        let length_bytes = later.keys * 2 * size_of::<u32>() as u64;
        let mut hasher = Hasher::new_with_initial(self.checksum);
        hasher.combine(&Hasher::new_with_initial_len(later.checksum, later.bytes + length_bytes));
        *self = Totals {
            keys: self.keys + later.keys,
            bytes: self.bytes + later.bytes,
            checksum: hasher.finalize(),
        };
    }
}

/// The part of a file that has been read or written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Which data the file has.
    pub header: Header,
    /// The totals of each [`Section`].
    pub totals: [Totals; 4],
    /// The names of certificates that the cluster had revoked.
    pub revocations: Revocations,
    last_key: Option<(Section, Bytes)>,
    file: Frames,
}

impl Summary {
    /// An empty summary for data that are computed from files with a total size of `file_bytes`.
    pub(crate) fn new(header: Header, file_bytes: u64) -> Summary {
        let mut summary = Summary { header, ..Summary::default() };
        summary.file.bytes = file_bytes;
        summary
    }

    /// The number of entries in all sections.
    pub fn keys(&self) -> u64 {
        self.totals.iter().map(|totals| totals.keys).sum()
    }

    /// The size of the file, or of all files from which the data were computed.
    pub fn file_bytes(&self) -> u64 {
        self.file.bytes
    }

    pub(crate) fn has_raw_data(&self) -> bool {
        // The raw sections are last in a file.
        self.last_section().is_some_and(|section| section != Section::Transactional)
    }

    /// The section of the last entry.
    pub(crate) fn last_section(&self) -> Option<Section> {
        self.last_key.as_ref().map(|(section, _)| *section)
    }

    /// The section and the key of the last entry.
    pub(crate) fn last_key(&self) -> Option<&(Section, Bytes)> {
        self.last_key.as_ref()
    }

    /// The key of the last entry, if that is in this section.
    pub(crate) fn last_key_in(&self, section: Section) -> Option<&Bytes> {
        let (last_section, key) = self.last_key.as_ref()?;
        (*last_section == section).then_some(key)
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.totals.iter().map(|totals| totals.bytes).sum()
    }

    /// Adds an entry to the totals. Returns `None` if it is out of order or could not be restored.
    pub(crate) fn add_entry(&mut self, section: Section, entry: &Entry) -> Option<()> {
        let Entry { key, value, .. } = entry;
        let previous = self.last_key.replace((section, key.clone()));
        self.totals[section as usize].add(key, value);
        let fits = section.allows_key(key) && value.len() <= VALUE_BYTES_MAX;
        let is_in_order = previous < self.last_key;
        let has_prefix = key.starts_with(&self.header.prefix);
        (fits && is_in_order && has_prefix).then_some(())
    }

    fn end_payload(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        for totals in &self.totals {
            payload.put_u64(totals.keys);
            payload.put_u64(totals.bytes);
            payload.put_u32(totals.checksum);
        }
        payload
    }
}

pub(crate) struct Writer<W> {
    output: W,
    pub(crate) summary: Summary,
}

impl<W: Write> Writer<W> {
    pub(crate) fn start(
        mut output: W,
        header: Header,
        revocations: Revocations,
    ) -> io::Result<Writer<W>> {
        let file_type = if revocations.names.is_empty() { FILE_TYPE } else { WITH_REVOKED_NAMES };
        let mut file = Frames::write_start(&mut output, file_type, &header.fields())?;
        if !revocations.names.is_empty() {
            file.write(&mut output, REVOKED_FRAME, &revocations.to_payload())?;
        }
        Ok(Writer { output, summary: Summary { header, revocations, file, ..Summary::default() } })
    }

    /// Continues a file; `output` is positioned after the part that `summary` describes.
    pub(crate) fn resume(output: W, summary: Summary) -> Writer<W> {
        Writer { output, summary }
    }

    pub(crate) fn append(&mut self, section: Section, entries: &[Entry]) -> io::Result<()> {
        let mut block = Vec::new();
        for (count, entry) in (1..).zip(entries) {
            let invalid = || io::Error::other("a store sent a key out of order or beyond a limit");
            self.summary.add_entry(section, entry).ok_or_else(invalid)?;
            put_field(&mut block, &entry.key);
            put_field(&mut block, &entry.value);
            block.put_u64(entry.expires_at_ms);
            if block.len() >= BLOCK_BYTES || count % BLOCK_ENTRIES == 0 || count == entries.len() {
                self.frame(section as u8, &compress(&block)?)?;
                block.clear();
            }
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.frame(END_FRAME, &self.summary.end_payload())
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        self.summary.file.write(&mut self.output, kind, payload)
    }
}

/// Writes a whole manifest of a base.
pub(crate) fn write_manifest(
    mut output: impl Write,
    header: &Header,
    pieces: &[Piece],
) -> io::Result<()> {
    let mut frames = Frames::write_start(&mut output, MANIFEST, &header.fields())?;
    for piece in pieces {
        frames.write(&mut output, PIECE_FRAME, &piece.to_payload())?;
    }
    frames.write(&mut output, END_FRAME, &[])
}

/// Consecutive entries of one section.
pub struct Block {
    /// The section of all entries.
    pub section: Section,
    /// The entries, sorted by key.
    pub entries: Vec<Entry>,
}

pub(crate) struct Reader<R> {
    input: R,
    format: u32,
    pub(crate) summary: Summary,
}

impl<R: Read> Reader<R> {
    /// Reads the header and the revoked names.
    pub(crate) fn start(mut input: R) -> Result<Reader<R>, ReadError> {
        let Start { mut frames, format, numbers, rest } =
            Frames::read_start(&mut input, WITH_REVOKED_NAMES)?;
        let [cluster_id, created, timestamp] = numbers;
        let header = Header { cluster_id, created, timestamp, prefix: rest };
        let mut revocations = Revocations::default();
        if format == WITH_REVOKED_NAMES.format {
            let invalid = ReadError::Damaged(frames.bytes, "it is no list of revoked names");
            revocations = revocations_in(frames.read(&mut input)?).ok_or(invalid)?;
        }
        let summary = Summary { header, revocations, file: frames, ..Summary::default() };
        Ok(Reader { input, format, summary })
    }

    /// Reads the rest of a manifest. Returns `None`, and reads nothing, if the file has blocks.
    pub(crate) fn read_pieces(&mut self) -> Result<Option<Vec<Piece>>, ReadError> {
        if self.format != MANIFEST.format {
            return Ok(None);
        }
        let mut pieces = Vec::new();
        loop {
            let invalid = ReadError::Damaged(self.summary.file.bytes, "it names no piece");
            match self.summary.file.read(&mut self.input)? {
                (PIECE_FRAME, payload) => pieces.push(Piece::from_payload(payload).ok_or(invalid)?),
                (END_FRAME, _) => return Ok(Some(pieces)),
                _ => return Err(invalid),
            }
        }
    }

    /// Returns `None` at the end of a complete file.
    pub(crate) fn next_block(&mut self) -> Result<Option<Block>, ReadError> {
        let at = self.summary.file.bytes;
        let (kind, payload) = self.summary.file.read(&mut self.input)?;
        if kind != END_FRAME {
            let block = self.block(kind, &payload);
            block.map(Some).ok_or(ReadError::Damaged(at, "it is no valid block"))
        } else if payload != self.summary.end_payload() {
            Err(ReadError::Damaged(at, "its totals differ from the data"))
        } else {
            Ok(None)
        }
    }

    fn block(&mut self, kind: u8, payload: &[u8]) -> Option<Block> {
        let section = Section::numbered(kind)?;
        let mut rest = decompress(payload)?;
        let mut entries = Vec::new();
        while !rest.is_empty() && entries.len() < BLOCK_ENTRIES {
            let key = take_field(&mut rest)?;
            let value = take_field(&mut rest)?;
            let entry = Entry { key, value, expires_at_ms: rest.try_get_u64().ok()? };
            self.summary.add_entry(section, &entry)?;
            entries.push(entry);
        }
        rest.is_empty().then_some(Block { section, entries })
    }
}

fn revocations_in((kind, payload): (u8, Bytes)) -> Option<Revocations> {
    Revocations::from_payload(payload).filter(|_| kind == REVOKED_FRAME)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::any;
    use proptest::sample::Index;
    use proptest::test_runner::{Config, TestRng, TestRunner};

    use super::super::frames::HEADER_FRAME;
    use super::*;

    fn entry(key: &str) -> Entry {
        Entry { key: key.to_owned().into(), value: "value".into(), expires_at_ms: 7 }
    }

    fn block(plain: &[u8]) -> Vec<u8> {
        compress(plain).unwrap()
    }

    fn writer() -> Writer<Vec<u8>> {
        let header = Header { cluster_id: 1, created: 3, timestamp: 2, prefix: "k".into() };
        let mut revocations = Revocations::default();
        revocations.names.extend(["shop".into(), "käse".into()]);
        Writer::start(Vec::new(), header, revocations).unwrap()
    }

    /// A file with a block in each section, and the offsets of the blocks.
    fn small_file() -> (Vec<u8>, [usize; 4]) {
        let mut writer = writer();
        let offsets = Section::ALL.map(|section| {
            let offset = writer.output.len();
            writer.append(section, &[entry("k1"), entry("k2")]).unwrap();
            offset
        });
        writer.finish().unwrap();
        assert_eq!(read(&writer.output).unwrap().0, writer.summary);
        (writer.output, offsets)
    }

    fn read(file: &[u8]) -> Result<(Summary, Vec<Entry>), ReadError> {
        let mut reader = Reader::start(file)?;
        let mut entries = Vec::new();
        while let Some(block) = reader.next_block()? {
            entries.extend(block.entries);
        }
        Ok((reader.summary, entries))
    }

    #[test]
    fn entries_and_totals_do_not_depend_on_pages() {
        let entries: Vec<Entry> = (0..2500).map(|number| entry(&format!("k{number:04}"))).collect();
        let [whole, paged] = [2500, 700].map(|page| {
            let mut writer = writer();
            entries.chunks(page).for_each(|page| writer.append(Section::Raw, page).unwrap());
            writer.finish().unwrap();
            let (summary, found) = read(&writer.output).unwrap();
            assert_eq!(found, entries);
            assert!(summary.file.bytes < summary.data_bytes(), "compressed: {summary:?}");
            summary.totals
        });
        assert_eq!(whole, paged);
    }

    #[test]
    fn the_totals_of_pieces_add_up_to_those_of_one_file() {
        let totals = |keys: &[&str]| {
            let mut totals = Totals::default();
            keys.iter().for_each(|key| totals.add(key.as_bytes(), b"value"));
            totals
        };
        let mut joined = totals(&["a"]);
        joined.append(totals(&[]));
        joined.append(totals(&["bb", "ccc"]));
        assert_eq!(joined, totals(&["a", "bb", "ccc"]));
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_found() {
        let (file, _) = small_file();
        for at in 0..file.len() {
            assert!(matches!(read(&file[..at]), Err(ReadError::Incomplete)), "{at} bytes");
            for bit in 0..8 {
                let mut damaged = file.clone();
                damaged[at] ^= 1 << bit;
                // Which of the checks finds it depends on the place.
                let error = read(&damaged).unwrap_err();
                assert!(!matches!(error, ReadError::Io(_)), "byte {at}, bit {bit}: {error}");
            }
        }
    }

    #[test]
    fn missing_repeated_and_additional_frames_are_found() {
        let (file, [_, second, third, _]) = small_file();
        for (end, start) in [(second, third), (third, second), (file.len(), 0)] {
            let damaged = [&file[..end], &file[start..]].concat();
            assert!(matches!(read(&damaged), Err(ReadError::Damaged(..))), "{end}, {start}");
        }
    }

    #[test]
    fn invalid_frames_with_right_checksums_are_refused() {
        let record = |key: u8| [&[0, 0, 0, 1, key][..], &[0; 12]].concat();
        for (what, kind, payload) in [
            ("an unknown section", 4, block(&record(b'k'))),
            ("not compressed", 1, record(b'k')),
            ("outside the prefix", 1, block(&record(b'x'))),
            ("a key twice", 1, block(&record(b'k').repeat(2))),
            ("a length beyond the block", 1, block(&[0xff; 20])),
            ("wrong totals", END_FRAME, vec![1; 80]),
        ] {
            let mut writer = writer();
            writer.frame(kind, &payload).unwrap();
            assert!(matches!(read(&writer.output), Err(ReadError::Damaged(..))), "{what}");
        }
        let mut newer = Writer::resume(FILE_TYPE.magic.to_vec(), Summary::default());
        newer.frame(HEADER_FRAME, &4_u32.to_be_bytes()).unwrap();
        assert!(matches!(read(&newer.output), Err(ReadError::Format { found: 4, .. })));
    }

    /// Damage below the checksums reaches the parsers of the header, of zlib and of the entries.
    #[test]
    fn mutated_payloads_with_right_checksums_give_an_error_or_the_saved_pairs() {
        let (file, _) = small_file();
        let pairs = |entries: Vec<Entry>| entries.into_iter().map(|entry| (entry.key, entry.value));
        let (_, saved) = read(&file).unwrap();
        let mut read_so_far = Frames::default();
        let mut rest = &file[FILE_TYPE.magic.len()..];
        let frames: Vec<_> = std::iter::from_fn(|| read_so_far.read(&mut rest).ok()).collect();
        let edits = vec((any::<Index>(), 0..3_usize, vec(any::<u8>(), 0..3)), 1..3);
        let config = Config { cases: 3000, failure_persistence: None, ..Config::default() };
        let rng = TestRng::deterministic_rng(config.rng_algorithm);
        let damage = (0..frames.len(), any::<bool>(), edits);
        let outcome =
            TestRunner::new_with_rng(config, rng).run(&damage, |(frame, unpack, edits)| {
                let mut frames = frames.clone();
                let payload = &mut frames[frame].1;
                let unpacked = decompress(payload).filter(|_| unpack);
                let is_unpacked = unpacked.is_some();
                let mut bytes = unpacked.unwrap_or(payload.clone()).to_vec();
                for (at, removed, inserted) in edits {
                    let at = at.index(bytes.len());
                    bytes.splice(at..bytes.len().min(at + removed), inserted);
                }
                *payload = if is_unpacked { block(&bytes) } else { bytes }.into();
                let mut writer = Writer::resume(FILE_TYPE.magic.to_vec(), Summary::default());
                frames.iter().for_each(|(kind, payload)| writer.frame(*kind, payload).unwrap());
                if let Ok((_, found)) = read(&writer.output) {
                    assert!(pairs(found).eq(pairs(saved.clone())));
                }
                Ok(())
            });
        outcome.unwrap();
    }
}
