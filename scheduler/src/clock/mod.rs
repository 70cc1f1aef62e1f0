//! Keeps the *cluster's time*. All decisions of the scheduler use it, and raw values expire by it.
//!
//! A wrong time does lasting harm: timestamps never go back, and values, locks, barriers and old
//! versions that have expired stay so. Therefore the time runs with the leader's monotonic clock,
//! and moves only to where the wall clocks of a majority of the stores are.
//!
//! - **Steps.** The time takes the leader's wall clock if most stores agree with that. Otherwise it
//!   moves only if most stores are on the same side of it. A large step must last for a while
//!   first, because all clocks may be on one machine. During a step ahead, stores are told both
//!   times, so that the values which they write meanwhile outlive the step.
//! - **New leaders.** A leader tells the other members its time, and they keep it running. So a
//!   successor goes on at once, whatever its wall clock shows.
//! - **Starts.** A leader that was told no time asks the stores, and takes the time on which a
//!   majority agrees. If none does within a wait, it takes the earliest clock, and tells the stores
//!   the latest one too. With fewer than two clocks it tells them nothing.
//! - **Gaps.** If the wall clock of such a leader is far beyond the last timestamps, it hands out
//!   none during that wait. If the stores stay silent, timestamps then follow its own clock: its
//!   records may be an old copy, whose time would repeat timestamps.

mod store_clocks;

use std::ops::RangeInclusive;

use proto::catch_ups::timestamp_ms_at;
use proto::flotillapb::CatchUp;
use proto::pdpb::ClusterTime;

use self::store_clocks::StoreClocks;

/// Clocks agree if they differ by no more than this, which includes the delay of a heartbeat.
const AGREEMENT_MS: u64 = 500;
/// A step up to this size is followed as soon as most stores agree with it, and is not logged.
const SMALL_STEP_MS: u64 = 5000;
/// A confirmed time is compared with the clocks at most this often, because that visits all stores.
const CHECK_INTERVAL_MS: u64 = 20;

/// Both clocks of a machine at one instant.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// Unix time.
    pub wall_ms: u64,
    /// The time since any fixed instant, including that in which the machine was suspended.
    pub monotonic_ms: u64,
}

impl Reading {
    /// How far a time is ahead of the monotonic clock.
    fn offset_of(self, time_ms: u64) -> i64 {
        time_ms.wrapping_sub(self.monotonic_ms).cast_signed()
    }

    /// The wall clock, if it is close to a store's time; otherwise that time. A heartbeat may have
    /// waited for this leader's election, and then shows a time that is seconds behind.
    fn refine(self, store_ms: u64) -> u64 {
        let close = store_ms.saturating_sub(AGREEMENT_MS)..=store_ms + SMALL_STEP_MS;
        if close.contains(&self.wall_ms) { self.wall_ms } else { store_ms }
    }
}

/// How long the filter waits. The simulator makes these short.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    /// A step of most clocks is followed after this time.
    pub step_ms: u64,
    /// A new leader waits this long for the stores' time. It is below the wait for their
    /// checkpoints, after which the time decides how many ids are skipped.
    pub gap_ms: u64,
}

impl Default for Delays {
    fn default() -> Delays {
        Delays { step_ms: 45_000, gap_ms: 4000 }
    }
}

/// What the filter has decided, for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The wall clock is so far ahead of the time, or behind if negative.
    StepIgnored { step_ms: i64 },
    /// The wall clock agrees with the time again.
    StepUndone,
    /// The time has moved to that of most clocks.
    StepFollowed { step_ms: i64 },
    /// The time of a new leader has moved on from the last timestamps.
    GapClosed { gap_ms: i64 },
}

/// What the time rests on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Basis {
    /// Too few stores have told their time. No value may expire by it.
    #[default]
    Unconfirmed,
    /// The clocks that are known disagree, and the time is the earliest of them.
    EarliestClock,
    /// A majority has agreed on the time, under this leader or an earlier one.
    Majority,
}

/// A time that most clocks show, and that is not followed yet.
#[derive(Clone, Copy, Debug)]
struct Step {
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
    /// When the time was last compared with the clocks, by the monotonic clock.
    checked_ms: u64,
    /// How far the time is ahead of the monotonic clock.
    offset_ms: i64,
    basis: Basis,
    /// How far the time may still move ahead, by the clocks that are known.
    lag_ms: u64,
    step: Option<Step>,
    /// When this leader began to wait for the stores, by the monotonic clock.
    wait_began_ms: u64,
    /// The offset of a new leader before it went back to the last timestamps.
    offset_before_gap_ms: Option<i64>,
    /// The difference between the wall clock and the time that was last logged.
    logged_step_ms: Option<i64>,
}

