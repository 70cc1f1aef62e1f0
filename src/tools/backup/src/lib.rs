//! Backups: all data of a cluster in one file ([`save`], [`verify`], [`restore`]), or in a
//! directory that is kept current ([`continuous`]). This crate is internal; its API may change.
//!
//! A backup holds keys and values, and nothing about regions or stores. It is read and written with
//! the calls of a client, which follow splits and leaders and resolve locks.
//!
//! The commands reach the outside only through a [`Cluster`] and a [`Host`], which has the files,
//! the clock and the user. [`system`] has the real cluster and files; the simulator has its own.
//!
//! # Invariants
//! 1. A file gets its name only when it is complete and synced (`partial_file.rs`).
//! 2. A restore checks the whole backup before its first write ([`verify`]).
//! 3. From before that write until after the last one, the cluster is marked (`restore/mark.rs`).
//! 4. A restore skips only keys that it has found in the cluster, and replaces none unless it
//!    was told to (`restore/checks.rs`).
//! 5. A command reads the record of breaks behind its last read or write (`breaks.rs`).
//! 6. The moment of a time has no write that began after that time (`later_writes.rs`).
//! 7. Raw and transactional data are of one timestamp (`raw_feed/cut.rs`).
//! 8. A backup's revoked names are refused before its first write (`restore/revocations.rs`).
//!
//! Tests: `tests/sim/backups` under faults, and `tests/processes/backup` with real processes.

#![warn(missing_docs)]

mod barriers;
mod breaks;
pub mod cluster;
pub mod continuous;
mod error;
mod etcd_keys;
pub mod files;
pub mod format;
mod host;
mod id;
mod later_writes;
pub mod list;
mod location;
mod loss;
mod notice;
mod partial_file;
pub mod raw_feed;
pub mod restore;
pub mod save;
mod small_file;
mod spool;
pub mod system;
pub mod verify;

pub use barriers::check_no_restore;
pub use cluster::Cluster;
pub use error::{Error, Result};
pub use host::{Host, Observer, Progress};
pub use notice::{ChainEnd, CopyProgress, Loss, Notice, Removal};
