//! The parts of a timestamp of the scheduler.

use crate::error::{Error, Result};

/// The number of low bits of a timestamp that count within a millisecond.
pub const LOGICAL_BITS: u32 = proto::limits::LOGICAL_BITS;

/// The physical part of a timestamp: milliseconds since 1970.
pub fn physical_ms(timestamp: u64) -> u64 {
    timestamp >> LOGICAL_BITS
}

/// Refuses a snapshot above a timestamp that was fetched after the caller has named it in `field`.
pub(crate) fn check_not_after(field: &'static str, at: u64, now: u64) -> Result<()> {
    if at <= now {
        return Ok(());
    }
    Err(Error::invalid(field, format!("{at} is ahead of the cluster's timestamp {now}")))
}
