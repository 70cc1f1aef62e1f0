//! Limits the rate of snapshots. The caller passes the time and does the waiting.

use std::time::Duration;

use crate::time::Instant;

/// Limits a byte rate to `bytes_per_second` on average and `burst_bytes` at once.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    bytes_per_second: u64,
    /// When the bucket will be full again: the emptier it is, the later.
    full_at: Instant,
    burst: Duration,
}

impl TokenBucket {
    /// A full bucket. A rate of 0 means no limit.
    pub fn new(bytes_per_second: u64, burst_bytes: u64) -> TokenBucket {
        let mut bucket =
            TokenBucket { bytes_per_second, full_at: Instant::ZERO, burst: Duration::ZERO };
        bucket.burst = bucket.time_for(burst_bytes);
        bucket
    }

    /// Takes `bytes` and returns how long to wait before they may be used. Waits add up: the next
    /// caller waits longer.
    pub fn take(&mut self, bytes: u64, now: Instant) -> Duration {
        self.full_at = self.full_at.max(now) + self.time_for(bytes);
        self.full_at.since(now + self.burst)
    }

    fn time_for(&self, bytes: u64) -> Duration {
        match self.bytes_per_second {
            0 => Duration::ZERO,
            rate => {
                let ns = u128::from(bytes) * 1_000_000_000 / u128::from(rate);
                Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_the_rate_is_limited() {
        let mut bucket = TokenBucket::new(1000, 500);
        let at = Instant::from_ms;
        assert_eq!(bucket.take(500, at(10_000)), Duration::ZERO);
        assert_eq!(bucket.take(100, at(10_000)), Duration::from_millis(100));
        assert_eq!(bucket.take(100, at(10_000)), Duration::from_millis(200), "waits add up");
        assert_eq!(bucket.take(100, at(10_300)), Duration::ZERO);
        assert_eq!(bucket.take(500, at(99_000)), Duration::ZERO, "full again, but not fuller");
        assert_eq!(bucket.take(1, at(99_000)), Duration::from_millis(1));
    }

    #[test]
    fn rate_zero_is_no_limit() {
        let mut bucket = TokenBucket::new(0, 0);
        assert_eq!(bucket.take(u64::MAX, Instant::from_ms(1)), Duration::ZERO);
    }
}
