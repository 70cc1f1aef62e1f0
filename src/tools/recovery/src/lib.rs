//! Recovery from losses that a cluster cannot repair by itself: of the [`majority`] of some
//! regions, or of the [`schedulers`]. For a cluster of [`nodes`], one command does both. The crate
//! is internal: its interface may change with any release.
//!
//! The procedures reach the servers only through [`admin::recover::Cluster`], and the time through
//! [`admin::Clock`]. They keep no state of their own, so they may be killed at any point and
//! repeated.
//!
//! Tests: the simulator runs them under faults, in `tests/sim/recover`.

#![warn(missing_docs)]

mod breaks;
pub mod majority;
pub mod nodes;
pub mod schedulers;
mod stores;