impl FilteredClock {
    /// The time at a reading, in Unix milliseconds.
    pub(crate) fn time_ms(&self, reading: Reading) -> u64 {
        reading.monotonic_ms.saturating_add_signed(self.offset_ms)
    }

    /// The monotonic time between the last reading and this one.
    pub(crate) fn elapsed_ms(&self, reading: Reading) -> u64 {
        self.last_reading.map_or(0, |last| reading.monotonic_ms.saturating_sub(last.monotonic_ms))
    }

    /// How far the time may be behind while a new leader waits for the stores; otherwise 0.
    pub(crate) fn gap_ms(&self) -> u64 {
        self.offset_before_gap_ms.map_or(0, |own_ms| own_ms.abs_diff(self.offset_ms))
    }

    /// The time at the last reading, if a majority has agreed on it.
    pub(crate) fn confirmed_ms(&self) -> Option<u64> {
        let reading = self.last_reading.filter(|_| self.basis == Basis::Majority)?;
        Some(self.time_ms(reading))
    }

    /// The time at the last reading, as stores are told it.
    pub(crate) fn for_stores(&self) -> ClusterTime {
        let reading = self.last_reading.filter(|_| self.basis != Basis::Unconfirmed);
        let Some(reading) = reading else { return ClusterTime::default() };
        let earliest_ms = self.time_ms(reading);
        ClusterTime { earliest_ms, latest_ms: earliest_ms.saturating_add(self.lag_ms) }
    }

    /// Takes the confirmed time of a leader as that of the last reading.
    pub(crate) fn inherit(&mut self, time_ms: u64) {
        let Some(reading) = self.last_reading else { return };
        self.end_term();
        self.offset_ms = reading.offset_of(time_ms);
        self.basis = Basis::Majority;
        self.step = None;
    }

    /// Begins a leadership after timestamps that end at `window_end_ms`. Returns the time if it has
    /// gone back there. `catch_ups` tell how far timestamps are ahead of the time.
    pub(crate) fn begin_term(
        &mut self,
        window_end_ms: Option<u64>,
        catch_ups: &[CatchUp],
    ) -> Option<u64> {
        let reading = self.last_reading?;
        self.restart_wait(reading);
        let window_end_ms = window_end_ms?;
        let time_ms = self.time_ms(reading);
        let timestamp_ms = timestamp_ms_at(catch_ups, time_ms).unwrap_or(time_ms);
        if timestamp_ms.saturating_add(SMALL_STEP_MS) < window_end_ms {
            // The machine may have been paused since it was told the time.
            self.basis = Basis::Unconfirmed;
        }
        if self.basis == Basis::Majority || time_ms <= window_end_ms + SMALL_STEP_MS {
            return None;
        }
        self.offset_before_gap_ms = Some(self.offset_ms);
        self.offset_ms = reading.offset_of(window_end_ms);
        Some(window_end_ms)
    }

    /// Lets the wait for the stores begin at this reading.
    pub(crate) fn restart_wait(&mut self, reading: Reading) {
        self.wait_began_ms = reading.monotonic_ms;
    }

    /// Forgets what only a leader knows, and returns to the member's own time after a gap.
    pub(crate) fn end_term(&mut self) {
        self.end_gap_at_own_time();
        self.lag_ms = 0;
        if self.basis == Basis::EarliestClock {
            self.basis = Basis::Unconfirmed;
        }
    }

    /// Takes a reading. `stores` returns the wall time of every store, where it is known. It
    /// returns no stores for a member that follows, and before the cluster has regions.
    pub(crate) fn observe(
        &mut self,
        reading: Reading,
        stores: impl FnOnce() -> Vec<Option<u64>>,
    ) -> Option<Event> {
        if self.last_reading.replace(reading).is_none() {
            self.offset_ms = reading.offset_of(reading.wall_ms);
        }
        let is_due = reading.monotonic_ms >= self.checked_ms + CHECK_INTERVAL_MS;
        if self.basis == Basis::Majority && !is_due {
            return None;
        }
        self.checked_ms = reading.monotonic_ms;
        let stores = stores();
        let has_stores = !stores.is_empty();
        let clocks = StoreClocks::new(stores, reading.wall_ms);
        let event = match (self.basis == Basis::Majority, has_stores) {
            (true, true) => self.follow(reading, &clocks),
            (true, false) => None,
            (false, true) => self.establish(reading, &clocks),
            (false, false) => self.end_gap_at_own_time().or_else(|| self.follow(reading, &clocks)),
        };
        event.or_else(|| self.compare_wall_clock(reading))
    }

