//! Decides what the catalogue says about time: the wall time of timestamps, and the outages that
//! retention does not count. It trusts only the follower's monotonic clock.

use std::time::Duration;

use admin::Clock;
use client::core::txn::physical_ms;
use proto::flotillapb::HistoryResponse;

use crate::continuous::catalogue::{Catalogue, Outage};
use crate::continuous::wall_times::Reading;
use crate::format::Period;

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
}

impl Timekeeper {
    /// `last_moment` is the end of the files that exist.
    pub(super) fn new(clock: &dyn Clock, last_moment: u64) -> Timekeeper {
        Timekeeper { last: None, checked_ms: physical_ms(last_moment), written_at: clock.now() }
    }

    /// Reads the clocks, right after the scheduler has answered. If its wall clock and that of the
    /// follower disagree, the one is believed that has not stepped.
    pub(super) fn observe(&mut self, clock: &dyn Clock, history: &HistoryResponse) {
        let now = clock.now();
        let own_ms = clock.wall_ms();
        let expected_ms = match self.last {
            Some((reading, at)) => reading.wall_ms.saturating_add((now - at).as_millis() as u64),
            None => history.timestamp_ms,
        };
        let prefers_own = own_ms.abs_diff(history.wall_ms) > AGREEMENT_MS
            && own_ms.abs_diff(expected_ms) < history.wall_ms.abs_diff(expected_ms);
        let wall_ms = if prefers_own { own_ms } else { history.wall_ms };
        self.last = Some((Reading { timestamp_ms: history.timestamp_ms, wall_ms }, now));
    }

    pub(super) fn record_wall_time(&mut self, catalogue: &mut Catalogue) {
        if let Some((reading, _)) = self.last {
            catalogue.wall_times.record(self.checked_ms, reading);
            self.checked_ms = reading.timestamp_ms;
        }
    }

    /// Records the part of a period that does not count as covered.
    pub(super) fn record_period(
        &mut self,
        catalogue: &mut Catalogue,
        period: Period,
        is_restorable: bool,
        now: Duration,
    ) {
        let elapsed_ms = (now - self.written_at).as_millis() as u64;
        self.written_at = now;
        let length_ms = physical_ms(period.up_to - period.after) + 1;
        let covered_ms = elapsed_ms.min(COVERED_MS_MAX);
        if !is_restorable {
            catalogue.add_outage(Outage { until: period.up_to, ms: length_ms });
        } else if length_ms > covered_ms + JITTER_MS {
            catalogue.add_outage(Outage { until: period.up_to, ms: length_ms - covered_ms });
        }
    }
}
