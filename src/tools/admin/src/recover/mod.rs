//! Recovery from losses that a cluster cannot repair by itself: of the [`majority`] of some
//! regions, or of the [`schedulers`]. For a cluster of [`nodes`], one command does both.
//!
//! The procedures reach the servers only through [`Cluster`], and the time through
//! [`crate::Clock`]. They keep no state of their own, so they may be killed at any point and
//! repeated.
//!
//! Tests: the simulator runs them under faults, in `tests/sim/recover`.

mod breaks;
mod cluster;
mod grpc;
pub mod majority;
pub mod nodes;
pub mod schedulers;
mod stores;

pub use self::cluster::{Cluster, SchedulerAnswer, StoreAnswer};
