//! The production server. [`run`] runs a node: a scheduler, a store and a gateway in one process.
//! The crate is internal: its interface may change with any release.
//!
//! [`store`], [`scheduler`] and [`gateway`] have the same parts: `Options`, which are read from a
//! table of settings, and `run`, which serves until a future resolves. They handle no signals and
//! create no logger, so a node can run all three. [`shutdown`] handles the signals, once per
//! process. [`etcd_flags`] lets a node stand in for etcd. `old_servers` ends a server that starts
//! beside old servers in a cluster that is too old for that.
//!
//! [`certificates`] creates the files for TLS. [`private_dir`] keeps the data from other users,
//! and `protection` from the network.
//!
//! Nothing here prints. This crate is compiled at a lower optimization level than the servers, so
//! it must not instantiate generic or `async` code through which their requests pass: a server's
//! entry point hands over to a plain function or a boxed future of its own crate.
//!
//! The tests with real processes are in `tests/processes`.

#![warn(missing_docs)]

mod access_file;
pub mod certificates;
mod error;
pub mod etcd_flags;
pub mod gateway;
pub mod instance;
mod node;
mod old_servers;
pub mod private_dir;
mod protection;
pub mod scheduler;
pub mod shutdown;
pub mod store;
mod systemd;

pub use self::error::{Error, Notify};
pub use self::node::{NodeSettings, Options, run};
