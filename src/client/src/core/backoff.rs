//! Exponential backoff with jitter, so that clients that failed at the same time do not retry at
//! the same time. The jitter comes from an injected seed, so that simulated runs are reproducible.

use std::time::Duration;

/// A seeded random number generator (splitmix64) with the same output on every platform.
#[derive(Clone, Debug)]
pub struct Jitter(u64);

impl Jitter {
    /// A generator for `seed`.
    pub fn new(seed: u64) -> Self {
        Jitter(seed)
    }

    /// The next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }
}

/// The backoff of one call.
#[derive(Clone, Debug)]
pub struct Backoff {
    next: Duration,
    min: Duration,
    max: Duration,
}

impl Backoff {
    /// Delays start at `min` and double up to `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        debug_assert!(min <= max, "backoff: min above max");
        Backoff { next: min, min, max }
    }

    /// The next delay: a random time between half of the current step and the whole step.
    pub fn delay(&mut self, jitter: &mut Jitter) -> Duration {
        let step = self.next;
        self.next = step.saturating_mul(2).min(self.max);
        let half = step / 2;
        let range = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        half + Duration::from_nanos(jitter.next_u64() % range)
    }

    /// Starts again at the shortest delay, after a success.
    pub fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let min = Duration::from_millis(4);
        let max = Duration::from_millis(64);
        let mut backoff = Backoff::new(min, max);
        let mut jitter = Jitter::new(7);
        let mut step = min;
        for _ in 0..12 {
            let delay = backoff.delay(&mut jitter);
            assert!(delay >= step / 2 && delay <= step, "{delay:?} outside of step {step:?}");
            step = (step * 2).min(max);
        }
        backoff.reset();
        assert!(backoff.delay(&mut jitter) <= min);
    }

    #[test]
    fn delays_depend_on_the_seed_only() {
        let delays = |seed| {
            let mut jitter = Jitter::new(seed);
            let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
            (0..20).map(|_| backoff.delay(&mut jitter)).collect::<Vec<_>>()
        };
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }
}
