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
//! - A state machine ([`Machine`]) returns the tasks to start and takes their results.
//!
//! The module [`commit`] describes two-phase commit step by step; read it first. [`guarded`]
//! builds on it for commits with conditions, which may be sent again.
//!
//! Invariants:
//! 1. Every command is idempotent, so a command without a response is retried until the deadline.
//! 2. If a command that can decide the transaction got no response, and no later response tells its
//!    effect, the outcome is `Undetermined`, never a failure, and nothing is rolled back.
//! 3. Whether a lock has expired is decided by timestamps of the scheduler, never by a local clock.
//! 4. Commands carry user keys. Only region lookups use encoded keys.
//!
//! Savepoints and stale reads are not implemented.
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
pub(crate) mod lock_status;
pub mod machine;
mod maintenance;
mod read_set;
pub mod region_fanout;
pub mod request;
pub mod resolve_locks;
pub mod resolver;
pub(crate) mod transaction;
mod validation;

pub use crate::core::txn_command::{Answer, Command};
pub use acquire::Acquire;
pub use commit::Commit;
pub use execution::Execution;
pub use machine::{Machine, Next, Task, TaskId, TaskOutput};
pub use read_set::ReadSet;
pub use region_fanout::RegionFanout;
pub use resolver::Resolver;
