//! The first step of a store that attests to ranges without reading them.
//!
//! To attest to a range up to a timestamp is to read it at that timestamp. So the same order holds
//! as for any read ([`crate::concurrency`]): `max_ts`, the memory locks, and then the stored data,
//! for which the summaries of the regions stand here.

use bytes::Bytes;
use engine::KeyRange;

use crate::concurrency::Concurrency;
use crate::time_stamp::TimeStamp;

/// Raises `max_ts` to `up_to`. Returns the encoded keys of the memory locks in a range, whose
/// regions must not be attested to.
pub fn memory_locks_for_attesting(
    concurrency: &dyn Concurrency,
    range: &KeyRange,
    up_to: TimeStamp,
) -> Vec<Bytes> {
    concurrency.update_max_ts(up_to);
    let mut keys = Vec::new();
    let end = range.upper.as_deref().unwrap_or_default();
    concurrency.first_memory_lock(&range.lower, end, &mut |key, _| {
        keys.push(key.encoded().clone());
        false
    });
    keys
}
