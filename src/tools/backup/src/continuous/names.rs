//! The names of the files in a continuous backup. All numbers in them are decimal.
//!
//! - `CHAIN-TIMESTAMP.base` has all data of that moment, as a manifest or as a single save.
//! - `CHAIN-AFTER-UPTO.changes` has the changes above `AFTER` and up to `UPTO`, or their manifest.
//! - `CHAIN-AFTER-UPTO-NUMBER.piece` has one range of keys of a manifest. For a base, `AFTER`
//!   equals `UPTO`.
//! - `follow.head` has a line with the id of the directory and the last timestamp that was written.
//! - `follow.catalogue` says why chains have ended, and how timestamps relate to real time.
//! - `NUMBER.checkpoint` says where the next backup process goes on. Only the highest number
//!   counts.
//! - `CHAIN-AFTER-UPTO-NUMBER.checkpoint` also has the state of a base or a backlog that was being
//!   copied. Until the file of that period exists, readers ignore the later files of its chain.
//! - `follow.catalogue.CHECKSUM-NUMBER` is a revision of the catalogue in S3. Among those whose
//!   `CHECKSUM` is that of the whole object `follow.catalogue`, the highest number counts.
//! - `follow.lease.NUMBER` is the lock of a directory in S3. Its field `note` has the current head,
//!   which counts only at the `location` that the lease names.

use std::fmt;

use crate::format::Period;

pub(super) const CATALOGUE: &str = "follow.catalogue";
pub(super) const HEAD: &str = "follow.head";

/// A base or a file of changes. A base has the empty period at its timestamp.
pub(crate) type Part = Period;

impl Part {
    pub(super) fn base(chain: u64, timestamp: u64) -> Part {
        Part { chain, after: timestamp, up_to: timestamp }
    }

    pub(super) fn has_moment(self, at: u64) -> bool {
        at == self.up_to || self.contains(at)
    }
}

/// The checkpoint with the highest number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CheckpointName {
    pub(super) number: u64,
    /// The base or the backlog that was being copied.
    pub(super) copying: Option<Part>,
}

/// A later state of the catalogue. It counts only beside the file whose checksum it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Revision {
    pub(super) number: u64,
    pub(super) of_checksum: u32,
}

/// The name of a file that is written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Part(Part),
    Piece { owner: Part, number: u64 },
    Checkpoint(CheckpointName),
    Revision(Revision),
}

impl Name {
    pub(super) fn parse(name: &str) -> Option<Name> {
        if let Some(revision) = Revision::parse(name) {
            return Some(Name::Revision(revision));
        }
        let (stem, extension) = name.split_once('.')?;
        let numbers: Option<Vec<u64>> = stem.split('-').map(|number| number.parse().ok()).collect();
        let parsed = match (extension, &numbers?[..]) {
            ("base", &[chain, timestamp]) => Name::Part(Part::base(chain, timestamp)),
            ("changes", &[chain, after, up_to]) if after < up_to => {
                Name::Part(Part { chain, after, up_to })
            }
            ("piece", &[chain, after, up_to, number]) => {
                Name::Piece { owner: Part { chain, after, up_to }, number }
            }
            ("checkpoint", &[number]) => Name::Checkpoint(CheckpointName { number, copying: None }),
            ("checkpoint", &[chain, after, up_to, number]) => Name::Checkpoint(CheckpointName {
                number,
                copying: Some(Part { chain, after, up_to }),
            }),
            _ => return None,
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl Revision {
    /// Its name sorts behind those of the parts, so a listing that has a part also has the
    /// revision that was written before it.
    fn parse(name: &str) -> Option<Revision> {
        let (checksum, number) =
            name.strip_prefix(CATALOGUE)?.strip_prefix('.')?.split_once('-')?;
        let revision = Revision {
            number: number.parse().ok()?,
            of_checksum: u32::from_str_radix(checksum, 16).ok()?,
        };
        (Name::Revision(revision).to_string() == name).then_some(revision)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stem = |Part { chain, after, up_to }| format!("{chain}-{after}-{up_to}");
        match *self {
            Name::Part(part) if part.is_base() => write!(f, "{}-{}.base", part.chain, part.up_to),
            Name::Part(part) => write!(f, "{}.changes", stem(part)),
            Name::Piece { owner, number } => write!(f, "{}-{number}.piece", stem(owner)),
            Name::Checkpoint(CheckpointName { number, copying: None }) => {
                write!(f, "{number}.checkpoint")
            }
            Name::Checkpoint(CheckpointName { number, copying: Some(part) }) => {
                write!(f, "{}-{number}.checkpoint", stem(part))
            }
            Name::Revision(Revision { number, of_checksum }) => {
                write!(f, "{CATALOGUE}.{of_checksum:08x}-{number}")
            }
        }
    }
}
