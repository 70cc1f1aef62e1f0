//! The data at one moment: a base, after the changes up to that moment. They are computed as a
//! stream, in the order of a backup.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use admin::text;
use bytes::Bytes;
use client::Entry;
use rangemap::RangeMap;

use super::merge::{self, ChangesFile, Versions};
use super::names::Part;
use super::pieces::{Pieces, PiecesReader};
use crate::error::{Error, Result};
use crate::files::{Cursor, File, Files};
use crate::format::{
    BLOCK_BYTES, BLOCK_ENTRIES, Block, Header, Period, Piece, Place, Reader, Revocations, Summary,
    Version,
};

/// The open files of a moment. A single save is a moment without changes.
#[derive(Clone)]
pub(crate) struct Moment {
    /// Which data the moment has.
    pub(crate) header: Header,
    /// The size of all its files.
    pub(crate) file_bytes: u64,
    /// Those of a single save. A continuous backup has them in its catalogue.
    pub(crate) revocations: Revocations,
    base: Arc<dyn File>,
    base_path: PathBuf,
    base_header: Header,
    /// This is set if the base is a manifest.
    base_pieces: Option<Pieces>,
    changes: Vec<ChangesFile>,
}

impl Moment {
    /// The moment of the base itself.
    pub(crate) fn of_base(
        files: &Arc<dyn Files>,
        base_path: PathBuf,
        base: Arc<dyn File>,
    ) -> Result<Moment> {
        let mut reader =
            Reader::start(Cursor::new(&base)).map_err(Error::unreadable(&base_path))?;
        let listed = reader.read_pieces().map_err(Error::unreadable(&base_path))?;
        let Summary { header: base_header, revocations, .. } = reader.summary;
        let owner = Part::base(base_header.created, base_header.timestamp);
        let base_pieces = listed.map(|listed| Pieces::new(files, &base_path, owner, &listed));
        let own_bytes = base.size().map_err(Error::io(&base_path))?;
        let file_bytes =
            own_bytes.saturating_add(base_pieces.as_ref().map_or(0, Pieces::file_bytes));
        let header = base_header.clone();
        Ok(Moment {
            header,
            file_bytes,
            revocations,
            base,
            base_path,
            base_header,
            base_pieces,
            changes: Vec::new(),
        })
    }

    /// The pieces of the base; there are none if it is one file.
    pub(crate) fn base_pieces(&self) -> &[Piece] {
        self.base_pieces.as_ref().map_or(&[], |pieces| &pieces.listed)
    }

    /// The moment `timestamp`. The files have at least all changes from the base until then.
    pub(super) fn with_changes(self, changes: Vec<ChangesFile>, timestamp: u64) -> Moment {
        Moment { header: Header { timestamp, ..self.header }, changes, ..self }
    }

    /// Only the keys with this prefix.
    pub(crate) fn with_prefix(self, prefix: &Bytes) -> Moment {
        Moment { header: self.header.part(self.header.timestamp, prefix), ..self }
    }

    /// Whether the moment has exactly the contents of its base.
    pub(crate) fn is_whole_base(&self) -> bool {
        self.header == self.base_header
    }

    /// Reads the files from their start.
    pub(crate) fn read(&self) -> Result<MomentReader> {
        if let Some(pieces) = &self.base_pieces {
            let base = Base { source: BaseSource::Pieces(pieces.read()), block: VecDeque::new() };
            return Ok(MomentReader(Reading::Computed(Box::new((base, self.overlay()?)))));
        }
        let path = &self.base_path;
        let base = Reader::start(Cursor::new(&self.base)).map_err(Error::unreadable(path))?;
        // A file that is overwritten later fails the checksums, which include the header.
        if base.summary.header != self.base_header {
            let name = text::path(path);
            return Err(Error::Unreadable(format!("{name} was overwritten after it was verified")));
        }
        let file = BaseFile { reader: base, path: path.clone(), has_ended: false };
        if self.is_whole_base() {
            return Ok(MomentReader(Reading::OneFile(Box::new(file))));
        }
        let base = Base { source: BaseSource::File(file), block: VecDeque::new() };
        Ok(MomentReader(Reading::Computed(Box::new((base, self.overlay()?)))))
    }

    fn overlay(&self) -> Result<Overlay> {
        let Header { created: chain, timestamp: after, .. } = self.base_header;
        let period = Period { chain, after, up_to: self.header.timestamp };
        let mut ranges: Vec<_> =
            self.changes.iter().flat_map(|file| &file.outline.cleared).collect();
        ranges.retain(|range| period.contains(range.timestamp));
        ranges.sort_unstable_by_key(|range| range.timestamp);
        let cleared =
            ranges.iter().map(|range| (range.section.places(&range.keys), range.timestamp));
        let mut changes = merge::last_versions(&self.changes, period)?;
        Ok(Overlay {
            prefix: self.header.prefix.clone(),
            cleared: cleared.collect(),
            next_change: changes.next().transpose()?,
            changes,
            first_of_next_block: None,
        })
    }

    /// Fails if a file is damaged.
    pub(super) fn check(&self) -> Result {
        let mut reader = self.read()?;
        while reader.next_block()?.is_some() {}
        Ok(())
    }
}

/// Reads all files of a moment to their ends, which checks them.
pub(crate) struct MomentReader(Reading);

