//! Rewrites the files of a chain, so that a restore reads few files, and not much more than its
//! data. This needs no cluster.
//!
//! 1. Moments that [retention](super::retention) has given up are folded into a base, and removed.
//! 2. When the changes since the newest base have outgrown it, a base is added at the end.
//! 3. Bases in between are thinned out, until they take a small part of the space.
//! 4. The files of changes of a past interval become one.
//!
//! The directory then has a base at its oldest moment and one near its newest, and needs room for a
//! third while one is replaced. The bases in between take at most an eighth of the size of the
//! changes. A restore reads up to twice the size of the base for the last moment, and up to ten
//! times for an earlier one.

use std::sync::atomic::{AtomicBool, Ordering};

use client::timestamp::physical_ms;

use super::directory::Directory;
use super::merge::{self, ChangesFile};
use super::moment::Moment;
use super::names::Part;
use super::pieces::{PieceWriter, WrittenPiece, piece_bytes_for};
use crate::error::{Error, Result};
use crate::format::{Block, Outline, Version};
use crate::host::Host;
use crate::notice::{Notice, Removal};

/// The oldest base is rewritten when it is `keep_ms / FOLDS_PER_KEEP` older than necessary.
const FOLDS_PER_KEEP: u64 = 7;
/// A base is added when the changes behind the newest one have this many times its size.
const NEW_BASE_RATIO: u64 = 2;
/// A base in between stays if the changes since the one before have this many times its size.
const KEPT_BASE_RATIO: u64 = 8;
/// For both ratios, a base counts as at least this large.
const BASE_BYTES_MIN: u64 = if cfg!(test) { 4 << 10 } else { 8 << 20 };
/// Files are merged when these intervals have passed. Each has about thirty of the one before.
const MERGE_INTERVALS_MS: [u64; 3] = [120_000, 3_600_000, 86_400_000];
/// A file of this size is not merged again.
const MERGED_BYTES_MAX: u64 = 256 << 20;

/// One run over the chains of a directory.
pub(super) struct Compaction<'a> {
    pub(super) host: &'a Host,
    /// The last moment of the directory.
    pub(super) last: u64,
    /// The moments before this one may be removed.
    pub(super) first_kept: u64,
    pub(super) keep_ms: u64,
    /// The size at which a piece ends; `None` chooses it by the size of the data.
    pub(super) piece_bytes: Option<u64>,
    /// Is set when the backup process ends.
    pub(super) is_cancelled: &'a AtomicBool,
}

