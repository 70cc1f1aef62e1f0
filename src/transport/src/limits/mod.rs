//! Limits what each caller can use of a store or scheduler. The numbers are in `docs/limits.md`.
//!
//! An [`account`] holds what one caller uses: calls, its [`rate`], and its share of the [`memory`].
//! A [`call`] reads its request as whole [`messages`]: memory is reserved by the length prefix, by
//! the size after gzip, and by the size after decoding ([`schema`]), each before it is allocated.
//! A [`response`] counts until it is written. [`traffic`] counts what the HTTP library buffers for
//! a connection, and [`progress`] finds transfers that are too slow. A Raft link has only the
//! limit of its [`link_body`].
//!
//! # Invariants
//! 1. Servers and clients have separate pools of memory, and servers no limit of rate or calls.
//! 2. A message that is refused has not reached its handler, but for earlier fields of one that is
//!    passed on field by field ([`Extent`]).
//! 3. Messages wait for memory in a [`queue`]. A unary call never waits with its request unread
//!    ([`retries`]): such calls would use up the flow control window of their connection, and stop
//!    the calls that have memory.
//!
//! Tests: in the modules; `caller_limits.rs` of the tests with processes.

pub(crate) mod account;
pub(crate) mod call;
pub(crate) mod exceeded;
pub(crate) mod link_body;
mod memory;
mod message_body;
pub(crate) mod messages;
pub(crate) mod progress;
mod queue;
mod rate;
pub(crate) mod response;
mod retries;
pub(crate) mod schema;
pub(crate) mod traffic;

pub use self::account::CallerId;
pub use self::memory::{MemoryLimits, Reservation};
pub use self::message_body::{BatchMessages, Extent, Message};
