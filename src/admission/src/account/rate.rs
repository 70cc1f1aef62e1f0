//! The rate of a caller's requests: a token bucket in one atomic number.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The requests of one second may come at once.
const SECOND_NS: u64 = 1_000_000_000;

#[derive(Default)]
pub(crate) struct Rate {
    /// When the bucket is full again.
    full_at_ns: AtomicU64,
}

impl Rate {
    /// How long the next request must wait.
    pub(crate) fn delay(&self, now_ns: u64) -> Duration {
        Duration::from_nanos(self.full_at_ns.load(Relaxed).saturating_sub(now_ns + SECOND_NS))
    }

    /// Counts requests. They delay later ones only, so a batch of any size passes.
    pub(crate) fn take(&self, requests: usize, per_second: u64, now_ns: u64) {
        self.full_at_ns.fetch_max(now_ns, Relaxed);
        self.full_at_ns.fetch_add(requests as u64 * SECOND_NS / per_second, Relaxed);
    }

    pub(crate) fn is_unused(&self, now_ns: u64) -> bool {
        self.full_at_ns.load(Relaxed) <= now_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_those_of_one_second_wait() {
        let (rate, now) = (Rate::default(), 60 * SECOND_NS);
        rate.take(100, 100, now);
        assert_eq!(rate.delay(now), Duration::ZERO);
        rate.take(50, 100, now);
        assert_eq!(rate.delay(now), Duration::from_millis(500));
        assert_eq!(rate.delay(now + SECOND_NS), Duration::ZERO);
        assert!(!rate.is_unused(now + SECOND_NS) && rate.is_unused(now + 2 * SECOND_NS));
    }
}
