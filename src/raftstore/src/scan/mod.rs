//! Reads whole regions: their size and split keys, a hash for consistency checks, expired values.
//!
//! These are pure functions over a frozen engine. Production runs them on a thread of their own
//! ([`crate::worker`]), the simulator as an event. They change nothing, and their results are only
//! hints: sizes are estimates by the time they arrive, and split keys are checked again when a
//! split is proposed and applied.
//!
//! # Vocabulary
//! A *boundary* is the start or end of a region ([`proto::boundary`]). A *split key* is a boundary
//! inside a region. The *data hash* covers the stored data ([`data_hash`]); the
//! *state hash* of the applier covers the history that led to them.
//!
//! Tests: `scan/tests.rs`.

mod expired;
mod hash;
mod source;
mod split_keys;
#[cfg(test)]
mod tests;

pub use expired::{Cursor, EXPIRED_KEYS_MAX, ExpiredBatch, expiry_work, find_expired};
pub use hash::data_hash;
pub(crate) use split_keys::split_key_of_sample;
pub use split_keys::{SPLIT_PARTS_MAX, is_valid_split_key, measure};
