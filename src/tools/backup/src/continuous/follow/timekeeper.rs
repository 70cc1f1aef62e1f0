//! Decides what the catalogue says about time: the wall time of timestamps, and the outages that
//! retention does not count. It trusts only the backup process's monotonic clock.

use std::time::Duration;

use admin::Clock;
use client::timestamp::physical_ms;
use proto::flotillapb::HistoryResponse;

use super::gaps;
use crate::continuous::catalogue::{Catalogue, Outage};
use crate::continuous::wall_times::{Reading, WallTimes};
use crate::format::{Gap, Period};

/// Two wall clocks that differ by at most this agree.
const AGREEMENT_MS: u64 = 2_000;
/// A file covers at most this time. If it took longer, something was down.
const COVERED_MS_MAX: u64 = 10_000;
/// A period may exceed the time in which it was read by this much, without being an outage.
const JITTER_MS: u64 = 1_000;

#[derive(Clone, Copy)]
pub(super) struct Timekeeper {
    /// The last reading, and the monotonic time at which it was taken.
    last: Option<(Reading, Duration)>,
    /// The wall times in the catalogue are right up to this time of timestamps.
    checked_ms: u64,
    /// The monotonic time of the last file.
    written_at: Duration,
    step: Option<Step>,
}

/// The backup process's clock has stepped ahead, and was not believed. If the scheduler follows
/// later, as it does after its machine has slept, that clock was right all along.
#[derive(Clone, Copy)]
struct Step {
    /// The time of timestamps at the last reading before it.
    before_ms: u64,
    /// The first reading of the clock that has stepped.
    first: Reading,
    /// The time of timestamps at the last reading at which that clock was ahead.
    last_ms: u64,
    /// Whether the scheduler's clock has stepped too.
    is_confirmed: bool,
}

impl Timekeeper {
    /// `last_moment` is the end of the files that exist.
    pub(super) fn new(clock: &dyn Clock, last_moment: u64) -> Timekeeper {
        Timekeeper {
            last: None,
            checked_ms: physical_ms(last_moment),
            written_at: clock.now(),
            step: None,
        }
    }

    /// Reads the clocks, right after the scheduler has answered. If its wall clock and that of the
    /// backup process disagree, the one is believed that has not stepped.
    pub(super) fn observe(
        &mut self,
        clock: &dyn Clock,
        history: &HistoryResponse,
        known: &WallTimes,
    ) {
        let now = clock.now();
        let own_ms = clock.wall_ms();
        let expected_ms = match self.last {
            Some((reading, at)) => reading.wall_ms.saturating_add((now - at).as_millis() as u64),
            None => known.wall_ms(history.timestamp_ms),
        };
        let prefers_own = own_ms.abs_diff(history.wall_ms) > AGREEMENT_MS
            && own_ms.abs_diff(expected_ms) < history.wall_ms.abs_diff(expected_ms);
        let wall_ms = if prefers_own { own_ms } else { history.wall_ms };
        self.last = Some((Reading { timestamp_ms: history.timestamp_ms, wall_ms }, now));

        if own_ms > wall_ms + AGREEMENT_MS {
            self.on_own_clock_ahead(Reading {
                timestamp_ms: history.timestamp_ms,
                wall_ms: own_ms,
            });
        } else if let Some(step) = &mut self.step {
            let has_scheduler_followed = wall_ms > expected_ms + AGREEMENT_MS;
            if has_scheduler_followed {
                step.is_confirmed = true;
            } else if !step.is_confirmed {
                // The backup process's clock has gone back, so its step was wrong.
                self.step = None;
            }
        }
    }

    /// Begins or extends a [`Step`] with a reading of the backup process's clock that was not
    /// believed.
    fn on_own_clock_ahead(&mut self, own: Reading) {
        if let Some(step) = &mut self.step {
            step.last_ms = own.timestamp_ms;
        } else {
            self.step = Some(Step {
                before_ms: self.checked_ms,
                first: own,
                last_ms: own.timestamp_ms,
                is_confirmed: false,
            });
        }
    }

    /// Enters a confirmed step and the last reading into the catalogue.
    pub(super) fn record_wall_time(&mut self, catalogue: &mut Catalogue) {
        if let Some(step) = self.step.take_if(|step| step.is_confirmed) {
            catalogue.wall_times.record(step.before_ms, step.first);
            self.checked_ms = step.last_ms;
        }
        if let Some((reading, _)) = self.last {
            catalogue.wall_times.record(self.checked_ms, reading);
            self.checked_ms = reading.timestamp_ms;
        }
    }

    /// A file behind an unfinished copy is written. Its time is recorded when the copy ends.
    pub(super) fn skip_period(&mut self, now: Duration) {
        self.written_at = now;
    }

