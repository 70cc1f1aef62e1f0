//! Garbage collection of old versions. Deletions go through the Raft log, so replicas stay
//! byte-identical.
//!
//! All readers read at or above the *safe point*. Of the records of a key at or below it, only the
//! newest version matters, and only if it is a put. Older versions, deletes, lock records and
//! rollback records are removed; a delete is removed with or after the versions that it hides.
//! Because rollback records are removed too, a transaction that started at or below the safe point
//! must not lock keys any more ([`crate::command::Prewrite`], [`crate::command::PessimisticLock`]),
//! and reads below the safe point are refused ([`crate::read`]). Every replica must therefore know
//! the region's safe point: each GC write carries it ([`crate::command::Done::safe_point`]).
//!
//! **Locks first.** Before a region is collected, every lock at or below the safe point must be
//! resolved in the *whole cluster*: the record that tells the outcome of a transaction is at its
//! primary key, possibly in another region than its last lock. No such lock can appear behind the
//! search: [`crate::read::ScanLock`] raises `max_ts` to the safe point, so later prewrites in that
//! region commit above it, and records above the safe point stay. A lock that cannot be resolved is
//! reported and holds the safe point back for a limited time; then GC leaves its key alone.
//!
//! **Parts**, none of which has a clock, a thread or a socket:
//! - [`safe_point`]: on one store of the cluster, resolves old locks and advances the safe point.
//! - [`find_garbage()`]: finds keys with garbage.
//! - [`crate::command::Gc`]: removes it.

pub mod find_garbage;
pub mod safe_point;

pub use find_garbage::{FoundGarbage, find_garbage};
pub use safe_point::SafePointAdvancer;
