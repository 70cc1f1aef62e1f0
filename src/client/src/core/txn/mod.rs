//! The client side of transactions (Percolator), without IO. Regions may split, move and change
//! leaders at any time.
//!
//! Terms:
//! - A [`Command`] is a request to one region, or to several before it is split by region.
//!   [`RegionFanout`] splits commands and runs the parts in parallel.
//! - [`Execution`] runs commands with a fanout and resolves conflicting locks of other transactions
//!   with a [`Resolver`].
//! - The *primary* is the key whose lock or commit record decides whether the transaction has
//!   committed.
//! - Each of these is a state machine ([`Machine`]): it returns the tasks to start and takes their
//!   results.
//!
//! Steps of a [`Commit`]: prewrite all keys, in parallel by region; get a commit timestamp; commit
//! the primary; return to the caller; commit the other keys in the background. With async commit
//! the call returns after the prewrite, and the commit timestamp is the largest `min_commit_ts`
//! that the stores returned. With one-phase commit (1PC) the only prewrite commits.
//!
//! Invariants:
//! 1. Every command is idempotent, so a command without a response is retried until the deadline.
//! 2. If a command that can decide the transaction got no response, and no later response tells its
//!    effect, the outcome is `Undetermined`, never a failure, and nothing is rolled back.
//! 3. Whether a lock has expired is decided by timestamps of the scheduler, never by a local clock.
//! 4. Commands carry user keys. Only region lookups use encoded keys.
//!
//! Not implemented: savepoints, stale reads.
//!
//! Tests are next to each file. `tests/library/transactions.rs` runs whole clients against the
//! command implementations of the real stores.

pub mod acquire;
pub mod buffer;
pub mod commit;
pub mod cursor;
pub mod execution;
pub mod heart_beat;
pub mod key_error;
pub mod lock_page;
pub mod machine;
mod partition;
pub mod region_fanout;
pub mod resolve_locks;
pub mod resolver;
#[cfg(test)]
mod test_driver;
pub(super) mod wire;

pub use super::txn_command::{Answer, Command};
pub use acquire::Acquire;
pub use commit::Commit;
pub use execution::Execution;
pub use machine::{Machine, Next, Task, TaskId, TaskOutput};
pub use region_fanout::RegionFanout;
pub use resolver::Resolver;

/// Earlier name of [`txn_command`](super::txn_command).
pub use super::txn_command as command;
/// Earlier name of [`txn_status`](super::txn_status).
pub use super::txn_status as decided;
/// Earlier name of [`TaskOutput`].
pub use machine::TaskOutput as End;
/// Earlier name of [`region_fanout`].
pub use region_fanout as spread;
/// Earlier name of [`RegionFanout`].
pub use region_fanout::RegionFanout as Spread;

/// The low bits of a timestamp, which count within one millisecond.
pub const LOGICAL_BITS: u32 = 18;

/// The physical part of a timestamp: milliseconds since 1970.
pub fn physical_ms(timestamp: u64) -> u64 {
    timestamp >> LOGICAL_BITS
}
