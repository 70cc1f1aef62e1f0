//! Writes the head and the catalogue of a directory, in the files that [`super::records`]
//! describes.

use client::timestamp::physical_ms;

use super::catalogue::Catalogue;
use super::directory::Directory;
use super::names::{CATALOGUE, HEAD, Name, Revision};
use super::records::Head;
use crate::error::Result;
use crate::files::Versioned;
use crate::format::crc;
use crate::small_file;

/// In a versioned storage, the two files are replaced at this interval.
const REWRITE_INTERVAL_MS: u64 = 2 * 3_600_000;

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
