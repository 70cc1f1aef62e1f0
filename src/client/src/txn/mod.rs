//! The client side of transactions (Percolator). Regions may split, move and change leaders at any
//! time.
//!
//! Terms:
//! - A [`Command`] is a request to one region, or to several before it is split by region.
//! - An *execution* runs commands, and has the *resolver* deal with the locks of other transactions
//!   that they meet.
//! - The *primary* is the key whose lock or commit record decides whether the transaction has
//!   committed.
//! - A *guarded* mutation says itself what it requires of the newest version of its key.
//!
//! The module `commit` has two-phase commit step by step; read it first. `transaction` commits what
//! a program has buffered, and [`request`] a list of mutations that may be sent again.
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

mod acquire;
pub(crate) mod attempts;
mod buffer;
mod commit;
mod execution;
mod heart_beat;
mod history;
pub(crate) mod key_error;
pub(crate) mod lock_status;
mod maintenance;
mod read_set;
pub mod request;
pub(crate) mod resolve_locks;
pub(crate) mod resolver;
pub(crate) mod snapshot;
pub(crate) mod transaction;
mod validation;

pub use crate::core::txn_command::{Answer, Command};
