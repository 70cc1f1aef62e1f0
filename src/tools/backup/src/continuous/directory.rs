//! The files of a continuous backup, and which of them make up a moment.
//!
//! A listing has the bases and the files of changes, which are its *parts*. The size of a part
//! includes its pieces.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::text;
use client::timestamp::{LOGICAL_BITS, physical_ms};
use etcd::core::EARLY_COMMIT_MAX;

use super::catalogue::Catalogue;
use super::merge::{self, ChangesFile};
use super::moment::Moment;
use super::names::{CheckpointName, HEAD, Name, Part, Revision};
use super::pieces::{Pieces, WrittenPiece};
use super::records::{Head, RecordFiles};
use crate::error::{Error, Result, unless_damaged};
use crate::files::{Files, Kind, Output};
use crate::format::{Header, Outline, Period, Piece, Section, Version, write_manifest};
use crate::host::Host;
use crate::later_writes::is_later_record;
use crate::location::PARTIAL_SUFFIX;
use crate::notice::{Notice, Removal};
use crate::partial_file::write_file;

/// An error lists at most this many spans that can be restored.
const SHOWN_SPANS_MAX: usize = 5;

/// The listing of a directory.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(super) files: Arc<dyn Files>,
    pub(crate) path: PathBuf,
    /// `None` if the head is missing or damaged.
    pub(super) head: Option<Head>,
    /// It is empty if its file is missing or damaged.
    pub(crate) catalogue: Catalogue,
    pub(crate) has_catalogue: bool,
    pub(super) records: RecordFiles,
    /// The size of each part's own file, and of each piece by its owner and number.
    pub(super) sizes: BTreeMap<Part, u64>,
    pub(super) pieces: BTreeMap<(Part, u64), u64>,
    /// The files behind an unfinished copy, in their order. They are not among the parts.
    pub(super) hidden: Vec<Part>,
    /// The newest is last.
    pub(super) checkpoints: Vec<CheckpointName>,
    pub(super) revisions: Vec<Revision>,
}

/// The files of one moment.
pub(crate) struct Plan {
    pub(crate) base: Part,
    pub(crate) changes: Vec<Part>,
}

impl Directory {
    pub(crate) fn read(files: &Arc<dyn Files>, path: &Path) -> Result<Directory> {
        let directory = Directory::read_once(files, path)?;
        // The backup process may have just removed the listed revision of the catalogue.
        let lacks_revision = directory.records.revision.is_some() && !directory.has_catalogue;
        if lacks_revision { Directory::read_once(files, path) } else { Ok(directory) }
    }

    fn read_once(files: &Arc<dyn Files>, path: &Path) -> Result<Directory> {
        let mut directory = Directory {
            files: Arc::clone(files),
            path: path.to_owned(),
            head: None,
            catalogue: Catalogue::default(),
            has_catalogue: false,
            records: RecordFiles::default(),
            sizes: BTreeMap::new(),
            pieces: BTreeMap::new(),
            hidden: Vec::new(),
            checkpoints: Vec::new(),
            revisions: Vec::new(),
        };
        // The backup process writes the catalogue, a file and the head in this order.
        directory.head = directory.records.read_head(&**files, path)?;
        directory.list()?;
        let catalogue = directory.records.read_catalogue(
            &**files,
            path,
            directory.revisions.iter().copied(),
        )?;
        directory.has_catalogue = catalogue.is_some();
        directory.catalogue = catalogue.unwrap_or_default();
        Ok(directory)
    }

    fn list(&mut self) -> Result {
        for (name, size) in self.files.list(&self.path).map_err(Error::io(&self.path))? {
            match Name::parse(&name) {
                Some(Name::Part(part)) => self.sizes.extend([(part, size)]),
                Some(Name::Piece { owner, number }) => {
                    self.pieces.extend([((owner, number), size)])
                }
                Some(Name::Checkpoint(checkpoint)) => self.checkpoints.push(checkpoint),
                Some(Name::Revision(revision)) => self.revisions.push(revision),
                None => {}
            }
        }
        self.checkpoints.sort_unstable();
        self.hide_files_behind_unfinished_copy();
        Ok(())
    }

