//! The monotonic clock of a process, with its own origin and a constant drift.

use super::time::Nanos;
use raftstore::Instant;

const PPM: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The clock's reading at the start of the run.
    origin: Nanos,
    /// Nanoseconds that the clock counts per million of virtual time.
    rate_ppm: u64,
}

impl Clock {
    /// Creates a clock that runs `drift_ppm` parts per million fast, or slow if negative.
    pub fn new(origin: Nanos, drift_ppm: i64) -> Clock {
        let rate_ppm = PPM.saturating_add_signed(drift_ppm);
        assert!(rate_ppm > 0, "the drift must leave the clock running");
        Clock { origin, rate_ppm }
    }

    pub fn read(&self, now: Nanos) -> Instant {
        // The time is split so that the products do not overflow within days of virtual time.
        let millions = now.0 / PPM;
        let rest = now.0 % PPM;
        let shown = millions * self.rate_ppm + rest * self.rate_ppm / PPM;
        Instant::from_ns(self.origin.0 + shown)
    }

    /// Virtual time that passes while the clock counts `span`.
    pub fn real_span(&self, span: Nanos) -> Nanos {
        Nanos(span.0 / self.rate_ppm * PPM + span.0 % self.rate_ppm * PPM / self.rate_ppm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_counts_more_time() {
        let clock = Clock::new(Nanos::secs(5), 100_000);
        assert_eq!(clock.read(Nanos::ZERO), Instant::from_ms(5_000));
        assert_eq!(clock.read(Nanos::secs(10)), Instant::from_ms(16_000));
        assert_eq!(clock.real_span(Nanos::secs(11)), Nanos::secs(10));
        let slow = Clock::new(Nanos::ZERO, -100_000);
        assert_eq!(slow.read(Nanos::secs(10)), Instant::from_ms(9_000));
    }
}
