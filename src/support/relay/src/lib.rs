//! Lets any store or scheduler take the calls for any store, so that one address serves a client.
//!
//! | request | what happens | module |
//! |---|---|---|
//! | a call of the API for programs | the mounted [`Api`] serves it | `service` |
//! | a raw call without a region | the client library executes it | `plain` |
//! | a raw scan whose client would overlook its region error | the same | `python_scans` |
//! | a call that names another store | it is passed on to that store | `service` |
//! | a call whose metadata name a store's address | it is passed on to that store | `service` |
//! | `BatchCommands` through a forwarded port | each command goes to its store | `batches` |
//! | a call for the scheduler, at a node without one | it is passed on to a scheduler | `service` |
//! | etcd's API through a scheduler's forwarded port | it is passed on to a gateway | `gateways` |
//! | a tunnel, for this project's own clients | the connection is passed on | `cluster` |
//!
//! `envelope` reads and writes the few fields that all messages have in common, and `upstream` has
//! the connections to the targets.
//!
//! # Invariants
//! 1. The relay decides nothing about rights. Its connections name their caller, and the target
//!    applies that caller's rights and limits.
//! 2. A call is relayed at most once.
//! 3. TiKV's clients take a region error for "not executed". So the relay makes one up only if it
//!    has sent nothing, or the store has promised that. Any other failure is a gRPC status.
//!
//! Tests: `tests/processes/relay.rs`; with TiKV's clients in `tests/clients`.

mod batches;
mod cluster;
mod envelope;
mod gateways;
mod plain;
mod python_scans;
mod service;
mod upstream;

pub use self::cluster::Cluster;
pub use self::envelope::{frame, streaming_response, unary_response};
pub use self::plain::checksum::add_to_checksum;
pub use self::plain::status;
pub use self::service::{Api, LocalStore, MountApi, Relay, SharedConnection};
pub use self::upstream::{Failure, Upstream};
