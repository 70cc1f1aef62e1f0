//! Percolator transactions over the keys of one region, compatible with TiKV's protocol, as pure
//! functions.
//!
//! **Terms.** A transaction reads at its *start timestamp* and its writes become visible at its
//! *commit timestamp*; the scheduler hands out both ([`TimeStamp`]). *Prewrite* puts a
//! [`record::Lock`] on every key; *commit* replaces it by a [`record::Write`]. The lock of one key,
//! the *primary*, decides the outcome of the transaction: whoever finds a lock of an unknown
//! transaction checks the primary. A *rollback record* makes late prewrites of a rolled-back
//! transaction fail. A *latch* is held in memory from the processing of a command until its changes
//! are applied; a *lock* is a stored record.
//!
//! **Design.** A command is a function of a region snapshot, its own parameters and the state
//! shared with readers ([`concurrency`]); it returns data ([`command::Outcome`]). The [`executor`]
//! acquires latches and manages waiting; replication happens in the server. There are no threads
//! and no clock: lock TTLs are compared with timestamps.
//!
//! **Invariants**
//! 1. The column families Lock, Write and Default of a region hold exactly the data of the keys in
//!    its range, so they split, merge and travel in snapshots with it.
//! 2. A key has at most one lock, and at most one write record per timestamp.
//! 3. After a protected rollback of a key, no late prewrite of that transaction can lock the key
//!    again.
//! 4. Bytes that this crate would not write are reported as corruption, never skipped.
//!
//! **Reading order.** [`record`] and [`key`] (storage format), [`mvcc`] (finding versions),
//! [`command`] and [`read`], [`gc`], [`concurrency`] and [`executor`], [`recent_commits`] (a cache
//! for watches), [`wire`] (protobuf requests and responses).
//!
//! **Tests.** `tests/` runs commands over one in-memory region; `tests/model.rs` checks random
//! clients, resolvers and readers against snapshot isolation.

pub mod command;
pub mod concurrency;
pub mod deadlock;
pub mod error;
pub mod executor;
pub mod gc;
pub mod key;
pub mod key_error;
pub mod latch;
mod leadership;
pub mod modify;
pub mod mvcc;
pub mod read;
pub mod recent_commits;
pub mod record;
pub mod region_snapshot;
pub mod reply;
#[cfg(test)]
mod tests;
pub mod time_stamp;
pub mod wait;
pub mod wire;

pub use error::Error;
pub use key::Key;
pub use key_error::KeyError;
pub use modify::Modifies;
pub use region_snapshot::{RegionSnapshot, ReplyMemory};
pub use time_stamp::TimeStamp;
