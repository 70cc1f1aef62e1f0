//! The API for programs (`proto/proto/keys.proto`): [`read()`], [`commit()`] and [`watch()`], in
//! gRPC and in JSON.
//!
//! The client library does the work, with the caller's rights, so that a program in any language
//! needs none of its logic. A server keeps no transaction open between two calls.
//!
//! A node passes [`mount`] to its servers. `port` then decodes each request, and calls its handler.
//! The handlers know their surroundings only through [`Server`] and their client, so the simulator
//! runs them too. `json` translates their messages, and `failure` their errors.
//!
//! Tests: `tests/sim/guarded` and `tests/processes/keys.rs`; with the clients of other languages in
//! `tests/clients/api`.

mod call;
mod commit;
mod failure;
mod gateway_prefixes;
mod json;
mod port;
mod ranges;
mod read;
mod watch;

pub use self::call::{Server, WatchMemory};
pub use self::commit::commit;
pub use self::failure::key_of;
pub use self::port::mount;
pub use self::read::read;
pub use self::watch::{Messages, watch};
