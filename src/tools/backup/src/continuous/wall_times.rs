//! Translates between timestamps and wall time.
//!
//! Usually the physical part of a timestamp is the wall time. But timestamps never go back, so they
//! stay ahead for long after a clock that was ahead. The backup process records where the two
//! differ.
//!
//! So a time in `--at` means the wall time, even if a wrong clock has moved the timestamps. Only a
//! time just around their jump is refused.

use serde::{Deserialize, Serialize};

/// A reading that is predicted this well is not recorded.
const TOLERANCE_MS: u64 = 100;
/// A larger difference is due to a wrong clock, and not to a restart of the scheduler.
const CLOCK_ERROR_MS: u64 = 5_000;

/// The time of timestamps and the wall time at one instant, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) timestamp_ms: u64,
    pub(crate) wall_ms: u64,
}

/// Readings in the order of their timestamps. Before the first one both times are equal, between
/// two they are interpolated, and after the last one they keep its difference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WallTimes(Vec<Reading>);

impl WallTimes {
    pub(crate) fn wall_ms(&self, timestamp_ms: u64) -> u64 {
        match self.around(timestamp_ms) {
            (None, _) => timestamp_ms,
            (Some(last), None) => last.wall_ms.saturating_add(timestamp_ms - last.timestamp_ms),
            (Some(before), Some(after)) => wall_ms_between(before, after, timestamp_ms),
        }
    }

    /// The time that timestamps had at this wall time. Around a step it errs towards the past, so
    /// that a restore does not bring back the mistake that it is meant to undo.
    pub(crate) fn timestamp_ms(&self, wall_ms: u64) -> u64 {
        let Some(index) = self.0.iter().rposition(|reading| reading.wall_ms <= wall_ms) else {
            let Some(first) = self.0.first() else { return wall_ms };
            return wall_ms.min(first.timestamp_ms.saturating_sub(1));
        };
        let before = self.0[index];
        let at_full_speed = before.timestamp_ms.saturating_add(wall_ms - before.wall_ms);
        let Some(after) = self.0.get(index + 1) else { return at_full_speed };
        if before.timestamp_ms > before.wall_ms && after.timestamp_ms == after.wall_ms {
            // Timestamps have advanced at half speed, and have caught up before the next reading.
            return wall_ms.max(before.timestamp_ms + (wall_ms - before.wall_ms) / 2);
        }
        let walls = [before.wall_ms, after.wall_ms];
        at_full_speed.min(interpolate(wall_ms, walls, [before.timestamp_ms, after.timestamp_ms]))
    }

    /// The two readings around this wall time, if a wrong clock has put the timestamps ahead at an
    /// unknown time between them.
    pub(crate) fn jump_around(&self, wall_ms: u64) -> Option<[Reading; 2]> {
        let mut pairs = self.0.windows(2).map(|pair| [pair[0], pair[1]]);
        pairs.find(|[before, after]| {
            (before.wall_ms + 1..after.wall_ms).contains(&wall_ms)
                && after.timestamp_ms - before.timestamp_ms
                    > after.wall_ms - before.wall_ms + CLOCK_ERROR_MS
        })
    }

    /// Whether a wrong clock had moved the timestamps of that time.
    pub(crate) fn has_clock_error(&self, timestamp_ms: u64) -> bool {
        let (Some(before), after) = self.around(timestamp_ms) else { return false };
        let is_off = |one: Reading| one.timestamp_ms.abs_diff(one.wall_ms) > CLOCK_ERROR_MS;
        is_off(before) || after.is_some_and(is_off)
    }

    /// Records a reading, unless it is predicted. Predictions were right up to `checked_ms`.
    pub(crate) fn record(&mut self, checked_ms: u64, reading: Reading) {
        let error_ms = self.wall_ms(reading.timestamp_ms).abs_diff(reading.wall_ms);
        // Once both times agree again, no small difference may remain.
        let tolerance_ms = if reading.timestamp_ms == reading.wall_ms { 0 } else { TOLERANCE_MS };
        if error_ms > tolerance_ms {
            if checked_ms > 0 {
                self.push(Reading { timestamp_ms: checked_ms, wall_ms: self.wall_ms(checked_ms) });
            }
            self.push(reading);
        }
    }

