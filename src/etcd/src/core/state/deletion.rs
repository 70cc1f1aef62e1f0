//! The row of a deletion that is too large for one record.
//!
//! Its events all have one revision, and fill consecutive records. Only the last of those raises
//! the revision of the head, so the deletion takes effect there, as a whole.
//!
//! # Invariants
//! 1. These records have no other events: writes of keys wait until the last one is committed.
//! 2. Reads of the range wait too, because its rows are partly gone.
//! 3. Whichever gateway is the writer takes the next step, so a deletion that has begun ends.

use bytes::Bytes;
use prost::Message;

use crate::core::keys::RequestedKeys;

#[derive(Clone, Message)]
pub(crate) struct Deletion {
    /// The record with which it has begun.
    #[prost(uint64, tag = 1)]
    pub(crate) sequence: u64,
    /// The newest revision at that time.
    #[prost(int64, tag = 2)]
    pub(crate) revision_before: i64,
    #[prost(bytes = "bytes", tag = 3)]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = 4)]
    pub(crate) range_end: Bytes,
    /// The next step begins with this key.
    #[prost(bytes = "bytes", tag = 5)]
    pub(crate) next_key: Bytes,
    /// The number of keys so far.
    #[prost(int64, tag = 6)]
    pub(crate) deleted: i64,
}

impl Deletion {
    pub(crate) fn keys(&self) -> RequestedKeys {
        RequestedKeys::new(&self.key, &self.range_end)
    }
}
