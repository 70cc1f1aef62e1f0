//! The files of a continuous backup, and which of them make up a moment.
//!
//! Bases are named `CHAIN-TIMESTAMP.base`, and files of changes `CHAIN-AFTER-UP_TO.changes`. The
//! *head* holds the id of the directory and the last moment that was written. Without it, nothing
//! would show that the newest files are missing.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::changes::Period;
use super::merge::{self, Output};
use crate::failure::Failure;
use crate::timestamp_arg::show;
use crate::verbs::backup::archive::{Reader, Summary};
use crate::verbs::backup::files::{unreadable, unwritable, write_file};
use crate::verbs::backup::report::shown;

const HEAD: &str = "follow.head";

/// A base or a file of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::verbs::backup) struct Part(pub(super) Period);

impl Part {
    /// A base has the empty period at its timestamp.
    pub(super) fn base(chain: u64, timestamp: u64) -> Part {
        Part(Period { chain, after: timestamp, up_to: timestamp })
    }

    pub(super) fn is_base(self) -> bool {
        self.0.after == self.0.up_to
    }

    fn name(self) -> String {
        let Period { chain, after, up_to } = self.0;
        match self.is_base() {
            true => format!("{chain}-{up_to}.base"),
            false => format!("{chain}-{after}-{up_to}.changes"),
        }
    }

    pub(super) fn parse(name: &str) -> Option<Part> {
        let numbers = name.split_once('.')?.0.split('-').map(|number| number.parse().ok());
        let part = match numbers.collect::<Option<Vec<u64>>>()?[..] {
            [chain, timestamp] => Part::base(chain, timestamp),
            [chain, after, up_to] if after < up_to => Part(Period { chain, after, up_to }),
            _ => return None,
        };
        (part.name() == name).then_some(part)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) id: u64,
    /// Zero until the first base is complete.
    pub(super) last: u64,
}

/// The listing of a directory.
#[derive(Clone, Debug)]
pub(in crate::verbs::backup) struct Directory {
    pub(super) path: PathBuf,
    /// `None` if the head is missing or damaged.
    pub(super) head: Option<Head>,
    /// The parts by chain, and then by the start of their period.
    pub(in crate::verbs::backup) parts: Vec<Part>,
}

/// The files of one moment.
pub(in crate::verbs::backup) struct Plan {
    pub(in crate::verbs::backup) base: (PathBuf, Period),
    changes: Vec<(PathBuf, Period)>,
    at: u64,
}

impl Directory {
    pub(in crate::verbs::backup) fn is_continuous(path: &Path) -> bool {
        Directory::read(path).is_ok_and(|found| found.head.is_some() || !found.parts.is_empty())
    }

    pub(in crate::verbs::backup) fn read(path: &Path) -> Result<Directory, Failure> {
        // The head is written last, and so is read first.
        let head = fs::read_to_string(path.join(HEAD)).ok().and_then(|text| {
            let (id, last) = text.strip_suffix('\n')?.split_once(' ')?;
            Some(Head { id: id.parse().ok()?, last: last.parse().ok()? })
        });
        let mut parts = Vec::new();
        for entry in fs::read_dir(path).map_err(Failure::file(path))? {
            let name = entry.map_err(Failure::file(path))?.file_name();
            parts.extend(name.to_str().and_then(Part::parse));
        }
        parts.sort_unstable();
        Ok(Directory { path: path.to_owned(), head, parts })
    }

    pub(super) fn path_of(&self, part: Part) -> PathBuf {
        self.path.join(part.name())
    }

    pub(super) fn write_head(&self, Head { id, last }: Head) -> Result<(), Failure> {
        let path = self.path.join(HEAD);
        write_file(&path, |mut file| writeln!(file, "{id} {last}").map_err(unwritable(&path)))
    }

