//! Writes one piece, and reads all pieces of a manifest as one sequence of versions.
//!
//! A piece belongs to the backup only once a manifest lists it. Pieces are opened one after the
//! other, so a base of any size takes one open file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::text;
use bytes::Bytes;
use client::Entry;

use super::names::{Name, Part};
use crate::error::{Error, Result};
use crate::files::{Cursor, Files, Output};
use crate::format::{
    ChangesReader, ChangesWriter, Header, Piece, Revocations, Section, Totals, Version, Writer,
};
use crate::partial_file::PartialFile;

/// Such a piece is one request to an object store.
const PIECE_BYTES_MIN: u64 = 6 << 20;
/// This bounds the work that an interruption loses.
const PIECE_BYTES_MAX: u64 = 256 << 20;
/// Between those limits, data are cut into this many pieces.
const USUAL_PIECES: u64 = 1024;

/// The size of the keys and values at which a piece ends, for data of about this size.
pub(super) fn piece_bytes_for(data_bytes: u64) -> u64 {
    (data_bytes / USUAL_PIECES).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

fn path_of(directory: &Path, owner: Part, number: u64) -> PathBuf {
    directory.join(Name::Piece { owner, number }.to_string())
}

/// The section, the key and the timestamp of a version.
type Position = (Section, Bytes, u64);

fn position_of(version: &Version) -> Position {
    (version.section, version.key.clone(), version.timestamp)
}

/// A piece that is durable, and what its manifest has to know about it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WrittenPiece {
    #[prost(message, required, tag = "1")]
    pub(super) piece: Piece,
    /// The section, the key and the timestamp of its first version.
    #[prost(uint32, tag = "2")]
    pub(super) section: u32,
    #[prost(bytes = "bytes", tag = "3")]
    first_key: Bytes,
    #[prost(uint64, tag = "4")]
    first_timestamp: u64,
    #[prost(uint64, tag = "5")]
    pub(super) largest_entry: u64,
    /// The [`Totals`] of its versions.
    #[prost(uint64, tag = "6")]
    keys: u64,
    #[prost(uint64, tag = "7")]
    data_bytes: u64,
    #[prost(fixed32, tag = "8")]
    data_checksum: u32,
}

impl WrittenPiece {
    pub(super) fn totals(&self) -> Totals {
        Totals { keys: self.keys, bytes: self.data_bytes, checksum: self.data_checksum }
    }

    /// Puts the pieces of one owner into the order of their keys.
    pub(super) fn sort(pieces: &mut [WrittenPiece]) {
        pieces.sort_by_key(|piece| (piece.section, piece.first_key.clone(), piece.first_timestamp));
    }
}

/// Writes a piece. Its calls block. A piece without versions gets no file.
pub(super) struct PieceWriter {
    files: Arc<dyn Files>,
    path: PathBuf,
    owner: Part,
    /// This is taken when the file is published, and otherwise removed with the writer.
    partial: Option<PartialFile>,
    writer: Option<ChangesWriter<Cursor>>,
    written: WrittenPiece,
    totals: Totals,
    last: Option<Position>,
}

impl PieceWriter {
    pub(super) fn new(
        files: &Arc<dyn Files>,
        directory: &Path,
        owner: Part,
        number: u64,
    ) -> PieceWriter {
        PieceWriter {
            files: Arc::clone(files),
            path: path_of(directory, owner, number),
            owner,
            partial: None,
            writer: None,
            written: WrittenPiece {
                piece: Piece { number, ..Piece::default() },
                ..WrittenPiece::default()
            },
            totals: Totals::default(),
            last: None,
        }
    }

    /// The size of the keys and values so far.
    pub(super) fn data_bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Adds a version, which must sort behind all earlier ones.
    pub(super) fn append(&mut self, version: &Version) -> Result {
        if self.writer.is_none() {
            self.begin(version)?;
        }
        let (partial, writer) =
            self.partial.as_ref().zip(self.writer.as_mut()).expect("the file is open");
        let previous = self.last.replace(position_of(version));
        if previous >= self.last || !version.is_valid_in(self.owner) {
            let invalid = io::Error::other("a store sent a key out of order or beyond a limit");
            return Err(partial.output.error()(invalid));
        }
        self.totals.add(&version.key, version.value.as_deref().unwrap_or_default());
        self.written.largest_entry = self.written.largest_entry.max(version.size_bytes() as u64);
        writer.append(version).map_err(partial.output.error())
    }

