//! The machine's wall clock. Standalone mode takes its timestamps and expiries from it. A store of
//! a cluster reports it to the scheduler, and expires values by [`crate::expiry_clock`].

use raftstore::raw_value::UnixMs;

#[expect(
    clippy::disallowed_methods,
    reason = "the only place of this crate that reads the wall clock"
)]
pub(crate) fn unix_now() -> UnixMs {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    UnixMs(since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

pub(crate) fn unix_seconds() -> u64 {
    unix_now().0 / 1000
}
