//! The parts of a timestamp of the scheduler.

/// The number of low bits of a timestamp that count within a millisecond.
pub const LOGICAL_BITS: u32 = proto::limits::LOGICAL_BITS;

/// The physical part of a timestamp: milliseconds since 1970.
pub fn physical_ms(timestamp: u64) -> u64 {
    timestamp >> LOGICAL_BITS
}
