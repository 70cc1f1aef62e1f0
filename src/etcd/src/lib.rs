//! The gateway: serves etcd's v3 API from the transactional data of a cluster, through the client
//! library. It has no durable state, and any number of gateways may share one key prefix.
//!
//! - [`core`] has etcd's semantics and the protocol between gateways. It reaches the cluster, the
//!   other gateways and the clock only through traits, so the simulator runs all of it.
//! - `cluster` implements those of the cluster with the client library.
//! - [`server`] is the gRPC and HTTP server, and [`admin`] has the import and the raise of the
//!   revision. Both use etcd's file format, which is in [`snapshot`].
//! - `registration` asks the scheduler where gateways run, and the [`RowProtection`] keeps commands
//!   from writing there.
//!
//! `docs/internals/etcd-gateway.md` explains the design.
//!
//! Tests: `tests/sim/etcd`; with etcd itself and with Kubernetes in `tests/clients/etcd`.

pub mod admin;
pub mod api;
mod cluster;
pub mod core;
mod registration;
mod row_protection;
pub mod server;
pub mod snapshot;

pub use proto::gateway_rows::DEFAULT_PREFIX;

pub use self::cluster::check_prefix;
pub use self::registration::{MemberAddresses, check_admission, registrations};
pub use self::row_protection::{Deletion, RowProtection, may_read_rows};
