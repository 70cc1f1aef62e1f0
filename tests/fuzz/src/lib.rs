//! Invalid and unexpected input for parsers and services; see `docs/internals/testing.md`.
//!
//! - `generator`: protobuf messages from their descriptors. `random`: numbers, keys, mutations.
//! - `targets`: one function for each group of parsers, which panics if a property is violated.
//! - [`services`]: sends generated messages to a running store or scheduler.

mod generator;
mod random;
pub mod services;
mod snapshot_stream;
mod targets;

pub use targets::Target;
