//! The files of a continuous backup, and which of them make up a moment.
//!
//! Bases are named `CHAIN-TIMESTAMP.base`, and files of changes `CHAIN-AFTER-UP_TO.changes`. The
//! *head* holds the id of the directory and the last moment that was written. Without it, nothing
//! would show that the newest files are missing.

use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::text::{self, time};

use super::merge::{self, Versions};
use super::moment::Moment;
use crate::error::{Error, Result};
use crate::files::{Cursor, Files, Kind, Output};
use crate::format::{Header, Period, Version};
use crate::location::{self, PARTIAL_SUFFIX};
use crate::partial_file::write_file;

const HEAD: &str = "follow.head";
/// An error lists at most this many spans that can be restored.
const SHOWN_SPANS_MAX: usize = 5;

/// A base or a file of changes. A base has the empty period at its timestamp.
pub(crate) type Part = Period;

impl Part {
    pub(super) fn base(chain: u64, timestamp: u64) -> Part {
        Part { chain, after: timestamp, up_to: timestamp }
    }

    pub(super) fn is_base(self) -> bool {
        self.after == self.up_to
    }

    fn name(self) -> String {
        let Part { chain, after, up_to } = self;
        match self.is_base() {
            true => format!("{chain}-{up_to}.base"),
            false => format!("{chain}-{after}-{up_to}.changes"),
        }
    }

    fn parse(name: &str) -> Option<Part> {
        let (stem, _) = name.split_once('.')?;
        let numbers: Option<Vec<u64>> = stem.split('-').map(|number| number.parse().ok()).collect();
        let part = match numbers?[..] {
            [chain, timestamp] => Part::base(chain, timestamp),
            [chain, after, up_to] if after < up_to => Part { chain, after, up_to },
            _ => return None,
        };
        (part.name() == name).then_some(part)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) id: u64,
    /// The last moment that was written; zero until the first base is complete.
    pub(super) last: u64,
}

impl Head {
    fn read(files: &dyn Files, directory: &Path) -> Option<Head> {
        let file = files.open(&directory.join(HEAD)).ok()?;
        let line = io::read_to_string(Cursor::new(&file)).ok()?;
        let (id, last) = line.strip_suffix('\n')?.split_once(' ')?;
        Some(Head { id: id.parse().ok()?, last: last.parse().ok()? })
    }
}

/// The listing of a directory. Writing and removing files does not update it.
pub(crate) struct Directory {
    files: Arc<dyn Files>,
    pub(crate) path: PathBuf,
    /// `None` if the head is missing or damaged.
    pub(super) head: Option<Head>,
    /// The parts by chain, and then by the start of their period.
    pub(crate) parts: Vec<Part>,
}

/// The files of one moment.
pub(crate) struct Plan {
    pub(crate) base: Part,
    changes: Vec<Part>,
}

impl Directory {
    pub(crate) fn read(files: &Arc<dyn Files>, path: &Path) -> Result<Directory> {
        // The head is written last, and so is read first.
        let head = Head::read(&**files, path);
        let names = files.list(path).map_err(Error::io(path))?;
        let mut parts: Vec<Part> = names.iter().filter_map(|(name, _)| Part::parse(name)).collect();
        parts.sort_unstable();
        Ok(Directory { files: Arc::clone(files), path: path.to_owned(), head, parts })
    }

