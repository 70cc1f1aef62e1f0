//! The files of a directory that belong to no moment: those of a bulk copy that is unfinished, and
//! those that nothing needs any more.
//!
//! While a base or a backlog is copied, the backup process writes the files that follow it. They
//! are *hidden* from all readers until its manifest exists. The name of the newest checkpoint tells
//! them from files behind one that was lost.

use std::collections::BTreeMap;

use super::directory::{Directory, following};
use super::names::{CheckpointName, Name, Part};
use crate::error::Result;
use crate::host::Host;
use crate::notice::{Notice, Removal};
use crate::small_file;

impl Directory {
    /// The base or backlog of the newest checkpoint, unless other files have its moments by now.
    pub(super) fn unfinished_copy(&self) -> Option<Part> {
        let copying = self.checkpoints.last()?.copying?;
        let replaces_it = |part: Part| {
            part.chain == copying.chain
                && part.up_to >= copying.up_to
                && (part.is_base() || part.after < copying.up_to)
        };
        (!self.parts().any(replaces_it)).then_some(copying)
    }

    pub(super) fn hide_files_behind_unfinished_copy(&mut self) {
        if let Some(copying) = self.unfinished_copy() {
            let is_behind = |part: &Part, _: &mut u64| {
                part.chain == copying.chain && part.after >= copying.up_to
            };
            self.hidden =
                BTreeMap::from_iter(self.sizes.extract_if(.., is_behind)).into_keys().collect();
        }
    }

    /// The last of the hidden files that follow `copying` one after the other.
    pub(super) fn last_hidden_file(&self, copying: Part) -> Option<Part> {
        following(self.hidden.iter().copied(), copying).last()
    }

    /// Removes the hidden files, and then the checkpoints that hide them.
    pub(super) fn give_up_copy(&mut self, host: &Host) -> Result {
        if self.unfinished_copy().is_none() {
            return Ok(());
        }
        while let Some(&part) = self.hidden.last() {
            self.remove_file(Name::Part(part))?;
            self.hidden.pop();
            host.notice(Notice::Removed(&self.path_of(part), Removal::Unfinished));
        }
        self.sync()?;
        for checkpoint in self.checkpoints.clone() {
            self.remove_file(Name::Checkpoint(checkpoint))?;
        }
        self.checkpoints.clear();
        self.sync()
    }

    /// Removes the pieces of `owner` that a backup process has written after its last checkpoint.
    pub(super) fn remove_pieces_except(
        &self,
        owner: Part,
        is_kept: impl Fn(u64) -> bool,
    ) -> Result {
        for (number, _) in self.pieces_of(owner).filter(|(number, _)| !is_kept(*number)) {
            self.remove_file(Name::Piece { owner, number })?;
        }
        Ok(())
    }

    /// Returns `None` if there is no checkpoint.
    pub(super) fn read_checkpoint(&self) -> Result<Option<Vec<u8>>> {
        let Some(newest) = self.checkpoints.last() else { return Ok(None) };
        small_file::read(&*self.files, &self.path_of_name(Name::Checkpoint(*newest)))
    }

    /// `position` is the end of the backup process's last file.
    pub(super) fn write_checkpoint(
        &mut self,
        position: u64,
        copying: Option<Part>,
        contents: &[u8],
    ) -> Result {
        // A write that fails may have taken effect, so its number is not used again.
        let number = self.checkpoints.last().map_or(0, |last| last.number + 1).max(position);
        let name = CheckpointName { number, copying };
        self.checkpoints = vec![name];
        small_file::write(&self.files, &self.path_of_name(Name::Checkpoint(name)), contents)
    }

    /// The earlier checkpoints and revisions of the catalogue, and the pieces without a manifest.
    /// Pieces behind the head may still get one.
    pub(super) fn unneeded_files(&self) -> Vec<Name> {
        let last = self.head.map_or(0, |head| head.last);
        let is_orphan = |owner: &Part| owner.up_to <= last && !self.sizes.contains_key(owner);
        let orphans = self.pieces.keys().filter(|(owner, _)| is_orphan(owner));
        let mut names =
            Vec::from_iter(orphans.map(|&(owner, number)| Name::Piece { owner, number }));
        names.extend(
            self.checkpoints.iter().rev().skip(1).map(|earlier| Name::Checkpoint(*earlier)),
        );
        let earlier_revisions =
            self.revisions.iter().filter(|revision| Some(**revision) != self.records.revision);
        names.extend(earlier_revisions.map(|revision| Name::Revision(*revision)));
        names
    }
}
