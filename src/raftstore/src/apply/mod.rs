//! Applies committed entries to the data.
//!
//! # Vocabulary
//! A *task* is an instruction of the store loop; [`ApplyOutput`] is the answer to a list of them.
//! The *state hash* is a running hash by which peers can be compared. An *effect* is what an entry
//! means for the peer, beyond the data.
//!
//! # Invariants
//! 1. Entries of a region are applied once, in order, without gaps (asserted).
//! 2. What an entry changes (data, sessions) and the apply state after it are written in one batch.
//!    Batches are not synced: after a crash the log, which is synced, is applied again from where
//!    the batches end.
//! 3. A reply is sent only after the batch with its write is in the engine.
//! 4. The same entries give the same data, sessions, replies and state hash on every peer. Nothing
//!    local takes part: no clock (the command contains the time), no configured limits, no order of
//!    tasks between regions.
//! 5. A write whose epoch is not the region's current one changes nothing, whatever was checked
//!    when it was proposed: the key range may have changed in between.
//! 6. An engine failure, or an entry that cannot be decoded, ends the applier. Clients never get it
//!    as the result of their request: the entry is committed, and other peers may apply it.
//! 7. A snapshot holds exactly the state at its index: it is taken after the batch is written and
//!    before the next entry.
//!
//! # Life of an entry
//! [`Applier::handle`] → `region`: decode, check the epoch; for each request look up the session,
//! stage the mutations (`mutate`, `batch`), extend the `hash`, record the result in the `session` →
//! one engine write for all regions of the call, including their `state` → results to the store
//! loop, replies to the clients.
//!
//! An entry that would read from the disk waits, while other regions go on (`parking`).
//!
//! Each entry also updates the region's [`crate::summary`], and is noted for continuous backups
//! ([`crate::raw_changes`]), before it is written.
//!
//! The applier does not delete compacted log entries: only the store loop knows which records are
//! durable.
//!
//! Tests: `apply/tests/mod.rs`, and beside each part.

mod applier;
mod batch;
mod error;
mod hash;
mod lifecycle;
mod membership;
pub(crate) mod merge;
mod mutate;
mod parking;
mod prefetch;
mod region;
mod replay;
mod session;
pub(crate) mod split;
mod task;
#[cfg(test)]
mod tests;

pub use crate::apply_state::ApplyState;
pub use applier::Applier;
pub use error::ApplyError;
pub(crate) use lifecycle::put_tombstone;
pub use mutate::{MutateError, mutate_unreplicated};
pub use prefetch::Prefetch;
pub(crate) use replay::Replay;
pub use session::SESSIONS_MAX;
pub(crate) use session::is_session;
pub use task::{
    ApplyOutput, ApplyResult, ApplyTask, Effect, Growth, HashTask, Proposal, ReplyWithResult,
    SnapshotMeta, SnapshotReady,
};