    fn begin(&mut self, first: &Version) -> Result {
        self.written.section = first.section as u32;
        // The copy does not keep the first page in memory.
        self.written.first_key = Bytes::copy_from_slice(&first.key);
        self.written.first_timestamp = first.timestamp;
        let partial = self.partial.insert(PartialFile::open(&self.files, &self.path)?);
        let writer =
            ChangesWriter::start_piece(partial.truncate(0)?, self.owner, self.written.piece.number);
        self.writer = Some(writer.map_err(partial.output.error())?);
        Ok(())
    }

    /// Makes the piece durable under its name.
    pub(super) fn publish(mut self) -> Result<Option<WrittenPiece>> {
        let Some((partial, writer)) = self.partial.as_ref().zip(self.writer.take()) else {
            return Ok(None);
        };
        let piece =
            writer.finish_piece(self.written.piece.number).map_err(partial.output.error())?;
        partial.publish(&self.path)?;
        self.partial = None;
        let Totals { keys, bytes: data_bytes, checksum: data_checksum } = self.totals;
        Ok(Some(WrittenPiece { piece, keys, data_bytes, data_checksum, ..self.written.clone() }))
    }
}

impl Drop for PieceWriter {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.take() {
            partial.remove();
        }
    }
}

/// The pieces that a manifest lists.
#[derive(Clone)]
pub(super) struct Pieces {
    files: Arc<dyn Files>,
    directory: PathBuf,
    owner: Part,
    pub(super) listed: Arc<[Piece]>,
}

impl Pieces {
    /// The pieces lie beside the file `manifest`.
    pub(super) fn new(
        files: &Arc<dyn Files>,
        manifest: &Path,
        owner: Part,
        listed: &[Piece],
    ) -> Pieces {
        let directory = manifest.parent().unwrap_or(manifest).to_owned();
        Pieces { files: Arc::clone(files), directory, owner, listed: listed.into() }
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.listed.iter().map(|piece| piece.file_bytes).fold(0, u64::saturating_add)
    }

    /// Writes the pieces of a small base as an ordinary backup.
    pub(super) fn write_as_one_file(&self, output: &Output, header: &Header) -> Result {
        let mut reader = self.read();
        let mut entries: BTreeMap<Section, Vec<Entry>> = BTreeMap::new();
        while let Some(Version { section, key, value, expires_at_ms, .. }) =
            reader.next_version()?
        {
            let value = value.expect("a base has no deletes");
            entries.entry(section).or_default().push(Entry { key, value, expires_at_ms });
        }
        let mut writer = Writer::start(output.cursor(), header.clone(), Revocations::default())
            .map_err(output.error())?;
        for (section, entries) in entries {
            writer.append(section, &entries).map_err(output.error())?;
        }
        writer.finish().map_err(output.error())
    }

    pub(super) fn read(&self) -> PiecesReader {
        PiecesReader {
            pieces: self.clone(),
            finished: 0,
            finished_bytes: 0,
            open: None,
            last: None,
        }
    }
}

pub(super) struct PiecesReader {
    pieces: Pieces,
    /// The number and the size of the pieces that were read to their ends.
    finished: usize,
    finished_bytes: u64,
    open: Option<ChangesReader<Cursor>>,
    last: Option<Position>,
}

impl PiecesReader {
    /// Returns `None` at the end of the last piece.
    pub(super) fn next_version(&mut self) -> Result<Option<Version>> {
        while let Some(&piece) = self.pieces.listed.get(self.finished) {
            let Pieces { files, directory, owner, .. } = &self.pieces;
            let path = || path_of(directory, *owner, piece.number);
            let unreadable = |error| Error::unreadable(&path())(error);
            let reader = match &mut self.open {
                Some(reader) => reader,
                none => {
                    let file = files.open(&path()).map_err(|error| unreadable(error.into()))?;
                    none.insert(
                        ChangesReader::start_piece(Cursor::new(&file), *owner, piece.number)
                            .map_err(unreadable)?,
                    )
                }
            };
            let version = reader.next_version().map_err(unreadable)?;
            let is_as_listed = match &version {
                Some(version) => self.last.replace(position_of(version)) < self.last,
                None => reader.as_piece(piece.number) == piece,
            };
            if !is_as_listed {
                let name = text::path(&path());
                return Err(Error::Unreadable(format!(
                    "{name} is not the piece that its manifest lists"
                )));
            }
            if version.is_some() {
                return Ok(version);
            }
            self.open = None;
            self.finished += 1;
            self.finished_bytes += piece.file_bytes;
        }
        Ok(None)
    }

    pub(super) fn file_bytes_read(&self) -> u64 {
        self.finished_bytes + self.open.as_ref().map_or(0, ChangesReader::file_bytes_read)
    }
}