    pub(super) fn write(
        &self,
        part: Part,
        write: impl FnOnce(Output<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let path = self.path_of(part);
        write_file(&path, |file| write((file, &unwritable(&path))))
    }

    pub(super) fn remove(&self, part: Part) -> Result<(), Failure> {
        let path = self.path_of(part);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::file(&path)(error)),
            _ => Ok(()),
        }
    }

    /// The last moment for which there is a file; zero if there is none.
    pub(in crate::verbs::backup) fn last_file(&self) -> u64 {
        self.parts.iter().map(|part| part.0.up_to).max().unwrap_or(0)
    }

    /// The last moment that was written.
    pub(in crate::verbs::backup) fn last(&self) -> Result<u64, Failure> {
        let problem = match self.head {
            Some(head) if head.last <= self.last_file() => return Ok(self.last_file()),
            Some(head) => format!("the newest files, up to {}, are missing", show(head.last)),
            None => format!("{HEAD} is missing or damaged, and so may be the newest files"),
        };
        Err(self.failure(&format!("{problem}. --at chooses an earlier moment")))
    }

    pub(in crate::verbs::backup) fn plan(&self, at: u64) -> Result<Plan, Failure> {
        let bases = self.parts.iter().filter(|part| part.is_base() && part.0.up_to <= at);
        for &base in bases.rev() {
            let file = |part: Part| (self.path_of(part), part.0);
            let (mut changes, mut reached) = (Vec::new(), base.0.up_to);
            for part in self.following(base) {
                if reached < at {
                    changes.push(file(part));
                    reached = part.0.up_to;
                }
            }
            if reached >= at {
                return Ok(Plan { base: file(base), changes, at });
            }
        }
        let is_around = |part: &Part| part.0.chain <= at && at <= part.0.up_to;
        let problem = match self.parts.iter().find(|part| is_around(part)) {
            _ if self.parts.is_empty() => return Err(self.failure("its first base is unfinished")),
            // A chain whose first base has been folded has a later one.
            Some(part) if self.first_base(part.0.chain).is_none_or(|base| base <= at) => {
                "needs a file that is missing"
            }
            _ => "is not covered",
        };
        Err(self.failure(&format!("the moment {} ({at}) {problem}", show(at))))
    }

    fn first_base(&self, chain: u64) -> Option<u64> {
        let base = self.parts.iter().find(|part| part.0.chain == chain && part.is_base());
        base.map(|base| base.0.up_to)
    }

    /// The fewest files that continue `first` without a gap, in their order.
    pub(super) fn following(&self, first: Part) -> impl Iterator<Item = Part> {
        let (chain, mut reached) = (first.0.chain, first.0.up_to);
        let mut rest = self
            .parts
            .iter()
            .filter(move |part| part.0.chain == chain && !part.is_base())
            .peekable();
        std::iter::from_fn(move || {
            let begun = std::iter::from_fn(|| rest.next_if(|part| part.0.after <= reached));
            let next =
                *begun.filter(|part| part.0.up_to > reached).max_by_key(|part| part.0.up_to)?;
            reached = next.0.up_to;
            Some(next)
        })
    }

    /// A failure that names the moments which can be restored.
    fn failure(&self, problem: &str) -> Failure {
        const SHOWN_MAX: usize = 5;
        let span = |base: &Part| {
            let (first, last) =
                (base.0.up_to, self.following(*base).last().unwrap_or(*base).0.up_to);
            format!("\n  covered: {} to {} ({first} to {last})", show(first), show(last))
        };
        let bases = self.parts.iter().filter(|part| part.is_base()).rev().take(SHOWN_MAX);
        let spans: String = bases.map(span).collect();
        Failure::Input(format!("{}: {problem}{spans}", shown(&self.path)))
    }
}

impl Plan {
    pub(in crate::verbs::backup) fn write_backup(
        &self,
        prefix: &Bytes,
        output: Output<'_>,
    ) -> Result<Summary, Failure> {
        let (path, period) = &self.base;
        let file = File::open(path).map_err(|error| unreadable(path)(error.into()))?;
        let base = Reader::start(file).map_err(unreadable(path))?;
        let header = &base.summary.header;
        if (header.created, header.timestamp) != (period.chain, period.up_to) {
            return Err(Failure::Input(format!(
                "{} is another backup than its name says",
                shown(path)
            )));
        }
        let changes = merge::read_all(&self.changes)?;
        merge::write_backup((path, base), changes, (self.at, prefix), output)
    }
}
