//! Transactions in the simulator: real clients against real stores, with faults in between.
//!
//! Clients run the transactions, snapshots and watches of the client library, whose
//! requests and timers go through the event queue. Every store runs the real executor
//! (`txn::executor`) and loses it when the process crashes, as in production.
//!
//! # Life of a transaction
//! A client is idle → fetches a start timestamp → reads at it, or locks keys and reads them →
//! perhaps pauses → commits in one of the possible ways → is idle
//! again, while the rest of the commit continues in the background. At any step it may drop the
//! transaction, crash, or stop for longer than its lock TTL; then other clients resolve its locks.
//!
//! # Checks
//! A read of all keys is checked at once ([`crate::checkers::snapshot`]). At the end of a run,
//! every read and outcome is compared with all versions that any store has ever applied
//! ([`crate::checkers::replay`]), and the lists are checked without trusting timestamps
//! ([`crate::checkers::lists`]). No lock may be left that can be resolved, no garbage, and
//! no store may have a pending command.
//!
//! # Files
//! `keys`, `operation`: the keys and what is done to them. `probe`: requests of other
//! client libraries. `client`, `watcher`, `collector`: clients, watches and garbage
//! collection. `history`: the recorded transactions. `wire`, `node`: the store's side. The effects
//! are in `cluster/transactions/`.

pub mod client;
pub mod collector;
pub mod history;
pub mod keys;
pub mod node;
pub mod operation;
pub mod probe;
pub mod watcher;
pub mod wire;

pub use history::TxnHistory;
