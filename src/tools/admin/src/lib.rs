//! Administration of a cluster, for the command line and the libraries behind its verbs. The crate
//! is internal: its interface may change with any release.
//!
//! - [`Admin`] calls the schedulers. Its [`Error`] tells refusals apart by their codes.
//! - [`Clock`] gives the time, so that the simulator can replace it.
//! - [`recover`] has the calls of a recovery.
//! - [`nodes`] founds a cluster of nodes, lists its machines, and removes one.
//! - [`operators`] and [`safe_to_stop`] wait for a change of regions, and until a store may stop.
//! - [`placement`] prepares the regions for a restore or a load.
//! - [`revocation`] revokes names, and waits until the stores refuse them.
//! - [`upgrade`] shows and finishes an upgrade.
//! - [`barriers`] reads the marks of restores at the scheduler.
//! - [`text`] formats numbers, times and keys for messages.
//!
//! Nothing here prints, or parses a command line.

#![warn(missing_docs)]

pub mod barriers;
mod clock;
mod connection;
mod error;
pub mod nodes;
pub mod operators;
pub mod placement;
pub mod recover;
pub mod revocation;
pub mod safe_to_stop;
mod schedulers;
pub mod text;
mod timestamp_arg;
pub mod upgrade;

pub use self::clock::{Clock, Deadline, SystemClock};
pub use self::connection::{
    CALL_TIMEOUT, RESPONSE_BYTES_MAX, connect_lazily, describe, is_store, is_store_at,
};
pub use self::error::Error;
pub use self::schedulers::{Admin, setting};
pub use self::timestamp_arg::TimestampArg;
