//! The monotonic clock of a process, with its own origin and a constant drift. It can stand still,
//! like that of a paused virtual machine.

use super::time::Nanos;
use raftstore::Instant;

const PPM: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The clock's reading at the start of the run.
    origin: Nanos,
    /// Nanoseconds that the clock counts per million of virtual time.
    rate_ppm: u64,
    /// Since when the clock stands still.
    stopped_at: Option<Nanos>,
    /// The virtual time for which it has stood still before.
    missed: Nanos,
}

impl Clock {
    /// Creates a clock that runs `drift_ppm` parts per million fast, or slow if negative.
    pub fn new(origin: Nanos, drift_ppm: i64) -> Clock {
        let rate_ppm = PPM.saturating_add_signed(drift_ppm);
        assert!(rate_ppm > 0, "the drift must leave the clock running");
        Clock { origin, rate_ppm, stopped_at: None, missed: Nanos::ZERO }
    }

    pub fn stop(&mut self, now: Nanos) {
        self.stopped_at.get_or_insert(now);
    }

    /// Goes on from where the clock has stopped, if it has.
    pub fn resume(&mut self, now: Nanos) {
        if let Some(stopped_at) = self.stopped_at.take() {
            self.missed += now.saturating_sub(stopped_at);
        }
    }

    pub fn read(&self, now: Nanos) -> Instant {
        let now = self.stopped_at.unwrap_or(now).saturating_sub(self.missed);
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

    #[test]
    fn a_stopped_clock_misses_the_time_until_it_resumes() {
        let mut clock = Clock::new(Nanos::ZERO, 0);
        clock.stop(Nanos::secs(2));
        assert_eq!(clock.read(Nanos::secs(5)), Instant::from_ms(2_000));
        clock.resume(Nanos::secs(7));
        assert_eq!(clock.read(Nanos::secs(8)), Instant::from_ms(3_000));
    }
}
