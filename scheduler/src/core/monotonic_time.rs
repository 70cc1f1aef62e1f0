//! A clock for heartbeat ages and timeouts: it follows the caller's clock, but only forward, and in
//! steps of at most [`STEP_MS_MAX`].
//!
//! So a wall clock that jumps hours ahead, or a process that was suspended for a while, does not
//! make every store look down at once.

/// The longest step of the caller's clock that is followed.
const STEP_MS_MAX: u64 = 2000;

#[derive(Clone, Copy, Debug)]
pub(super) struct MonotonicTime {
    /// Last reading of the caller's clock.
    seen_ms: u64,
    now_ms: u64,
}

impl MonotonicTime {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { seen_ms: now_ms, now_ms }
    }

    /// Takes a reading of the caller's clock; returns the monotonic time.
    pub(super) fn observe(&mut self, now_ms: u64) -> u64 {
        self.now_ms = self.at(now_ms);
        self.seen_ms = now_ms;
        self.now_ms
    }

    /// Ignores a known jump of the caller's clock, in which no time has passed.
    pub(super) fn skip(&mut self, jump_ms: i64) {
        self.seen_ms = self.seen_ms.saturating_add_signed(jump_ms);
    }

    /// The last reading of the caller's clock.
    pub(super) fn unix_ms(self) -> u64 {
        self.seen_ms
    }

    /// The monotonic time of the last reading.
    pub(super) fn now_ms(self) -> u64 {
        self.now_ms
    }

    /// The monotonic time for a reading of the caller's clock, without taking it.
    pub(super) fn at(self, now_ms: u64) -> u64 {
        let step_ms = now_ms.saturating_sub(self.seen_ms);
        self.now_ms + step_ms.min(STEP_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_steps_forward_count() {
        let mut time = MonotonicTime::new(1000);
        assert_eq!(time.observe(1500), 1500);
        assert_eq!(time.observe(3_600_000), 3500, "a jump is a short step");
        assert_eq!(time.observe(1500), 3500, "back is no step");
        assert_eq!(time.observe(1600), 3600, "and goes on from there");
    }
}