    /// Creates a directory, and locks it against other followers until the result is dropped.
    /// Removes the unfinished files of earlier ones.
    pub(super) fn lock(files: &dyn Files, path: &Path) -> Result<Box<dyn Send>> {
        if matches!(files.kind(path), Ok(Kind::File(_) | Kind::Other)) {
            return Err(Error::Usage(format!("{} is no directory", text::path(path))));
        }
        files.create_directory(path).map_err(Error::io(path))?;
        let lock = files.lock_directory(path).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => Error::DirectoryInUse(text::path(path)),
            _ => Error::io(path)(error),
        })?;
        for (name, _) in files.list(path).map_err(Error::io(path))? {
            if name.strip_suffix(PARTIAL_SUFFIX).and_then(Part::parse).is_some() {
                let partial = path.join(name);
                files.remove(&partial).map_err(Error::io(&partial))?;
            }
        }
        // An earlier follower may have died before the name of its last file was durable. This one
        // relies on that file when it releases the older barrier.
        files.sync_directory(path).map_err(Error::io(path))?;
        Ok(lock)
    }

    /// Whether a follower has written here.
    pub(crate) fn is_continuous(&self) -> bool {
        self.head.is_some() || !self.parts.is_empty()
    }

    /// Each chain, with a listing of only its parts.
    pub(super) fn chains(&self) -> impl Iterator<Item = (u64, Directory)> {
        self.parts.chunk_by(|one, next| one.chain == next.chain).map(|parts| {
            let files = Arc::clone(&self.files);
            let path = self.path.clone();
            (parts[0].chain, Directory { files, path, head: None, parts: parts.to_vec() })
        })
    }

    /// All bases, the oldest first.
    pub(super) fn bases(&self) -> impl DoubleEndedIterator<Item = Part> {
        self.parts.iter().copied().filter(|part| part.is_base())
    }

    pub(super) fn path_of(&self, part: Part) -> PathBuf {
        self.path.join(part.name())
    }

    /// The header of a base, if it can be read.
    pub(crate) fn header_of(&self, base: Part) -> Option<Header> {
        location::read_header(&*self.files, &self.path_of(base)).ok()
    }

    pub(super) fn write_head(&self, Head { id, last }: Head) -> Result {
        let line = format!("{id} {last}\n");
        write_file(&*self.files, &self.path.join(HEAD), |output| {
            output.cursor().write_all(line.as_bytes()).map_err(output.error())
        })
    }

    pub(super) fn write(&self, part: Part, write: impl FnOnce(&Output) -> Result) -> Result {
        write_file(&*self.files, &self.path_of(part), write)
    }

    /// Writes a file of changes. `versions` are sorted.
    pub(super) fn write_changes(
        &self,
        period: Period,
        versions: impl Iterator<Item = Result<Version>>,
    ) -> Result {
        assert!(period.after < period.up_to, "{period:?} would get the name of a base");
        self.write(period, |output| merge::write_all(output, period, versions))
    }

    /// The versions in these files of changes.
    pub(super) fn read_changes(&self, parts: &[Part]) -> Result<Versions> {
        let inputs: Vec<_> = parts.iter().map(|part| (self.path_of(*part), *part)).collect();
        merge::read_all(&*self.files, &inputs)
    }

    pub(super) fn remove(&self, part: Part) -> Result {
        let path = self.path_of(part);
        match self.files.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io(&path)(error)),
            _ => Ok(()),
        }
    }

    /// The last moment for which there is a file; zero if there is none.
    pub(crate) fn last_file(&self) -> u64 {
        self.parts.iter().map(|part| part.up_to).max().unwrap_or(0)
    }

    /// The last moment that was written. Fails if its file may be missing.
    pub(crate) fn last_written(&self) -> Result<u64> {
        let problem = match self.head {
            Some(head) if head.last <= self.last_file() => return Ok(self.last_file()),
            Some(head) => format!("the newest files, up to {}, are missing", time(head.last)),
            None => format!("{HEAD} is missing or damaged, and so may be the newest files"),
        };
        Err(self.error(&format!("{problem}. --at chooses an earlier moment")))
    }

    /// Opens the files of the moment `at`.
    pub(crate) fn open(&self, at: u64) -> Result<Moment> {
        let plan = self.plan(at)?;
        let path = self.path_of(plan.base);
        let base = location::open(&*self.files, &path).map_err(Error::unreadable(&path))?;
        let header = &base.summary.header;
        if Part::base(header.created, header.timestamp) != plan.base {
            let name = text::path(&path);
            return Err(Error::Unreadable(format!("{name} is another backup than its name says")));
        }
        Ok(Moment::of_base(path, base).with_changes(self.read_changes(&plan.changes)?, at))
    }

    /// Finds the newest base from which files of changes lead to the moment `at`.
    pub(crate) fn plan(&self, at: u64) -> Result<Plan> {
        for base in self.bases().rev().filter(|base| base.up_to <= at) {
            let mut changes = Vec::new();
            let mut reached = base.up_to;
            let mut following = self.following(base);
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
        if self.parts.is_empty() {
            return "its first base is unfinished".to_owned();
        }
        let spanning = self.parts.iter().find(|part| part.chain <= at && at <= part.up_to);
        // A chain whose beginning has been folded has its first base after that beginning.
        let lacks_a_file = spanning.is_some_and(|part| {
            let first_base = self.bases().find(|base| base.chain == part.chain);
            first_base.is_none_or(|base| base.up_to <= at)
        });
        let problem = if lacks_a_file { "needs a file that is missing" } else { "is not covered" };
        format!("the moment {} ({at}) {problem}", time(at))
    }

    /// The fewest files that continue `base` without a gap, in their order.
    fn following(&self, base: Part) -> impl Iterator<Item = Part> {
        let is_of_chain = move |part: &Part| part.chain == base.chain && !part.is_base();
        let mut rest = self.parts.iter().copied().filter(is_of_chain).peekable();
        let mut reached = base.up_to;
        std::iter::from_fn(move || {
            let begun = std::iter::from_fn(|| rest.next_if(|part| part.after <= reached));
            let next = begun.filter(|part| part.up_to > reached).max_by_key(|part| part.up_to)?;
            reached = next.up_to;
            Some(next)
        })
    }

    /// An error that names the moments which can be restored.
    fn error(&self, problem: &str) -> Error {
        let mut message = format!("{}: {problem}", text::path(&self.path));
        for base in self.bases().rev().take(SHOWN_SPANS_MAX) {
            let first = base.up_to;
            let last = self.following(base).last().unwrap_or(base).up_to;
            message +=
                &format!("\n  covered: {} to {} ({first} to {last})", time(first), time(last));
        }
        Error::Unreadable(message)
    }
}
