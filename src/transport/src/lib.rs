//! Messages between stores: Raft messages in batches on two streams per target store, and each
//! snapshot on a separate stream.
//!
//! - *Link*: sends Raft messages to one store; they wait in bounded [`Mailbox`]es.
//! - *Snapshot stream*: sends one snapshot, in chunks with checksums.
//! - [`Receiver`]: the gRPC service that receives both and passes them to a [`MessageHandler`].
//! - [`Transport::spawn_store_loop`]: runs the store on the thread of the links.
//!
//! # Invariants
//! 1. If a mailbox is full, further Raft messages are dropped and counted; sending never blocks.
//!    Raft tolerates lost messages.
//! 2. A batch from another cluster or for another store ends the stream with an error. So messages
//!    to an outdated address do not reach the wrong store.
//! 3. Received messages are passed on without interpretation: their region validates them. Only
//!    those that name this store as their sender are dropped.
//! 4. A snapshot counts as sent only when the receiver has confirmed that it is verified and
//!    durable.
//! 5. No message of a Raft stream is passed on if the [`IncarnationCheck`] refuses its sender.
//!
//! Of regions this crate only knows the ids, so the replicas of the scheduler can use the same
//! transport.
//!
//! Tests: unit tests in the modules, and `tests/loopback` with real sockets.

mod link;
mod mailbox;
mod receive;
mod resolve;
mod sender;
mod shared;
mod slots;
mod snapshot_receive;
mod snapshot_send;
mod store_task;

pub use crate::mailbox::{Batches, Mailbox, MailboxLimits};
pub use crate::receive::{MessageHandler, Receiver, SnapshotReceiveOptions};
pub use crate::resolve::{Resolve, ResolveError, ResolveFuture};
pub use crate::sender::{Transport, TransportOptions};
pub use crate::shared::{Counters, IncarnationCheck, OnUnreachable, RateLimiter, SendError};
pub use crate::slots::Slots;
pub use raftstore::Identity;