    /// Looks for a first time among the clocks of the stores.
    fn establish(&mut self, reading: Reading, clocks: &StoreClocks) -> Option<Event> {
        let is_narrow = |range: &RangeInclusive<u64>| range.end() - range.start() <= SMALL_STEP_MS;
        if let Some(agreed) = clocks.median_range().filter(is_narrow) {
            self.basis = Basis::Majority;
            self.lag_ms = 0;
            return self.move_to(reading, reading.refine(*agreed.start()));
        }
        if reading.monotonic_ms < self.wait_began_ms + self.delays.gap_ms {
            return None;
        }
        let Some(all) = clocks.full_range() else {
            self.basis = Basis::Unconfirmed;
            return self.end_gap_at_own_time();
        };
        self.basis = Basis::EarliestClock;
        let is_close = self.time_ms(reading).abs_diff(*all.start()) <= AGREEMENT_MS;
        let earliest_ms = if is_close { self.time_ms(reading) } else { *all.start() };
        let latest_ms = reading.refine(*all.end());
        self.lag_ms = latest_ms.saturating_sub(earliest_ms);
        self.move_to(reading, earliest_ms)
    }

    /// Moves the time to where most clocks are, at once or when the step has lasted.
    fn follow(&mut self, reading: Reading, clocks: &StoreClocks) -> Option<Event> {
        let time_ms = self.time_ms(reading);
        let earlier_step = self.step.take();
        self.lag_ms = 0;
        let target_ms = if clocks.most_agree_with(reading.wall_ms) {
            if reading.wall_ms.abs_diff(time_ms) <= SMALL_STEP_MS {
                return self.move_to(reading, reading.wall_ms);
            }
            reading.wall_ms
        } else {
            // Delayed heartbeats look like a small step of all stores, so every size has to last.
            let median = clocks.median_range()?;
            let nearest_ms = time_ms.clamp(*median.start(), *median.end());
            (nearest_ms.abs_diff(time_ms) > AGREEMENT_MS).then_some(nearest_ms)?
        };
        let offset_ms = reading.offset_of(target_ms);
        let step = earlier_step.filter(|step| step.offset_ms.abs_diff(offset_ms) <= SMALL_STEP_MS);
        let step = step.unwrap_or(Step { offset_ms, since_ms: reading.monotonic_ms });
        if reading.monotonic_ms >= step.since_ms + self.delays.step_ms {
            return self.move_to(reading, target_ms);
        }
        self.step = Some(step);
        self.lag_ms = target_ms.saturating_sub(time_ms);
        None
    }

    /// Sets the time, which also ends a gap.
    fn move_to(&mut self, reading: Reading, time_ms: u64) -> Option<Event> {
        let offset_ms = reading.offset_of(time_ms);
        let step_ms = offset_ms.saturating_sub(self.offset_ms);
        self.offset_ms = offset_ms;
        if self.offset_before_gap_ms.take().is_some() {
            return Some(Event::GapClosed { gap_ms: step_ms });
        }
        if step_ms.unsigned_abs() <= SMALL_STEP_MS {
            return None;
        }
        self.logged_step_ms = None;
        Some(Event::StepFollowed { step_ms })
    }

    fn end_gap_at_own_time(&mut self) -> Option<Event> {
        let own_ms = self.offset_before_gap_ms.take()?;
        let gap_ms = own_ms.saturating_sub(self.offset_ms);
        self.offset_ms = own_ms;
        Some(Event::GapClosed { gap_ms })
    }

    /// Reports each large difference between the wall clock and the time once, and then its end.
    fn compare_wall_clock(&mut self, reading: Reading) -> Option<Event> {
        if self.offset_before_gap_ms.is_some() {
            return None;
        }
        let step_ms = reading.offset_of(reading.wall_ms).saturating_sub(self.offset_ms);
        if step_ms.unsigned_abs() <= SMALL_STEP_MS {
            return self.logged_step_ms.take().map(|_| Event::StepUndone);
        }
        if self.logged_step_ms.is_some_and(|logged| logged.abs_diff(step_ms) <= SMALL_STEP_MS) {
            return None;
        }
        self.logged_step_ms = Some(step_ms);
        Some(Event::StepIgnored { step_ms })
    }
}

#[cfg(test)]
mod tests;
