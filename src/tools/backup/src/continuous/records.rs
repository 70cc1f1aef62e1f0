//! The two records of a directory that change: its head and its catalogue.
//!
//! On a disk, each is one file that is replaced. A [`Versioned`] storage may keep every replaced
//! file for ever, so there the two files are replaced only every [`REWRITE_INTERVAL_MS`] and at a
//! stop. In between, the head is a note in the directory's lock, and each state of the catalogue is
//! a *revision* with a name of its own.

use std::path::Path;

use client::core::txn::physical_ms;

use super::catalogue::Catalogue;
use super::directory::Directory;
use super::names::{CATALOGUE, HEAD, Name, Revision};
use crate::error::{Error, Result};
use crate::files::{Files, Versioned};
use crate::format::crc;
use crate::small_file;

const REWRITE_INTERVAL_MS: u64 = 2 * 3_600_000;

/// The id of a directory and its last moment. Without it, nothing would show that the newest files
/// are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) id: u64,
    /// The last moment that was written; zero until the first base is complete.
    pub(super) last: u64,
}

impl Head {
    fn encode(self) -> String {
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
    head: Option<Head>,
    catalogue_checksum: Option<u32>,
    /// The revision that has the current catalogue, if the file does not.
    pub(super) revision: Option<Revision>,
    /// No revision has a higher number.
    last_revision_number: u64,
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

impl Directory {
    pub(super) fn write_head(&mut self, head: Head) -> Result {
        let is_recent = |in_file: Head| {
            in_file.id == head.id
                && physical_ms(head.last.saturating_sub(in_file.last)) < REWRITE_INTERVAL_MS
        };
        match self.versioned() {
            Some(storage) if self.records.head.is_some_and(is_recent) => {
                storage.set_lock_note(head.encode())
            }
            _ => self.replace_record_files(head)?,
        }
        self.head = Some(head);
        Ok(())
    }

    /// Brings the two files up to date, so that they alone tell all.
    pub(super) fn settle_records(&mut self) -> Result {
        match self.head {
            Some(head) if self.records.head != self.head || self.records.revision.is_some() => {
                self.replace_record_files(head)
            }
            _ => Ok(()),
        }
    }

    fn replace_record_files(&mut self, head: Head) -> Result {
        if self.records.revision.is_some() {
            self.replace_catalogue_file(&self.catalogue.encode())?;
        }
        self.records.head = None;
        small_file::write(&self.files, &self.path.join(HEAD), head.encode().as_bytes())?;
        self.records.head = Some(head);
        Ok(())
    }

    /// Changes the catalogue, and writes it if that makes a difference.
    pub(super) fn change_catalogue(&mut self, change: impl FnOnce(&mut Catalogue)) -> Result {
        let mut changed = self.catalogue.clone();
        change(&mut changed);
        if changed == self.catalogue && self.has_catalogue {
            return Ok(());
        }
        let may_be_revised = self.has_catalogue && self.versioned().is_some();
        match self.records.catalogue_checksum.filter(|_| may_be_revised) {
            Some(of_checksum) => self.write_revision(of_checksum, &changed.encode())?,
            None => self.replace_catalogue_file(&changed.encode())?,
        }
        self.catalogue = changed;
        self.has_catalogue = true;
        Ok(())
    }

    fn write_revision(&mut self, of_checksum: u32, contents: &[u8]) -> Result {
        // A write that fails may have taken effect, so its number is not used again.
        self.records.last_revision_number += 1;
        let revision = Revision { number: self.records.last_revision_number, of_checksum };
        small_file::write(&self.files, &self.path_of_name(Name::Revision(revision)), contents)?;
        self.records.revision = Some(revision);
        Ok(())
    }

    fn replace_catalogue_file(&mut self, contents: &[u8]) -> Result {
        // After a failure, no revision may refer to what the file had before.
        self.records.catalogue_checksum = None;
        small_file::write(&self.files, &self.path.join(CATALOGUE), contents)?;
        self.records.catalogue_checksum = Some(crc(0, &[contents]));
        self.records.revision = None;
        Ok(())
    }

    fn versioned(&self) -> Option<&dyn Versioned> {
        self.files.versioned()
    }
}
