//! Filters the wall clock of a member. All decisions of the scheduler use the filtered time.
//!
//! A wrong time does lasting harm: timestamps never go back, and locks, barriers and old versions
//! that have expired stay so.
//!
//! - **Steps.** A *step* is a large change of the wall clock against the monotonic clock. The time
//!   ignores it and goes on at normal speed, until the step has lasted for a while. That is shorter
//!   if the stores' clocks confirm it, but not nil: they may run on the same machine.
//! - **Gaps.** A new leader whose time is far beyond the last timestamps cannot tell an outage from
//!   a wrong clock. It hands out no timestamps until the stores have told their time. If they are
//!   behind, it takes their time, and its own wall clock counts as having stepped. If they are
//!   silent, it trusts its clock: its records may be an old copy, whose time would repeat
//!   timestamps.
//! - **Idle leaders.** A leader tells the other members its time. For its successor that counts as
//!   the last timestamp, so an idle time is no gap.

/// Clocks agree if they differ by no more than this.
const TOLERANCE_MS: u64 = 5000;

/// Both clocks of a machine at one instant.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// Unix time.
    pub wall_ms: u64,
    /// The time since any fixed instant.
    pub monotonic_ms: u64,
}

impl Reading {
    /// How far a time is ahead of the monotonic clock.
    fn offset_of(self, time_ms: u64) -> i64 {
        time_ms.wrapping_sub(self.monotonic_ms).cast_signed()
    }
}

/// How long the filter waits. The simulator makes these short.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    /// A step is followed after this time.
    pub step_ms: u64,
    /// A step that a majority of the stores confirms is followed after this time.
    pub confirmed_step_ms: u64,
    /// A new leader waits this long for the stores' time. It is below the wait for their
    /// checkpoints, after which the time decides how many ids are skipped.
    pub gap_ms: u64,
}

impl Default for Delays {
    fn default() -> Delays {
        Delays { step_ms: 600_000, confirmed_step_ms: 45_000, gap_ms: 4000 }
    }
}

/// What the filter has decided, for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The wall clock is so far ahead of the time, or behind if negative, and is not followed yet.
    StepIgnored { step_ms: i64 },
    /// The wall clock agrees with the time again.
    StepUndone,
    /// The time has moved to the wall clock.
    StepFollowed { step_ms: i64 },
    /// The time of a new leader has moved on from the last timestamps.
    GapClosed { gap_ms: i64 },
}

/// A time that is not trusted yet.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    /// How far it is ahead of the monotonic clock.
    offset_ms: i64,
    /// When it was first seen, by the monotonic clock.
    since_ms: u64,
}

/// The filter that the module header describes.
#[derive(Debug, Default)]
pub(crate) struct FilteredClock {
    pub(crate) delays: Delays,
    last_reading: Option<Reading>,
    /// How far the time is ahead of the monotonic clock.
    offset_ms: i64,
    /// The wall clock after a step.
    step: Option<Candidate>,
    /// The time of a new leader before it went back to the last timestamps.
    gap: Option<Candidate>,
}

impl FilteredClock {
    /// The time at a reading, in Unix milliseconds.
    pub(crate) fn time_ms(&self, reading: Reading) -> u64 {
        reading.monotonic_ms.saturating_add_signed(self.offset_ms)
    }

    /// How far the time may be behind while a new leader waits for the stores; otherwise 0.
    pub(crate) fn gap_ms(&self) -> u64 {
        self.gap.map_or(0, |gap| gap.offset_ms.abs_diff(self.offset_ms))
    }

    /// Goes back to the end of the last leader's timestamps if the time is far beyond it. Returns
    /// whether it did.
    pub(crate) fn begin_term(&mut self, window_end_ms: u64) -> bool {
        let Some(reading) = self.last_reading else { return false };
        if self.time_ms(reading) <= window_end_ms + TOLERANCE_MS {
            return false;
        }
        self.gap = Some(Candidate { offset_ms: self.offset_ms, since_ms: reading.monotonic_ms });
        self.offset_ms = reading.offset_of(window_end_ms);
        true
    }

