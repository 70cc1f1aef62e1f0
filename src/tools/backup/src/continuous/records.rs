//! The two records of a directory that change: its head and its catalogue.
//!
//! On a disk, each is one file that is replaced. A versioned storage may keep every replaced
//! file for ever, so there the two files are replaced only every few hours and at a
//! stop. In between, the head is a note in the directory's lock, and each state of the catalogue is
//! a *revision* with a name of its own.

use std::path::Path;

use super::catalogue::Catalogue;
use super::names::{CATALOGUE, HEAD, Name, Revision};
use crate::error::{Error, Result};
use crate::files::Files;
use crate::format::crc;
use crate::small_file;

/// The id of a directory and its last moment. Without it, nothing would show that the newest files
/// are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) id: u64,
    /// The last moment that was written; zero until the first base is complete.
    pub(super) last: u64,
}

impl Head {
    pub(super) fn encode(self) -> String {
        format!("{} {}\n", self.id, self.last)
    }

    fn decode(file: &[u8]) -> Option<Head> {
        let line = str::from_utf8(file).ok()?;
        let (id, last) = line.strip_suffix('\n')?.split_once(' ')?;
        Some(Head { id: id.parse().ok()?, last: last.parse().ok()? })
    }
}

/// What the two files hold. A field is `None` if that is not known.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecordFiles {
    pub(super) head: Option<Head>,
    pub(super) catalogue_checksum: Option<u32>,
    /// The revision that has the current catalogue, if the file does not.
    pub(super) revision: Option<Revision>,
    /// No revision has a higher number.
    pub(super) last_revision_number: u64,
}

impl RecordFiles {
    /// Returns `None` if the head is missing or damaged.
    pub(super) fn read_head(
        &mut self,
        files: &dyn Files,
        directory: &Path,
    ) -> Result<Option<Head>> {
        self.head =
            small_file::read(files, &directory.join(HEAD))?.and_then(|file| Head::decode(&file));
        let Some((in_file, storage)) = self.head.zip(files.versioned()) else {
            return Ok(self.head);
        };
        let note = storage.lock_note(directory).map_err(Error::io(directory))?;
        let is_later = |noted: &Head| noted.id == in_file.id && noted.last > in_file.last;
        Ok(Head::decode(note.as_bytes()).filter(is_later).or(self.head))
    }

    /// Returns `None` if the catalogue is missing or damaged. `revisions` are from a listing that
    /// was taken before.
    pub(super) fn read_catalogue(
        &mut self,
        files: &dyn Files,
        directory: &Path,
        revisions: impl Iterator<Item = Revision> + Clone,
    ) -> Result<Option<Catalogue>> {
        let mut file = small_file::read(files, &directory.join(CATALOGUE))?;
        self.catalogue_checksum = file.as_ref().map(|file| crc(0, &[file]));
        self.last_revision_number =
            revisions.clone().map(|revision| revision.number).max().unwrap_or(0);
        self.revision = revisions
            .filter(|revision| Some(revision.of_checksum) == self.catalogue_checksum)
            .max();
        if let Some(revision) = self.revision {
            file = small_file::read(files, &directory.join(Name::Revision(revision).to_string()))?;
        }
        Ok(file.and_then(|file| Catalogue::decode(&file)))
    }
}
