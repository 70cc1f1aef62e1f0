//! Continuous backups: a directory from which any moment can be restored.
//!
//! Terms:
//! - A *base* has all data of one moment. A *file of changes* has the versions of a period
//!   (`format/changes.rs`). A large base or file of changes is a *manifest* that lists the
//!   [`pieces`] in which its data are.
//! - A *chain* is a base that was saved from the cluster, the periods that follow it, and the bases
//!   that were computed from these. It is named by the timestamp of its first base.
//! - A *gap* is an interval of a chain in which some keys are not known exactly. The other moments
//!   of a chain are *restorable*.
//! - The *catalogue* says what the files do not: why chains have ended, and how their timestamps
//!   relate to real time ([`catalogue`]).
//! - The *backup process* writes all of them ([`follow`]). Its type is named
//!   [`follow::Follower`], after its verb.
//!
//! Invariants:
//! 1. A base or a file of changes never changes once it has its name. A file that a kept moment
//!    needs is removed only after one that replaces it is durable.
//! 2. A period is written only after the record of breaks was read behind its data. Each break ends
//!    the chain, or is a gap in the same file as the data that it concerns.
//! 3. The catalogue is written before the files, and the removals, that it describes. A manifest is
//!    written after its pieces, and removed before them.
//! 4. A moment is restored from all of its files, or not at all.
//!
//! `directory` finds the files of a moment, `merge` reads many of them as one, and `moment` applies
//! that to a base. `coverage` tells which moments are restorable. `compaction` keeps restores
//! cheap, and `retention` removes old moments. `records` keeps the head and the catalogue, and
//! `leftovers` has the files that belong to no moment.

mod catalogue;
mod compaction;
pub(crate) mod coverage;
mod directory;
mod end;
pub mod follow;
mod leftovers;
pub(crate) mod merge;
mod moment;
mod names;
mod pieces;
mod record_writes;
mod records;
mod retention;
#[cfg(test)]
mod tests;
mod wall_times;

pub use catalogue::CATALOGUE_FORMAT;
pub(crate) use directory::{Directory, Plan};
pub use end::end;
pub(crate) use moment::{Moment, MomentReader};