impl Compaction<'_> {
    /// `chain` lists the files of one chain.
    pub(super) fn run(&self, chain: &mut Directory) -> Result {
        self.remove_old_moments(chain)?;
        if chain.last_file() == self.last {
            self.add_newest_base(chain)?;
        }
        self.thin_out_bases(chain)?;
        // A merged file stays until all its moments are old, so it must be short.
        for interval_ms in MERGE_INTERVALS_MS {
            if interval_ms <= self.keep_ms / FOLDS_PER_KEEP {
                self.merge_past_intervals(chain, interval_ms)?;
            }
        }
        Ok(())
    }

    fn remove_old_moments(&self, chain: &mut Directory) -> Result {
        if chain.last_file() < self.first_kept {
            return self.remove_where(chain, Removal::Expired, |_| true);
        }
        let Some(mut base) = chain.bases().rfind(|base| base.up_to <= self.first_kept) else {
            return Ok(());
        };
        if physical_ms(self.first_kept - base.up_to) > self.keep_ms / FOLDS_PER_KEEP {
            base = self.add_base(chain, self.first_kept)?;
        } else if chain.parts().any(|part| part.up_to < base.up_to) {
            // The files from which this base could be computed again are about to go.
            chain.open(base.up_to)?.check()?;
        }
        // The file that has the moment of the base stays, because it knows the gaps of that moment.
        self.remove_where(chain, Removal::Expired, |part| part.up_to < base.up_to)
    }

    /// Fails if the last moment lacks a file, so that the backup process does not go on with this
    /// chain.
    fn add_newest_base(&self, chain: &mut Directory) -> Result {
        let base = chain.plan(self.last)?.base;
        chain.open_base(base)?;
        let changes_bytes = changes_between(chain, base.up_to, self.last);
        if changes_bytes > NEW_BASE_RATIO * chain.size_of(base).max(BASE_BYTES_MIN) {
            self.add_base(chain, self.last)?;
        }
        Ok(())
    }

    fn add_base(&self, chain: &mut Directory, at: u64) -> Result<Part> {
        let moment = chain.open(at)?;
        let base = Part::base(moment.header.created, at);
        let piece_bytes = self.piece_bytes.unwrap_or(piece_bytes_for(moment.file_bytes));
        let written = self.write_pieces(chain, &moment, piece_bytes)?;
        let unneeded = chain.write_base(&moment.header, &written, piece_bytes)?;
        chain.add_to_listing(base)?;
        if unneeded.is_empty() {
            let sizes = written.iter().map(|one| ((base, one.piece.number), one.piece.file_bytes));
            chain.pieces.extend(sizes);
        }
        unneeded.into_iter().try_for_each(|name| chain.remove_file(name))?;
        Ok(base)
    }

    fn write_pieces(
        &self,
        chain: &Directory,
        moment: &Moment,
        piece_bytes: u64,
    ) -> Result<Vec<WrittenPiece>> {
        let base = Part::base(moment.header.created, moment.header.timestamp);
        let new_writer =
            |number: usize| PieceWriter::new(&chain.files, &chain.path, base, number as u64);
        let mut written = Vec::new();
        let mut writer = new_writer(0);
        let mut reader = moment.read()?;
        while let Some(Block { section, entries }) = reader.next_block()? {
            self.check_cancelled()?;
            for entry in entries {
                if writer.data_bytes() >= piece_bytes {
                    let full = std::mem::replace(&mut writer, new_writer(written.len() + 1));
                    written.extend(full.publish()?);
                }
                writer.append(&Version::put(section, entry, base.up_to))?;
            }
        }
        written.extend(writer.publish()?);
        Ok(written)
    }

    fn thin_out_bases(&self, chain: &mut Directory) -> Result {
        let bases: Vec<Part> = chain.bases().collect();
        let [oldest, between @ .., _newest] = bases.as_slice() else { return Ok(()) };
        let mut kept = *oldest;
        for &base in between {
            let changes_bytes = changes_between(chain, kept.up_to, base.up_to);
            let is_near = changes_bytes < KEPT_BASE_RATIO * chain.size_of(base).max(BASE_BYTES_MIN);
            if is_near && chain.reach_of(kept) >= base.up_to {
                self.remove_where(chain, Removal::Redundant, |part| part == base)?;
            } else {
                kept = base;
            }
        }
        Ok(())
    }

    fn merge_past_intervals(&self, chain: &mut Directory, interval_ms: u64) -> Result {
        let interval = |timestamp| physical_ms(timestamp) / interval_ms;
        // A backup process that was killed after a merge has left its inputs.
        let needed = chain.fewest_changes();
        let is_left_over = |part: Part| !part.is_base() && needed.binary_search(&part).is_err();
        self.remove_where(chain, Removal::Merged, is_left_over)?;

        let mut past = needed;
        past.retain(|part| {
            interval(part.up_to) < interval(self.last) && chain.size_of(*part) < MERGED_BYTES_MAX
        });
        let bases: Vec<u64> = chain.bases().map(|base| base.up_to).collect();
        // Files are not merged across a base, whose moments would then read what lies before it.
        let belong_together = |one: &Part, next: &Part| {
            interval(one.up_to) == interval(next.up_to)
                && next.after <= one.up_to
                && !bases.contains(&one.up_to)
        };
        for parts in past.chunk_by(belong_together) {
            self.merge_in_groups(chain, parts)?;
        }
        Ok(())
    }

    /// Merges consecutive files, in groups that fit into the memory of one merge. Files that cover
    /// raw data are not merged with files that do not.
    fn merge_in_groups(&self, chain: &mut Directory, mut parts: &[Part]) -> Result {
        while parts.len() > 1 {
            let mut opened = parts.iter().map(|part| chain.open_changes(*part));
            let group = merge::take_group(&mut opened)?;
            parts = &parts[group.len()..];
            for inputs in
                group.chunk_by(|one, next| one.covers_raw_data() == next.covers_raw_data())
            {
                self.merge(chain, inputs)?;
            }
        }
        Ok(())
    }

    /// Replaces consecutive files by one. A single file stays as it is.
    fn merge(&self, chain: &mut Directory, inputs: &[ChangesFile]) -> Result {
        let [first, .., last] = inputs else { return Ok(()) };
        let merged = Part { up_to: last.period.up_to, ..first.period };
        let outline = Outline::merged(inputs.iter().map(|input| &input.outline));
        let versions = merge::all_versions(inputs)?;
        let versions = versions.map(|version| self.check_cancelled().and(version));
        chain.write_changes(merged, &outline, versions)?;
        chain.add_to_listing(merged)?;
        let is_input = |part| inputs.iter().any(|input| input.period == part);
        self.remove_where(chain, Removal::Merged, is_input)
    }

    fn remove_where(
        &self,
        chain: &mut Directory,
        reason: Removal,
        is_removed: impl Fn(Part) -> bool,
    ) -> Result {
        let mut parts: Vec<Part> = chain.parts().filter(|part| is_removed(*part)).collect();
        // Bases are removed first, because none may outlive the file that records its gaps.
        parts.sort_by_key(|part| !part.is_base());
        if !parts.is_empty() {
            // The replacement may be from a run that has failed before its name was durable.
            chain.sync()?;
        }
        for part in parts {
            self.check_cancelled()?;
            chain.remove(part)?;
            self.host.notice(Notice::Removed(&chain.path_of(part), reason));
        }
        Ok(())
    }

    fn check_cancelled(&self) -> Result {
        if self.is_cancelled.load(Ordering::Relaxed) {
            let error = std::io::ErrorKind::Interrupted.into();
            return Err(Error::Io { context: "the backup process has ended".to_owned(), error });
        }
        Ok(())
    }
}

/// The size of the files of changes that end in `(after, up_to]`.
fn changes_between(chain: &Directory, after: u64, up_to: u64) -> u64 {
    let changes = chain.parts().filter(|part| !part.is_base());
    let between = changes.filter(|part| after < part.up_to && part.up_to <= up_to);
    between.map(|part| chain.size_of(part)).sum()
}
