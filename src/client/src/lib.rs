//! The Rust client library of Flotilla.
//!
//! Start with [`Database`], whose documentation has a first program. [`Client`] has further calls
//! for tools.
//!
//! **Raw keys and transactions** are separate data sets: [`Database::raw`] never sees what a
//! [`Transaction`] writes, nor the other way round. Transactions may span any regions. They are
//! serializable, unless they ask for [snapshot isolation](Mode::SnapshotIsolation).
//!
//! **Retries.** Every call is retried, depending on the kind of error, until its time budget
//! ([`Settings::budget`], 10 seconds by default) is used up. A killed leader therefore costs time,
//! but no error.
//!
//! **Unknown outcomes.** A write that may or may not have been applied ends as
//! [`Error::Undetermined`], never as a plain failure. With [`WriteMode::ExactlyOnce`] (the default)
//! this happens only if the budget runs out between two attempts, or if the region has dropped the
//! write session in the meantime; with [`WriteMode::Plain`] any lost response is enough.
//!
//! **Long reads.** While a [`Snapshot`] or a [`Transaction`] lives, garbage collection does not
//! pass it, for up to a day. A task on the client's runtime renews the barrier, so the runtime must
//! not be blocked. Short reads cost no call.
//!
//! **Watches.** [`Database::watch`] delivers every committed change of a range, in commit order.
//! [`database::Raw::watch`] follows the newest state of raw keys.
//!
//! **Breaks in history.** After a recovery or a destroyed range, watches and snapshots from before
//! it fail with an error that names it ([`Error::is_history_break`]).
//!
//! **Structure.** `database` has the calls that programs use. They lead to `txn`, `raw` and
//! `watch`, whose requests `region` carries to their leaders. Time, tasks and the network come from
//! a `transport`: that of `grpc`, or that of the simulator.

#![warn(missing_docs)]

// The tests in `tests/library` share `test_network.rs`, which knows this crate by that name.
#[cfg(test)]
use crate as library;

mod background;
mod client;
#[doc(hidden)]
pub mod core;
pub mod database;
mod error;
mod grpc;
mod history;
mod inquiries;
mod key_range;
mod key_value;
mod raw;
mod readers;
mod region;
mod scan_options;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod test_script;
#[cfg(test)]
mod test_server;
pub mod timestamp;
#[doc(hidden)]
pub mod transport;
#[doc(hidden)]
pub mod txn;
mod watch;

#[doc(inline)]
pub use self::core::{Pair, RawWrite, Settings, WriteMode};
pub use bytes::Bytes;
pub use client::Client;
pub use database::Database;
pub use error::{AbortCause, Class, Conflict, Error, ErrorKind, Result};
pub use grpc::scheduler;
#[doc(hidden)]
pub use grpc::shared_task;
pub use grpc::status::{ClusterStatus, MemberStatus, RegionRow, StoreRow};
#[doc(hidden)]
pub use grpc::stores::Stores;
pub use key_range::KeyRange;
pub use proto::flotillapb::RawCf;
pub use proto::kvrpcpb::DiskFullOpt;
pub use raw::changes::RawChanges;
pub use raw::entries::{Entry, EntryScanner};
pub use readers::Barrier;
pub use scan_options::ScanOptions;
pub use security::{Security, SecurityConfig, SecurityError};
#[doc(inline)]
pub use txn::resolve_locks::{ResolveLocksOptions, ResolveLocksReport, StuckLock};
#[doc(inline)]
pub use txn::snapshot::Snapshot;
#[doc(hidden)]
pub use txn::snapshot::{Keys, PageOptions, RowPage};
#[doc(inline)]
pub use txn::transaction::{Mode, SpaceOutcome, Transaction, TxnOptions};
#[doc(hidden)]
pub use txn::{attempts::Attempts, lock_status::LockStatus};
#[doc(inline)]
pub use watch::{Watch, WriteSignal, changed_ranges::ChangedRanges, feed::Change};

/// The README's program must compile.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;
