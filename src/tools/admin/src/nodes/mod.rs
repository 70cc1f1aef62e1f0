//! Nodes, which run a store and perhaps a scheduler at one address. The scheduler has their records
//! and changes them; this module only asks.
//!
//! - [`founding`] decides whether an empty node may found a cluster.
//! - [`control`] calls one node, which need not have a cluster.
//! - [`machines`] lists the machines, with whether each may fail, and removes one.
//! - [`Node`] is what etcd's calls for members need to know.

pub mod control;
pub mod founding;
pub mod machines;
mod roles;

pub use self::roles::Node;