enum Reading {
    /// The moment has exactly the blocks of one file.
    OneFile(Box<BaseFile>),
    Computed(Box<(Base, Overlay)>),
}

impl MomentReader {
    /// Returns `None` at the end.
    pub(crate) fn next_block(&mut self) -> Result<Option<Block>> {
        match &mut self.0 {
            Reading::OneFile(file) => file.next_block(),
            Reading::Computed(computed) => {
                let (base, overlay) = &mut **computed;
                overlay.next_block(base)
            }
        }
    }

    /// How much of the base's files has been read.
    pub(crate) fn base_bytes_read(&self) -> u64 {
        match &self.0 {
            Reading::OneFile(file) => file.reader.summary.file_bytes(),
            Reading::Computed(computed) => match &computed.0.source {
                BaseSource::File(file) => file.reader.summary.file_bytes(),
                BaseSource::Pieces(pieces) => pieces.file_bytes_read(),
            },
        }
    }
}

struct BaseFile {
    reader: Reader<Cursor>,
    path: PathBuf,
    has_ended: bool,
}

impl BaseFile {
    fn next_block(&mut self) -> Result<Option<Block>> {
        if self.has_ended {
            return Ok(None);
        }
        let block = self.reader.next_block().map_err(Error::unreadable(&self.path))?;
        self.has_ended = block.is_none();
        Ok(block)
    }
}

enum BaseSource {
    File(BaseFile),
    Pieces(PiecesReader),
}

struct Base {
    source: BaseSource,
    /// What was read ahead, as versions that are older than all changes.
    block: VecDeque<Version>,
}

impl Base {
    fn peek(&mut self) -> Result<Option<&Version>> {
        match &mut self.source {
            BaseSource::File(file) => {
                while self.block.is_empty()
                    && let Some(Block { section, entries }) = file.next_block()?
                {
                    self.block
                        .extend(entries.into_iter().map(|entry| Version::put(section, entry, 0)));
                }
            }
            BaseSource::Pieces(pieces) if self.block.is_empty() => {
                self.block.extend(pieces.next_version()?)
            }
            BaseSource::Pieces(_) => {}
        }
        Ok(self.block.front())
    }
}

/// What makes a moment differ from its base.
struct Overlay {
    prefix: Bytes,
    /// For each cleared key, the timestamp at which it was cleared last.
    cleared: RangeMap<Place, u64>,
    next_change: Option<Version>,
    changes: Versions,
    first_of_next_block: Option<Version>,
}

impl Overlay {
    fn next_block(&mut self, base: &mut Base) -> Result<Option<Block>> {
        let mut block: Option<Block> = None;
        let mut bytes = 0;
        while let Some(version) = self.next_version(base)? {
            let Some(value) = &version.value else { continue };
            if !self.includes(&version) {
                continue;
            }
            let Block { section, entries } =
                block.get_or_insert(Block { section: version.section, entries: Vec::new() });
            if version.section != *section {
                self.first_of_next_block = Some(version);
                break;
            }
            bytes += version.key.len() + value.len();
            entries.push(copied_entry(&version.key, value, version.expires_at_ms));
            if entries.len() == BLOCK_ENTRIES || bytes >= BLOCK_BYTES {
                break;
            }
        }
        Ok(block)
    }

    /// Whether the version has the prefix, and its key was not cleared after it.
    fn includes(&self, version: &Version) -> bool {
        let cleared_at = self.cleared.get(&(version.section as u8, version.key.clone()));
        version.key.starts_with(&self.prefix)
            && cleared_at.is_none_or(|at| *at <= version.timestamp)
    }

    /// The last version of the next key, from the changes or else from the base.
    fn next_version(&mut self, base: &mut Base) -> Result<Option<Version>> {
        if self.first_of_next_block.is_some() {
            return Ok(self.first_of_next_block.take());
        }
        let order = match (base.peek()?, &self.next_change) {
            (_, None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => (old.section, &old.key).cmp(&(new.section, &new.key)),
        };
        match order {
            Ordering::Less => return Ok(base.block.pop_front()),
            Ordering::Equal => {
                // The change replaces the version of the base.
                base.block.pop_front();
            }
            Ordering::Greater => {}
        }
        let following = self.changes.next().transpose()?;
        Ok(std::mem::replace(&mut self.next_change, following))
    }
}

/// Copies a key and its value into one new allocation. An entry that is not copied would keep the
/// whole block of its file in memory.
fn copied_entry(key: &[u8], value: &[u8], expires_at_ms: u64) -> Entry {
    let mut buffer = Bytes::from([key, value].concat());
    let key = buffer.split_to(key.len());
    Entry { key, value: buffer, expires_at_ms }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Writer;
    use crate::system::LocalFiles;

    #[test]
    fn a_file_that_was_overwritten_in_place_is_not_taken_for_the_verified_one() {
        let file = LocalFiles.temporary().unwrap();
        let save = |created| {
            let header = Header { created, ..Header::default() };
            Writer::start(Cursor::new(&file), header, Revocations::default())
                .unwrap()
                .finish()
                .unwrap();
        };
        save(1);
        let moment =
            Moment::of_base(&(Arc::new(LocalFiles) as _), "a".into(), file.clone()).unwrap();
        assert!(moment.check().is_ok());
        save(2);
        let error = moment.check().unwrap_err().to_string();
        assert!(error.contains("was overwritten after it was verified"), "{error}");
    }
}