    /// The continuous backup at this path, if there is one.
    pub(crate) fn find(files: &Arc<dyn Files>, path: &Path) -> Result<Option<Directory>> {
        if files.kind(path).map_err(Error::io(path))? != Kind::Directory {
            return Ok(None);
        }
        let directory = Directory::read(files, path)?;
        Ok((directory.head.is_some() || !directory.sizes.is_empty()).then_some(directory))
    }

    /// Repeats `work` with a new listing while it fails because a backup process replaces files.
    pub(crate) fn retrying<T>(&mut self, mut work: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        loop {
            match work(self) {
                Err(error) => self.list_again_after(error)?,
                done => return done,
            }
        }
    }

    /// Takes a new listing if replaced files may explain the error. Otherwise returns the error.
    pub(crate) fn list_again_after(&mut self, error: Error) -> Result {
        if !matches!(error, Error::Unreadable(_)) {
            return Err(error);
        }
        let current = Directory::read(&self.files, &self.path)?;
        // Files that were only added at the end explain nothing.
        let last = self.last_file().max(self.head.map_or(0, |head| head.last));
        let is_unchanged = current.parts().filter(|part| part.up_to <= last).eq(self.parts());
        if is_unchanged {
            return Err(error);
        }
        *self = current;
        Ok(())
    }

