//! The cluster's time at a store, by which raw values expire.
//!
//! The scheduler tells the time in its answer to each heartbeat. In between, and while no scheduler
//! answers, it runs with the store's monotonic clock. The store's wall clock plays no part. Before
//! the first answer the time is unknown, and requests that depend on it have to be repeated.

use std::sync::atomic::{AtomicI64, Ordering};

use proto::pdpb::ClusterTime;

use crate::raw_value::UnixMs;
use crate::time::Instant;

/// The offset of a clock that has not been set.
const UNKNOWN: i64 = i64::MIN;

/// The present. The bounds differ only while the scheduler expects its time to move ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeBounds {
    /// Values have expired if their expiry is not after this.
    pub earliest: UnixMs,
    /// The time to live of a new value counts from here.
    pub latest: UnixMs,
}

impl TimeBounds {
    pub fn exactly(now: UnixMs) -> TimeBounds {
        TimeBounds { earliest: now, latest: now }
    }

    /// The expiry of a value that is written now; `None` for a time to live of 0.
    pub fn expiry_after(self, ttl_seconds: u64) -> Option<UnixMs> {
        self.latest.after_seconds(ttl_seconds)
    }
}

/// One task sets the clock, and all threads read it without a lock.
#[derive(Debug)]
pub struct ClusterClock {
    /// How far each bound is ahead of the monotonic clock.
    earliest_offset_ms: AtomicI64,
    latest_offset_ms: AtomicI64,
}

impl Default for ClusterClock {
    fn default() -> ClusterClock {
        ClusterClock { earliest_offset_ms: UNKNOWN.into(), latest_offset_ms: UNKNOWN.into() }
    }
}

impl ClusterClock {
    /// The time at a reading of the monotonic clock; `None` until the scheduler has told it.
    pub fn at(&self, now: Instant) -> Option<TimeBounds> {
        let bound = |offset_ms: &AtomicI64| match offset_ms.load(Ordering::Relaxed) {
            UNKNOWN => None,
            offset_ms => Some(UnixMs(ms(now).saturating_add_signed(offset_ms))),
        };
        let earliest = bound(&self.earliest_offset_ms)?;
        Some(TimeBounds { earliest, latest: bound(&self.latest_offset_ms)?.max(earliest) })
    }

    /// Takes a time that the scheduler has read between `sent` and `received`. The clock moves only
    /// as far as that proves it wrong, so a slow answer does not set it back.
    pub fn set(&self, told: ClusterTime, sent: Instant, received: Instant) {
        if told.earliest_ms == 0 {
            return;
        }
        let offset_at = |at| told.earliest_ms.wrapping_sub(ms(at)).cast_signed();
        let known_ms = self.earliest_offset_ms.load(Ordering::Relaxed);
        // Both clocks are cut to milliseconds.
        let offset_ms = known_ms.min(offset_at(sent).saturating_add(1)).max(offset_at(received));
        let lag_ms = told.latest_ms.saturating_sub(told.earliest_ms);
        self.latest_offset_ms.store(offset_ms.saturating_add_unsigned(lag_ms), Ordering::Relaxed);
        self.earliest_offset_ms.store(offset_ms, Ordering::Relaxed);
    }
}

fn ms(instant: Instant) -> u64 {
    instant.ns() / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(clock: &ClusterClock, time_ms: u64, sent_ms: u64, received_ms: u64) {
        let told = ClusterTime { earliest_ms: time_ms, latest_ms: time_ms };
        clock.set(told, Instant::from_ms(sent_ms), Instant::from_ms(received_ms));
    }

    fn time_ms(clock: &ClusterClock, now_ms: u64) -> Option<u64> {
        clock.at(Instant::from_ms(now_ms)).map(|time| time.earliest.0)
    }

    #[test]
    fn the_time_is_unknown_until_it_is_told_and_then_runs_without_the_scheduler() {
        let clock = ClusterClock::default();
        set(&clock, 0, 10, 20);
        assert_eq!(time_ms(&clock, 20), None);
        set(&clock, 50_000, 30, 40);
        set(&clock, 0, 50, 60);
        assert_eq!(time_ms(&clock, 9040), Some(59_000));
    }

    #[test]
    fn a_slow_answer_does_not_move_the_time_but_a_step_does() {
        let clock = ClusterClock::default();
        set(&clock, 50_000, 0, 0);
        set(&clock, 52_000, 1000, 4000);
        assert_eq!(time_ms(&clock, 4000), Some(54_000));
        set(&clock, 90_000, 5000, 5010);
        assert_eq!(time_ms(&clock, 5010), Some(90_000));
        set(&clock, 20_000, 6000, 6010);
        assert_eq!(time_ms(&clock, 6010), Some(20_011));
    }

    #[test]
    fn a_new_value_lives_from_the_latest_time() {
        let clock = ClusterClock::default();
        let told = ClusterTime { earliest_ms: 50_000, latest_ms: 90_000 };
        clock.set(told, Instant::ZERO, Instant::ZERO);
        let time = clock.at(Instant::from_ms(5)).unwrap();
        assert_eq!((time.earliest, time.expiry_after(2)), (UnixMs(50_005), Some(UnixMs(92_005))));
    }
}