    /// Lets the wait for the stores begin at this reading, if there is a gap.
    pub(crate) fn restart_wait(&mut self, reading: Reading) {
        if let Some(gap) = &mut self.gap {
            gap.since_ms = reading.monotonic_ms;
        }
    }

    /// Returns to the member's own time if its leadership has ended during a gap.
    pub(crate) fn end_term(&mut self) {
        if let Some(gap) = self.gap.take() {
            self.offset_ms = gap.offset_ms;
        }
    }

    /// Takes a reading. `stores` returns the wall time of every store, where it is known.
    pub(crate) fn observe(
        &mut self,
        reading: Reading,
        stores: impl FnOnce() -> Vec<Option<u64>>,
    ) -> Option<Event> {
        let is_first = self.last_reading.replace(reading).is_none();
        if let Some(gap) = self.gap {
            return self.close_gap(gap, reading, &stores());
        }
        let offset_ms = reading.offset_of(reading.wall_ms);
        if is_first || offset_ms.abs_diff(self.offset_ms) <= TOLERANCE_MS {
            self.offset_ms = offset_ms;
            return self.step.take().map(|_| Event::StepUndone);
        }
        let step_ms = offset_ms.saturating_sub(self.offset_ms);
        let known = self.step.filter(|step| step.offset_ms.abs_diff(offset_ms) <= TOLERANCE_MS);
        let Some(step) = known else {
            self.step = Some(Candidate { offset_ms, since_ms: reading.monotonic_ms });
            return Some(Event::StepIgnored { step_ms });
        };
        let age_ms = reading.monotonic_ms.saturating_sub(step.since_ms);
        let agrees = |store_ms: u64| store_ms.abs_diff(reading.wall_ms) <= TOLERANCE_MS;
        let is_confirmed =
            age_ms >= self.delays.confirmed_step_ms && is_majority(&stores(), agrees);
        if !is_confirmed && age_ms < self.delays.step_ms {
            return None;
        }
        self.offset_ms = offset_ms;
        self.step = None;
        Some(Event::StepFollowed { step_ms })
    }

    /// Ends the gap once enough stores have told their time, or the wait is over. The time moves on
    /// to the stores' median if that is behind the member's own time, and else to the own time.
    fn close_gap(
        &mut self,
        gap: Candidate,
        reading: Reading,
        stores: &[Option<u64>],
    ) -> Option<Event> {
        let own_ms = reading.monotonic_ms.saturating_add_signed(gap.offset_ms);
        let is_behind = |store_ms: u64| store_ms < own_ms.saturating_sub(TOLERANCE_MS);
        let is_decided = is_majority(stores, is_behind)
            || is_majority(stores, |store_ms| !is_behind(store_ms))
            || stores.iter().all(Option::is_some);
        if !is_decided && reading.monotonic_ms < gap.since_ms + self.delays.gap_ms {
            return None;
        }
        let mut known: Vec<u64> = stores.iter().flatten().copied().collect();
        known.sort_unstable();
        let time_ms = match known.get(known.len() / 2) {
            Some(&median_ms) if is_behind(median_ms) => median_ms,
            _ => own_ms,
        };
        let gap_ms = time_ms.saturating_sub(self.time_ms(reading)).cast_signed();
        self.offset_ms += gap_ms;
        self.gap = None;
        Some(Event::GapClosed { gap_ms })
    }
}

/// Whether the times of a majority of the stores are known and meet a condition.
fn is_majority(stores: &[Option<u64>], holds: impl Fn(u64) -> bool) -> bool {
    2 * stores.iter().flatten().filter(|time_ms| holds(**time_ms)).count() > stores.len()
}

#[cfg(test)]
mod tests;
