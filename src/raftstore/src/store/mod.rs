//! A store: all region peers of one process. Inputs go in as messages, outputs come out as
//! [`StoreReady`](crate::msg::StoreReady)s.
//!
//! Its driver feeds whatever has arrived to [`Store::handle`], then takes one [`Store::ready`] and
//! carries it out.
//!
//! # Vocabulary
//! *Visit*: any work on a peer; it begins by telling the peer what has happened since the last
//! visit. *Dirty*: said of a peer that has something for the next `StoreReady`. *Held*: waiting for
//! a log write.
//!
//! # Structure
//! [`state`] holds the struct [`Store`] and its parts. The files here do what needs several parts,
//! one task each:
//!
//! | file | task |
//! |---|---|
//! | `open`, `ident` | start: reading peers back, whose data a directory holds |
//! | `handle`, `ready` | all inputs, and the outputs |
//! | `admission`, `compact_messages` | messages from other stores |
//! | `admin`, `split_peers`, `merge`, `scans` | admin commands and what follows from them |
//! | `creation`, `stale`, `destroy` | peers: created by a message, found to be removed, destroyed |
//! | `hibernate` | ticks, and idle regions |
//! | `failover` | another store fails: pings, elections, requests that wait for a leader |
//! | `impairment` | leaders leave a store that cannot serve |
//! | `overload` | limits of memory and disk space |
//! | `session_expiry` | sessions that are no longer used |
//! | `status` | reports to operators and tests |
//!
//! # Invariants
//! 1. One `StoreReady` makes at most one log write, for all regions. Writes are numbered without
//!    gaps and completed in order.
//! 2. Votes, acknowledgements of entries and all other promises of durability leave after the log
//!    write that holds them.
//! 3. After the first failed write nothing is sent, written or served any more, and all requests
//!    are answered.
//! 4. Nothing here reads a clock, draws a random number, or depends on more than its inputs and the
//!    engine.
//!
//! # Life of a write
//! `handle(Write)` checks and queues → `ready` merges the queued writes of each region into one
//! entry, proposes it, and collects every dirty peer's Raft Ready into one batch; the leader's
//! appends are among the same messages → `handle(Persisted)` → `handle(Raft)` with the followers'
//! responses → `ready` gives committed entries to the applier, which replies.
//!
//! Tests: `tests/`.

mod admin;
mod admission;
mod compact_messages;
mod creation;
mod destroy;
mod failover;
mod handle;
mod hibernate;
mod ident;
mod impairment;
mod inventory;
mod merge;
mod open;
mod overload;
mod ready;
mod scans;
mod session_expiry;
mod split_peers;
mod stale;
mod state;
mod status;

pub use self::hibernate::announces_slow_write;
pub use self::ident::{
    IdentError, admit_store, confirm_start, erase, format, read_ident, record_start,
};
pub use self::inventory::{read_inventory, save_checkpoint};
pub use self::open::OpenError;
pub use self::state::Store;
pub use crate::ready::{is_bulk, unpack};
pub use crate::status::{DropReason, StoreCounters, StoreStatus};