    /// Creates a directory, and locks it against other backup processes until the result is
    /// dropped. Removes the unfinished files of earlier ones.
    pub(super) fn lock(host: &Host, path: &Path) -> Result<Box<dyn Send>> {
        let files = &*host.files;
        if matches!(files.kind(path), Ok(Kind::File(_) | Kind::Other)) {
            return Err(Error::Usage(format!("{} is no directory", text::path(path))));
        }
        files.create_directory(path).map_err(Error::io(path))?;
        let lock = files.lock_directory(path).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => Error::DirectoryInUse(text::path(path)),
            _ => Error::io(path)(error),
        })?;
        for (name, _) in files.list(path).map_err(Error::io(path))? {
            if name.strip_suffix(PARTIAL_SUFFIX).and_then(Name::parse).is_some() {
                let partial = path.join(name);
                files.remove(&partial).map_err(Error::io(&partial))?;
                host.notice(Notice::Removed(&partial, Removal::Unfinished));
            }
        }
        // An earlier backup process may have died before the name of its last file was durable.
        // This one relies on that file when it moves its barrier.
        files.sync_directory(path).map_err(Error::io(path))?;
        Ok(lock)
    }

    /// Leaves out the files that are newer than the head. A listing that is taken while the
    /// backup process writes may have such a file, but lack the one before it.
    pub(super) fn ignore_files_behind_head(&mut self) {
        if let Some(head) = self.head {
            self.sizes.retain(|part, _| part.up_to <= head.last);
        }
    }

    /// The id under which the scheduler knows this backup.
    pub(crate) fn id(&self) -> Option<u64> {
        self.head.map(|head| head.id)
    }

    /// All files by chain, and then by the start of their period.
    pub(super) fn parts(&self) -> impl DoubleEndedIterator<Item = Part> {
        self.sizes.keys().copied()
    }

    /// Each chain, with a listing of only its parts.
    pub(super) fn chains(&self) -> impl Iterator<Item = (u64, Directory)> {
        let ids: BTreeSet<u64> = self.parts().map(|part| part.chain).collect();
        ids.into_iter().map(|id| {
            let mut chain = self.clone();
            chain.sizes.retain(|part, _| part.chain == id);
            (id, chain)
        })
    }

    /// All bases, the oldest first.
    pub(super) fn bases(&self) -> impl DoubleEndedIterator<Item = Part> {
        self.parts().filter(|part| part.is_base())
    }

    /// The files of changes whose periods are not within that of another one.
    pub(super) fn fewest_changes(&self) -> Vec<Part> {
        let mut changes: Vec<Part> = self.parts().filter(|part| !part.is_base()).collect();
        changes.sort_by_key(|part| (part.after, Reverse(part.up_to)));
        changes.dedup_by(|next, kept| next.up_to <= kept.up_to);
        changes
    }

    /// The moments that have all their files, the oldest first. They may have gaps.
    pub(super) fn spans(&self) -> Vec<RangeInclusive<u64>> {
        let mut spans: Vec<RangeInclusive<u64>> = Vec::new();
        for base in self.bases() {
            if !spans.last().is_some_and(|last| last.contains(&base.up_to)) {
                spans.push(base.up_to..=self.reach_of(base));
            }
        }
        spans
    }

    /// The last moment to which files of changes lead from a base.
    pub(super) fn reach_of(&self, base: Part) -> u64 {
        following(self.parts(), base).last().unwrap_or(base).up_to
    }

    pub(super) fn path_of(&self, part: Part) -> PathBuf {
        self.path_of_name(Name::Part(part))
    }

    pub(super) fn path_of_name(&self, name: Name) -> PathBuf {
        self.path.join(name.to_string())
    }

    pub(super) fn size_of(&self, part: Part) -> u64 {
        self.sizes[&part] + self.pieces_of(part).map(|(_, size)| size).sum::<u64>()
    }

    /// The numbers and the sizes of the pieces that have the name of this owner.
    pub(super) fn pieces_of(&self, owner: Part) -> impl Iterator<Item = (u64, u64)> {
        self.pieces
            .range((owner, 0)..=(owner, u64::MAX))
            .map(|((_, number), size)| (*number, *size))
    }

    pub(super) fn lists_piece(&self, owner: Part, piece: Piece) -> bool {
        self.pieces.get(&(owner, piece.number)) == Some(&piece.file_bytes)
    }

    /// Fails if a piece of a manifest is missing, or has another size.
    fn check_pieces(&self, owner: Part, pieces: &[Piece]) -> Result {
        // The listing may be older than the manifest's pieces.
        for piece in pieces.iter().filter(|piece| !self.lists_piece(owner, **piece)) {
            let path = self.path_of_name(Name::Piece { owner, number: piece.number });
            let problem = match self.files.kind(&path).map_err(Error::io(&path))? {
                Kind::File(size) if size == piece.file_bytes => continue,
                Kind::Missing => "is missing",
                _ => "has another size than its manifest says",
            };
            return Err(Error::Unreadable(format!("{} {problem}", text::path(&path))));
        }
        Ok(())
    }

    /// The wall time of a moment, in Unix milliseconds.
    pub(crate) fn wall_ms(&self, moment: u64) -> u64 {
        self.catalogue.wall_times.wall_ms(physical_ms(moment))
    }

    /// A moment for the user: its wall time and its timestamp.
    pub(crate) fn describe(&self, moment: u64) -> String {
        format!("{} ({moment})", self.time(moment))
    }

    /// The wall time of a moment, for the user.
    pub(crate) fn time(&self, moment: u64) -> String {
        text::time(self.wall_ms(moment) << LOGICAL_BITS)
    }

    /// The header of a base; `None` if that is damaged.
    pub(crate) fn header_of(&self, base: Part) -> Result<Option<Header>> {
        unless_damaged(self.open_base(base).map(|moment| moment.header))
    }

    /// The cluster that was saved, which is the same in all bases; `None` if no base can be read.
    pub(crate) fn cluster_id(&self) -> Result<Option<u64>> {
        for base in self.bases().rev() {
            if let Some(header) = self.header_of(base)? {
                return Ok(Some(header.cluster_id));
            }
        }
        Ok(None)
    }

    /// Writes a base of these pieces, but does not add it to the listing. Returns the pieces that
    /// it does not need.
    ///
    /// Data of less than `piece_bytes` become an ordinary backup, which every release reads, also
    /// from a pipe. Otherwise the base is a manifest.
    pub(super) fn write_base(
        &self,
        header: &Header,
        written: &[WrittenPiece],
        piece_bytes: u64,
    ) -> Result<Vec<Name>> {
        let owner = Part::base(header.created, header.timestamp);
        let pieces = Vec::from_iter(written.iter().map(|written| written.piece));
        let data_bytes: u64 = written.iter().map(|written| written.totals().bytes).sum();
        if data_bytes >= piece_bytes {
            self.write(owner, |output| {
                write_manifest(output.cursor(), header, &pieces).map_err(output.error())
            })?;
            return Ok(Vec::new());
        }
        let stored = Pieces::new(&self.files, &self.path_of(owner), owner, &pieces);
        self.write(owner, |output| stored.write_as_one_file(output, header))?;
        Ok(pieces.iter().map(|piece| Name::Piece { owner, number: piece.number }).collect())
    }

    /// Writes a file, but does not [add it to the listing](Self::add_to_listing).
    pub(super) fn write(&self, part: Part, write: impl FnOnce(&Output) -> Result) -> Result {
        write_file(&self.files, &self.path_of(part), write)
    }

    /// Writes a file of changes, but does not add it to the listing. `versions` are sorted.
    pub(super) fn write_changes(
        &self,
        period: Period,
        outline: &Outline,
        versions: impl Iterator<Item = Result<impl Borrow<Version>>>,
    ) -> Result {
        assert!(period.after < period.up_to, "{period:?} would get the name of a base");
        self.write(period, |output| merge::write_all(output, period, outline, versions))
    }

    pub(super) fn add_to_listing(&mut self, part: Part) -> Result {
        let path = self.path_of(part);
        let size = self.files.open(&path).and_then(|file| file.size()).map_err(Error::io(&path))?;
        self.sizes.insert(part, size);
        Ok(())
    }

    pub(super) fn remove_from_listing(&mut self, part: Part) {
        self.sizes.remove(&part);
    }

    pub(super) fn sync(&self) -> Result {
        self.files.sync_directory(&self.path).map_err(Error::io(&self.path))
    }

    /// Removes a part. Its pieces stay, as [unneeded files](Self::unneeded_files).
    pub(super) fn remove(&mut self, part: Part) -> Result {
        self.remove_from_listing(part);
        self.remove_file(Name::Part(part))
    }

    pub(super) fn remove_file(&self, name: Name) -> Result {
        let path = self.path_of_name(name);
        match self.files.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io(&path)(error)),
            _ => Ok(()),
        }
    }

    /// The last moment for which there is a file; zero if there is none.
    pub(crate) fn last_file(&self) -> u64 {
        self.parts().map(|part| part.up_to).max().unwrap_or(0)
    }

    /// The last moment that was written. Fails if its file may be missing.
    pub(crate) fn last_written(&self) -> Result<u64> {
        let problem = match self.head {
            Some(head) if head.last <= self.last_file() => return Ok(self.last_file()),
            Some(head) => format!("the newest files, up to {}, are missing", self.time(head.last)),
            None => format!("{HEAD} is missing or damaged, and so may be the newest files"),
        };
        Err(self.error(&format!("{problem}. --at chooses an earlier moment")))
    }

    /// Opens the files of the moment `at`.
    pub(crate) fn open(&self, at: u64) -> Result<Moment> {
        let Plan { base, mut changes } = self.plan(at)?;
        let mut moment = self.open_base(base)?;
        moment.file_bytes += changes.iter().map(|part| self.size_of(*part)).sum::<u64>();
        changes.sort_by_key(|part| Reverse(self.size_of(*part)));
        let inputs = changes.into_iter().map(|part| self.open_changes(part));
        let changes = merge::limit_files(&*self.files, inputs, Period { up_to: at, ..base })?;
        Ok(moment.with_changes(changes, at))
    }

    /// The last moment up to `time` that has no later record ([`crate::later_writes`]).
    pub(crate) fn before_later_records(&self, time: u64) -> Result<u64> {
        let earliest = time.saturating_sub(EARLY_COMMIT_MAX);
        let Plan { base, mut changes } = self.plan(time)?;
        if base.up_to > earliest {
            // A base has no timestamps, but the files from before it may still be there.
            changes.extend(self.plan(base.up_to - 1).into_iter().flat_map(|plan| plan.changes));
        }
        let mut moment = time;
        for part in changes.into_iter().filter(|part| part.up_to > earliest) {
            for version in self.open_changes(part)?.versions()? {
                let Version { section, key, timestamp, value, .. } = version?;
                if section != Section::Transactional {
                    break;
                }
                if value.is_some_and(|value| is_later_record(&key, &value, time)) {
                    moment = moment.min(timestamp - 1);
                }
            }
        }
        Ok(moment)
    }

    pub(super) fn open_base(&self, base: Part) -> Result<Moment> {
        let path = self.path_of(base);
        let file =
            self.files.open(&path).map_err(|error| Error::unreadable(&path)(error.into()))?;
        let moment = Moment::of_base(&self.files, path.clone(), file)?;
        if Part::base(moment.header.created, moment.header.timestamp) != base {
            let name = text::path(&path);
            return Err(Error::Unreadable(format!("{name} is another backup than its name says")));
        }
        self.check_pieces(base, moment.base_pieces())?;
        Ok(moment)
    }

    pub(super) fn open_changes(&self, part: Part) -> Result<ChangesFile> {
        let file = ChangesFile::open(&self.files, self.path_of(part), part)?;
        self.check_pieces(part, &file.outline.pieces)?;
        Ok(file)
    }

    /// Finds the newest base from which files of changes lead to the moment `at`.
    pub(crate) fn plan(&self, at: u64) -> Result<Plan> {
        for base in self.bases().rev().filter(|base| base.up_to <= at) {
            let mut changes = Vec::new();
            let mut reached = base.up_to;
            let mut following = following(self.parts(), base);
            while reached < at
                && let Some(part) = following.next()
            {
                changes.push(part);
                reached = part.up_to;
            }
            if reached >= at {
                return Ok(Plan { base, changes });
            }
        }
        Err(self.error(&self.why_not_restorable(at)))
    }

    fn why_not_restorable(&self, at: u64) -> String {
        if self.sizes.is_empty() {
            return "its first base is unfinished".to_owned();
        }
        let problem = if self.lies_within_chain(at) {
            "needs a file that is missing"
        } else {
            "is not covered"
        };
        format!("the moment {} {problem}", self.describe(at))
    }

    /// Whether a moment lies between the first base and the last file of some chain. If a chain has
    /// no base left, its id counts as its beginning.
    fn lies_within_chain(&self, at: u64) -> bool {
        let Some(part) = self.parts().find(|part| part.chain <= at && at <= part.up_to) else {
            return false;
        };
        // A chain whose beginning has been folded has its first base after that beginning.
        let first_base = self.bases().find(|base| base.chain == part.chain);
        first_base.is_none_or(|base| base.up_to <= at)
    }

    /// An error that names the moments which the files cover. Some of them may lie in gaps.
    fn error(&self, problem: &str) -> Error {
        let mut message = format!("{}: {problem}", text::path(&self.path));
        for span in self.spans().into_iter().rev().take(SHOWN_SPANS_MAX) {
            let (first, last) = span.into_inner();
            let times = format!("{} to {}", self.time(first), self.time(last));
            message += &format!("\n  covered: {times} ({first} to {last})");
        }
        message += "\n  `flotilla backup list` shows the moments that can be restored exactly";
        Error::Unreadable(message)
    }
}

/// The fewest of the sorted `parts` that continue `first` one after the other, in their order.
pub(super) fn following(
    parts: impl Iterator<Item = Part>,
    first: Part,
) -> impl Iterator<Item = Part> {
    let is_of_chain = move |part: &Part| part.chain == first.chain && !part.is_base();
    let mut rest = parts.filter(is_of_chain).peekable();
    let mut reached = first.up_to;
    std::iter::from_fn(move || {
        let next = take_furthest(&mut rest, reached)?;
        reached = next.up_to;
        Some(next)
    })
}

/// Takes the files that begin at or before `reached`, and returns the one that leads furthest
/// beyond it. `parts` are sorted by their start.
fn take_furthest(parts: &mut Peekable<impl Iterator<Item = Part>>, reached: u64) -> Option<Part> {
    let mut furthest: Option<Part> = None;
    while let Some(part) = parts.next_if(|part| part.after <= reached) {
        if part.up_to > reached && furthest.is_none_or(|so_far| part.up_to >= so_far.up_to) {
            furthest = Some(part);
        }
    }
    furthest
}