    /// Drops the readings that no time from `timestamp_ms` on needs.
    pub(crate) fn forget_before(&mut self, timestamp_ms: u64) {
        let earlier = self.0.partition_point(|reading| reading.timestamp_ms <= timestamp_ms);
        self.0.drain(..earlier.saturating_sub(1));
    }

    fn push(&mut self, reading: Reading) {
        if self.0.last().is_some_and(|last| last.timestamp_ms >= reading.timestamp_ms) {
            return;
        }
        // Timestamps that are ahead advance at a constant rate, which two readings describe.
        if let [.., before, last] = self.0[..]
            && wall_ms_between(before, reading, last.timestamp_ms).abs_diff(last.wall_ms)
                <= TOLERANCE_MS / 4
        {
            self.0.pop();
        }
        self.0.push(reading);
    }

    /// The last reading at or before this time, and the one that follows it.
    fn around(&self, timestamp_ms: u64) -> (Option<Reading>, Option<Reading>) {
        match self.0.iter().rposition(|reading| reading.timestamp_ms <= timestamp_ms) {
            Some(index) => (Some(self.0[index]), self.0.get(index + 1).copied()),
            None => (None, self.0.first().copied()),
        }
    }
}

fn wall_ms_between(before: Reading, after: Reading, timestamp_ms: u64) -> u64 {
    let timestamps = [before.timestamp_ms, after.timestamp_ms];
    interpolate(timestamp_ms, timestamps, [before.wall_ms, after.wall_ms])
}

/// The value that lies between the ends of `to` as `value` does between those of `from`.
fn interpolate(value: u64, from: [u64; 2], to: [u64; 2]) -> u64 {
    let [from_start, from_end] = from.map(|end| end as f64);
    let [to_start, to_end] = to.map(|end| end as f64);
    let fraction = (value as f64 - from_start) / (from_end - from_start);
    (to_start + fraction * (to_end - to_start)).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// Timestamps step an hour ahead at noon, and then advance at half speed until they are right.
    fn timestamp_at(wall_ms: u64) -> u64 {
        if wall_ms < NOON { wall_ms } else { wall_ms.max(NOON + HOUR + (wall_ms - NOON) / 2) }
    }

    #[test]
    fn a_time_gets_no_later_timestamp_while_those_of_a_new_leader_catch_up() {
        let ahead = Reading { timestamp_ms: NOON + 1000, wall_ms: NOON };
        let times =
            WallTimes(vec![ahead, Reading { timestamp_ms: NOON + 4000, wall_ms: NOON + 4000 }]);
        let found = [1000, 2000, 3000].map(|ms| times.timestamp_ms(NOON + ms) - NOON);
        assert_eq!(found, [1500, 2000, 3000]);
    }

    #[test]
    fn wall_times_are_found_before_during_and_after_a_clock_error() {
        let mut times = WallTimes::default();
        let mut checked_ms = 0;
        for wall_ms in (NOON - HOUR..NOON + 3 * HOUR).step_by(4000) {
            let timestamp_ms = timestamp_at(wall_ms);
            times.record(checked_ms, Reading { timestamp_ms, wall_ms });
            checked_ms = timestamp_ms;
        }
        assert_eq!(times.0.len(), 3, "{times:?}");
        for wall_ms in [NOON - 5000, NOON - 1000, NOON + 1000, NOON + HOUR, NOON + 2 * HOUR + 500] {
            assert_eq!(times.timestamp_ms(wall_ms), timestamp_at(wall_ms));
        }
        assert_eq!(times.wall_ms(timestamp_at(NOON + HOUR)), NOON + HOUR);
        let errors = [NOON - 5000, NOON + HOUR, NOON + 3 * HOUR];
        assert_eq!(errors.map(|ms| times.has_clock_error(timestamp_at(ms))), [false, true, false]);
    }
}
