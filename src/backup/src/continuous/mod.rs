//! Continuous backups of transactional data.
//!
//! Terms:
//! - A *base* is an ordinary backup. A *file of changes* has the versions of a period
//!   (`format/changes.rs`).
//! - A *chain* is a base that was saved from the cluster, and the periods that follow it without a
//!   gap. It is named by the timestamp of that base. A directory may hold several ([`directory`]).
//! - The *follower* is the process that writes them ([`follow`]).
//!
//! Invariants:
//! 1. A base or a file of changes never changes once it has its name, so any tool may copy the
//!    directory at any time. Files are removed only after one that replaces them is synced.
//! 2. A period is written only if the chain's barrier has existed, under its name, from before the
//!    period until after it was read. Whatever changes data without leaving versions renames that
//!    barrier ([`proto::barriers::FollowerBarrier`]), and so ends the chain.
//! 3. A moment is restored from a whole chain, or not at all.
//!
//! `moment` puts a base and its changes together, `merge` reads many files of changes as one, and
//! `retention` keeps the files few.

mod directory;
pub mod follow;
mod merge;
mod moment;
mod retention;
#[cfg(test)]
mod tests;

pub(crate) use directory::Directory;
pub(crate) use moment::Moment;
