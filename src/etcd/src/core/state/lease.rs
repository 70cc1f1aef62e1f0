//! The row of a lease.
//!
//! A lease is in one of two states:
//!
//! - **Kept.** Its row names a *keeper*, the gateway that has granted or last renewed it through
//!   the log. That gateway renews it in memory (`kept`), and alone knows its deadline.
//! - **Stored.** Its row has a deadline by the lease `clock`, which any gateway can check.
//!
//! A new writer cannot know the renewals of another keeper, so it stores each of those leases with
//! its full time. Only a renewal makes a lease kept again. So an abandoned one is
//! prolonged once, however often the writer changes.
//!
//! A lease of more than five minutes becomes stored five minutes after its last renewal. In the
//! row, a keeper is encoded as a very late deadline.

use std::time::Duration;

use prost::Message;

pub(crate) const TTL_SECONDS_MAX: i64 = 9_000_000_000;
/// The deadlines from this one on name keepers.
pub(crate) const KEPT: u64 = 1 << 63;

pub(crate) fn kept_by(keeper: u64) -> u64 {
    KEPT | keeper
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Lease {
    /// The granted seconds. It is 0 while the keys are deleted in several revisions.
    #[prost(int64, tag = 1)]
    pub(crate) ttl: i64,
    #[prost(uint64, tag = 2)]
    pub(crate) deadline_ms: u64,
    /// The sequence of the record since which the lease is kept.
    #[prost(uint64, tag = 3)]
    pub(crate) kept_since: u64,
}

impl Lease {
    pub(crate) fn granted(self) -> Duration {
        Duration::from_secs(self.ttl.clamp(0, TTL_SECONDS_MAX).cast_unsigned())
    }

    pub(crate) fn is_kept(self) -> bool {
        self.deadline_ms >= KEPT
    }

    pub(crate) fn is_kept_by(self, keeper: u64) -> bool {
        self.deadline_ms == kept_by(keeper)
    }

    /// A lease that ends `left` seconds after a time of the lease clock.
    pub(crate) fn at(clock_ms: u64, ttl: i64, left: i64) -> Lease {
        let left_ms = left.clamp(0, TTL_SECONDS_MAX).cast_unsigned() * 1_000;
        Lease { ttl, deadline_ms: clock_ms + left_ms, kept_since: 0 }
    }
}
