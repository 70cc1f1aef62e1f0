//! What requests cost a store. The scheduler balances the stores by it.
//!
//! *Work* is an estimate from counts, so it is the same on every machine and in the simulator. Its
//! unit is the cost of writing one byte, which is about 10 ns of processor time. Only the ratios of
//! the weights matter. A transaction counts by its requests, and by the locks and versions that it
//! writes.

/// A read, without what it finds.
pub(crate) const READ_REQUEST: u64 = 2000;
/// The leader's part of a write: it receives, proposes and answers the request.
pub(crate) const WRITE_REQUEST_AT_LEADER: u64 = 2000;
/// Each peer's part of a write, without its keys: it logs and applies the entry.
pub(crate) const WRITE_REQUEST_AT_PEER: u64 = 2500;
const READ_KEY: u64 = 50;
const WRITTEN_KEY: u64 = 500;
/// Reading this many bytes costs as much as writing one.
const READ_BYTES_PER_UNIT: u64 = 4;

/// The work from one sampled key to the next, at least: that of about seventeen gets.
pub(crate) const SAMPLE_STRIDE: u64 = 35_000;
pub(crate) const SAMPLE_KEYS_MAX: usize = 128;

/// The work of reading a key and its value, which together have this size.
pub(crate) fn of_read_key(bytes: u64) -> u64 {
    READ_KEY + bytes / READ_BYTES_PER_UNIT
}

/// The work of each peer for writing or deleting keys, which together have this size.
pub(crate) fn of_written_keys(keys: u64, bytes: u64) -> u64 {
    keys * WRITTEN_KEY + bytes
}