    /// Records the part of a period that does not count as covered.
    pub(super) fn record_period(
        &mut self,
        catalogue: &mut Catalogue,
        period: Period,
        gaps: &[Gap],
        now: Duration,
    ) {
        if period.up_to == period.after + 1 {
            // The file has a part of a large pass, whose time counts with its last file.
            return;
        }
        let elapsed_ms = (now - self.written_at).as_millis() as u64;
        self.written_at = now;
        let length_ms = physical_ms(period.up_to - period.after) + 1;
        let restorable_ms = gaps::restorable_ms(period, gaps);
        let covered_ms = elapsed_ms.min(COVERED_MS_MAX).min(restorable_ms);
        let outage_ms = length_ms - covered_ms;
        // However short it is, the time behind the last restorable moment must not make that old.
        let ends_in_gap = gaps.iter().any(|gap| gap.contains(period.up_to));
        if ends_in_gap || outage_ms > JITTER_MS {
            catalogue.add_outage(Outage { until: period.up_to, ms: outage_ms });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures::future::BoxFuture;
    use proto::limits::LOGICAL_BITS;

    use super::*;
    use crate::continuous::retention;
    use crate::format::{GapCause, KeyRange};

    const NOON: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// The backup process's clocks at some milliseconds after noon.
    struct Own {
        ms: u64,
        ahead_ms: u64,
    }

    impl Clock for Own {
        fn now(&self) -> Duration {
            Duration::from_millis(self.ms)
        }

        fn wall_ms(&self) -> u64 {
            NOON + self.ms + self.ahead_ms
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            unreachable!("a timekeeper does not wait")
        }
    }

    /// Runs a backup process. Its clock and the scheduler's are an hour ahead from these times on.
    fn follow(catalogue: &mut Catalogue, times: Range<u64>, own_from: u64, scheduler_from: u64) {
        let own = |ms| Own { ms, ahead_ms: if ms >= own_from { HOUR } else { 0 } };
        let mut timekeeper = Timekeeper::new(&own(times.start), NOON << LOGICAL_BITS);
        for ms in times.step_by(4000) {
            let wall_ms = NOON + ms + if ms >= scheduler_from { HOUR } else { 0 };
            let history = HistoryResponse { timestamp_ms: wall_ms, wall_ms, ..Default::default() };
            timekeeper.observe(&own(ms), &history, &catalogue.wall_times);
            timekeeper.record_wall_time(catalogue);
        }
    }

    /// The first moment that is kept after one file of nine seconds with these gaps.
    fn first_kept_ms(gaps: &[Range<u64>], keep_ms: u64) -> u64 {
        let moment = |ms: u64| (NOON + ms) << LOGICAL_BITS;
        let gap = |times: &Range<u64>| Gap {
            cause: GapCause::UnfinishedRestore,
            keys: KeyRange::default(),
            after: moment(times.start),
            up_to: moment(times.end),
        };
        let gaps: Vec<Gap> = gaps.iter().map(gap).collect();
        let period = Period { chain: 1, after: moment(0), up_to: moment(9_000) };
        let mut catalogue = Catalogue::default();
        let mut timekeeper = Timekeeper::new(&Own { ms: 0, ahead_ms: 0 }, period.after);
        timekeeper.record_period(&mut catalogue, period, &gaps, Duration::from_secs(9));
        let span = period.after..=period.up_to;
        physical_ms(retention::first_kept(&[span], &catalogue.outages, keep_ms)) - NOON
    }

    #[test]
    fn a_gap_within_a_file_makes_no_moment_old() {
        assert_eq!(first_kept_ms(&[], 100), 8_900);
        assert_eq!(first_kept_ms(&[1_000..5_000, 3_000..9_000], 100), 899);
        assert_eq!(first_kept_ms(&[8_500..8_700, 8_700..9_000], 100), 8_399);
        assert_eq!(first_kept_ms(&[2_000..4_000, 5_000..8_000], 3_000), 999);
    }

    #[test]
    fn writes_after_a_sleep_get_their_wall_time_once_the_scheduler_has_followed() {
        let mut catalogue = Catalogue::default();
        follow(&mut catalogue, 0..100_000, 20_000, 65_000);
        assert_eq!(catalogue.wall_times.timestamp_ms(NOON + HOUR + 30_000), NOON + 30_000);
        assert_eq!(catalogue.wall_times.timestamp_ms(NOON + HOUR + 90_000), NOON + HOUR + 90_000);
    }

    #[test]
    fn a_step_of_one_clock_is_not_believed_after_a_restart_either() {
        let mut catalogue = Catalogue::default();
        follow(&mut catalogue, 0..100_000, 20_000, u64::MAX);
        assert_eq!(catalogue, Catalogue::default());
        follow(&mut catalogue, 0..40_000, u64::MAX, 20_000);
        follow(&mut catalogue, 40_000..100_000, u64::MAX, 20_000);
        assert_eq!(catalogue.wall_times.wall_ms(NOON + HOUR + 90_000), NOON + 90_000);
    }
}
