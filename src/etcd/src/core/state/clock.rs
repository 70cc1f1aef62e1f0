//! The two clocks by which leases count. Neither runs faster than real time.
//!
//! A gateway's *contact time* runs while it reaches the log, so an outage or a pause takes little
//! from a lease. The *lease clock* is stored in the head. Each record has a *moment*, between the
//! arrival of its requests and its commit, and adds the time since the moment of the previous one.

use std::time::Duration;

use client::timestamp::physical_ms;

use super::record::Moment;
use super::view::View;
use crate::core::store::advance;

/// An outage, or a commit that stalls, counts as this much. A larger step of the timestamps may be
/// a jump, and does not count: each new leader of the schedulers skips at least 1.5 s.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Contact {
    /// When the gateway last knew the end of the log.
    last: Duration,
    /// The contact time then.
    counted: Duration,
}

impl Contact {
    pub(crate) fn new(now: Duration) -> Contact {
        Contact { last: now, counted: Duration::ZERO }
    }

    pub(crate) fn note(&mut self, now: Duration) {
        *self = Contact { last: now, counted: self.time(now) };
    }

    pub(crate) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last)
    }

    pub(crate) fn time(&self, now: Duration) -> Duration {
        self.counted + self.silence(now).min(CLOCK_STEP_MAX)
    }
}

impl View {
    /// The lease clock at a contact time.
    pub(crate) fn clock_ms_at(&self, time: Duration) -> u64 {
        self.head.clock_ms + self.last_moment().waited_ms(time)
    }

    pub(crate) fn last_moment(&self) -> LastMoment {
        LastMoment { timestamp: self.head.timestamp, stamped_by: self.stamped_by }
    }
}

/// The [`Moment`] of a record, as far as the next record needs it.
#[derive(Clone, Copy)]
pub(crate) struct LastMoment {
    pub(crate) timestamp: u64,
    pub(crate) stamped_by: Duration,
}

impl LastMoment {
    fn waited_ms(self, time: Duration) -> u64 {
        time.saturating_sub(self.stamped_by).as_millis() as u64
    }

    /// The moment at which a timestamp was allocated, between two contact times. Timestamps tell
    /// how long ago another gateway began its record, which no own clock does.
    pub(crate) fn next_of(self, timestamp: u64, asked: Duration, received: Duration) -> Moment {
        let step = physical_ms(timestamp).saturating_sub(physical_ms(self.timestamp));
        let step = if Duration::from_millis(step) <= CLOCK_STEP_MAX { step } else { 0 };
        let passed_ms = step.max(self.waited_ms(asked));
        // A gateway that was delayed may have a timestamp from before the previous record. If the
        // moment went back to it, the next record would count the time in between again.
        if timestamp < self.timestamp {
            let stamped_by = received.max(self.stamped_by);
            return Moment { timestamp: self.timestamp, stamped_by, passed_ms };
        }
        Moment { timestamp, stamped_by: received, passed_ms }
    }

    /// The moment of the contact time `now`, at which a timestamp has at most the given age. The
    /// fraction of a millisecond is left for the next record.
    pub(crate) fn next_at(self, now: Duration, timestamp: u64, age: Duration) -> Moment {
        let passed_ms = self.waited_ms(now);
        Moment {
            timestamp: advance(timestamp, age + Duration::from_millis(2)),
            stamped_by: self.stamped_by + Duration::from_millis(passed_ms),
            passed_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_delayed_gateway_makes_no_time_count_twice() {
        let start = Duration::from_millis(500);
        let mut last = LastMoment { timestamp: advance(0, start), stamped_by: start };
        let mut counted_ms = 0;
        for time in [200, 600].map(Duration::from_millis) {
            let moment = last.next_of(advance(0, time), time, time);
            counted_ms += moment.passed_ms;
            last = LastMoment { timestamp: moment.timestamp, stamped_by: moment.stamped_by };
        }
        assert_eq!(counted_ms, 100);
    }
}
