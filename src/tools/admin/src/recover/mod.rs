//! The calls that the crate `recovery` makes, as a trait that the simulator implements too.

mod cluster;
mod grpc;

pub use self::cluster::{Cluster, SchedulerAnswer, StoreAnswer};
