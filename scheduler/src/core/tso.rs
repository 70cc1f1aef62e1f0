//! The timestamp oracle (TSO). A timestamp has 46 bits of Unix milliseconds and an 18-bit counter,
//! and is larger than all before it, across restarts and clock jumps.
//!
//! - **Window.** The physical part of every timestamp is below a persisted limit. After a restart
//!   the oracle continues at that limit, so it cannot repeat a timestamp, whatever the clock says.
//!   The limit is raised ahead of time only while timestamps are in use, so an idle cluster writes
//!   nothing. The first request after a pause waits for one commit.
//! - **Clock.** Physical time follows the caller's clock but never goes back: while the clock is
//!   behind timestamps already handed out, physical time advances at half the clock's speed until
//!   the clock has caught up. It must not stand still, because the age of locks is measured with
//!   it. The caller has removed brief steps from that clock (`crate::clock`).
//! - **Overflow.** More than 2^18 timestamps in one millisecond continue in the next one. The more
//!   a request asks for, the less it may get ahead of the clock: so nobody makes locks expire
//!   early, and small requests do not wait for large ones.
//!
//! Timestamps local to a data centre (`dc_location`) and suffix bits are not implemented.

use proto::flotillapb::{CatchUp, Registrations};
use proto::limits::{LOGICAL_BITS, TSO_COUNT_MAX};
use proto::{catch_ups, pdpb};

use super::error::Error;
use super::record::{Change, Record};

/// How far ahead of the current time the persisted limit is set.
const TIMESTAMP_WINDOW_MS: u64 = 3000;
/// The window is extended when less than this is left.
const LOW_MS: u64 = 1500;
/// Timestamps are in use for this long after a request.
const IN_USE_MS: u64 = 1500;

const LOGICAL_END: u64 = 1 << LOGICAL_BITS;
/// How far a request for few timestamps may get ahead of the clock.
const LEAD_MS_MAX: u64 = 100;
/// The longest step of the clock that advances physical time while that is ahead of the clock.
const STEP_MS_MAX: u64 = 1000;
/// The end of the time that timestamps can express, in Unix milliseconds (the year 4199).
const PHYSICAL_END_MS: u64 = 1 << (64 - LOGICAL_BITS);
/// Reports of later times (the year 2527) are faulty.
pub(crate) const TIME_MS_MAX: u64 = 1 << 44;

/// A timestamp, or the largest of several that differ only in `logical`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    /// Unix milliseconds.
    pub physical_ms: u64,
    /// The counter within the millisecond, below 2^18.
    pub logical: u64,
}

impl Timestamp {
    /// The timestamp as one number, as transactions use it.
    pub fn get(self) -> u64 {
        self.physical_ms << LOGICAL_BITS | self.logical
    }
}

impl From<Timestamp> for pdpb::Timestamp {
    fn from(timestamp: Timestamp) -> Self {
        Self {
            physical: timestamp.physical_ms as i64,
            logical: timestamp.logical as i64,
            suffix_bits: 0,
        }
    }
}

/// Why no timestamp was allocated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimestampError {
    /// The caller must commit and apply [`crate::core::Scheduler::extend_timestamps`], then try
    /// again.
    #[error("the durable timestamp window is used up")]
    WindowUsedUp,
    /// Try again in a millisecond.
    #[error("the timestamps of this millisecond are used up, or the time is not known yet")]
    AwaitsClock,
    /// Try again when [`crate::core::Scheduler::awaits_stores`] is over.
    #[error("the stores have not reported their checkpoints yet")]
    AwaitsStores,
    #[error(transparent)]
    Invalid(#[from] Error),
}

/// Follows the caller's clock, but never backwards.
#[derive(Debug, Default)]
struct ForwardClock {
    /// Last reading of the caller's clock.
    seen_ms: u64,
    /// The time in half milliseconds.
    time_halves: u64,
}

impl ForwardClock {
    fn observe(&mut self, now_ms: u64) -> u64 {
        self.time_halves = self.halves_at(now_ms);
        self.seen_ms = now_ms;
        self.time_halves / 2
    }

    /// The time for a reading of the caller's clock, in half milliseconds.
    fn halves_at(&self, now_ms: u64) -> u64 {
        let step_ms = now_ms.saturating_sub(self.seen_ms).min(STEP_MS_MAX);
        // If the clock is on time, `now_ms` is the maximum; if it is behind, time advances at half
        // speed.
        (self.time_halves + step_ms).max(now_ms.saturating_mul(2))
    }

    fn at_least(&mut self, time_ms: u64) {
        self.time_halves = self.time_halves.max(time_ms * 2);
    }
}

/// Allocates timestamps. Invariant: `last.physical_ms < durable_end_ms` once any was handed out.
#[derive(Debug, Default)]
pub(super) struct TimestampOracle {
    clock: ForwardClock,
    last: Timestamp,
    durable_end_ms: u64,
    /// The time of the last request, whether or not the window had room for it.
    asked_ms: u64,
}

impl TimestampOracle {
    /// Applies a persisted window.
    pub(super) fn apply(&mut self, end_ms: u64) {
        self.durable_end_ms = self.durable_end_ms.max(end_ms);
    }

    pub(super) fn durable_end_ms(&self) -> u64 {
        self.durable_end_ms
    }

    /// Skips the rest of the window after a restart: the previous leader may have used it.
    pub(super) fn skip_window(&mut self) {
        self.skip_to(self.durable_end_ms);
    }

    /// Skips all timestamps before a time.
    pub(super) fn skip_to(&mut self, time_ms: u64) {
        self.clock.at_least(time_ms);
        if let Some(physical_ms) = time_ms.checked_sub(1) {
            self.last = self.last.max(Timestamp { physical_ms, logical: LOGICAL_END - 1 });
        }
    }

    /// Allocates `count` timestamps and returns the largest.
    pub(super) fn take(&mut self, count: u32, now_ms: u64) -> Result<Timestamp, TimestampError> {
        if count == 0 || count > TSO_COUNT_MAX {
            let reason = format!("must be between 1 and {TSO_COUNT_MAX}, not {count}");
            return Err(Error::invalid("count", reason).into());
        }
        let time_ms = self.observe(now_ms)?;
        self.asked_ms = time_ms;
        let count = u64::from(count);
        let next = if time_ms > self.last.physical_ms {
            Timestamp { physical_ms: time_ms, logical: count - 1 }
        } else if self.last.logical + count < LOGICAL_END {
            Timestamp { physical_ms: self.last.physical_ms, logical: self.last.logical + count }
        } else {
            Timestamp { physical_ms: self.last.physical_ms + 1, logical: count - 1 }
        };
        if next.physical_ms > time_ms + (LOGICAL_END / count).min(LEAD_MS_MAX) {
            return Err(TimestampError::AwaitsClock);
        }
        if next.physical_ms >= self.durable_end_ms {
            return Err(TimestampError::WindowUsedUp);
        }
        assert!(next > self.last, "timestamps only grow");
        self.last = next;
        Ok(next)
    }

    /// A timestamp above all earlier ones, for a record. It is not allocated before
    /// [`Self::use_up_to`].
    pub(super) fn peek(&self, now_ms: u64) -> u64 {
        (self.newest() + 1).max(self.time_ms(now_ms) << LOGICAL_BITS)
    }

    /// Allocates the timestamps up to this one for the records of `change`, which also extends the
    /// window over them.
    pub(super) fn use_up_to(
        &mut self,
        timestamp: u64,
        now_ms: u64,
        change: &mut Change,
    ) -> Result<(), Error> {
        self.observe(now_ms)?;
        let physical_ms = timestamp >> LOGICAL_BITS;
        self.last = self.last.max(Timestamp { physical_ms, logical: timestamp % LOGICAL_END });
        self.maintain(now_ms, change)
    }

    /// The largest timestamp that may have been handed out, also by earlier leaders.
    pub(super) fn newest(&self) -> u64 {
        self.last.get()
    }

    /// The physical time of timestamps, for a reading of the caller's clock. What is compared with
    /// timestamps must be measured with this: the caller's clock may be far behind them.
    pub(super) fn time_ms(&self, now_ms: u64) -> u64 {
        self.clock.halves_at(now_ms) / 2
    }

    /// Records that timestamps have left their course, if they have. Returns whether they have.
    pub(super) fn record_catch_up(&self, now_ms: u64, record: &mut Registrations) -> bool {
        let reading = CatchUp { wall_ms: now_ms, timestamp_ms: self.time_ms(now_ms) };
        catch_ups::record(&mut record.catch_ups, reading)
    }

    /// Sets the limit ahead of the current time.
    pub(super) fn extend(&mut self, now_ms: u64, change: &mut Change) -> Result<(), Error> {
        self.observe(now_ms)?;
        let end_ms = self.present_ms() + TIMESTAMP_WINDOW_MS;
        if end_ms > self.durable_end_ms {
            change.put(Record::TimestampWindow(end_ms));
        }
        Ok(())
    }

    /// Extends the window if little of it is left.
    pub(super) fn maintain(&mut self, now_ms: u64, change: &mut Change) -> Result<(), Error> {
        self.observe(now_ms)?;
        self.cover_present(change);
        Ok(())
    }

    /// Whether somebody has asked for timestamps lately.
    pub(super) fn is_in_use(&mut self, now_ms: u64) -> Result<bool, Error> {
        Ok(self.observe(now_ms)? < self.asked_ms + IN_USE_MS)
    }

    /// Does what [`Self::maintain`] does, as of the last reading of the clock. Returns the limit
    /// that holds after the change.
    pub(super) fn cover_present(&self, change: &mut Change) -> u64 {
        if self.present_ms() + LOW_MS <= self.durable_end_ms {
            return self.durable_end_ms;
        }
        let end_ms = self.present_ms() + TIMESTAMP_WINDOW_MS;
        change.puts.retain(|record| !matches!(record, Record::TimestampWindow(_)));
        change.put(Record::TimestampWindow(end_ms));
        end_ms
    }

    /// The physical time of the next timestamp, as of the last reading of the clock.
    fn present_ms(&self) -> u64 {
        (self.clock.time_halves / 2).max(self.last.physical_ms)
    }

    fn observe(&mut self, now_ms: u64) -> Result<u64, Error> {
        if now_ms >= PHYSICAL_END_MS / 2 {
            let reason = format!("the clock says {now_ms} ms, more than a timestamp can hold");
            return Err(Error::invalid("now_ms", reason));
        }
        Ok(self.clock.observe(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_700_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// An oracle and the window that it persisted.
    #[derive(Default)]
    struct Fixture {
        oracle: TimestampOracle,
        disk_ms: u64,
        last: u64,
    }

    impl Fixture {
        fn new() -> Self {
            let mut fixture = Self::default();
            fixture.extend(NOON);
            fixture
        }

        fn extend(&mut self, now_ms: u64) {
            let mut change = Change::default();
            self.oracle.extend(now_ms, &mut change).unwrap();
            for record in change.puts {
                let Record::TimestampWindow(end_ms) = record else { panic!("{record:?}") };
                self.disk_ms = end_ms;
                self.oracle.apply(end_ms);
            }
        }

        /// Allocates timestamps, extends the window when needed, and checks that all are new.
        fn take(&mut self, count: u32, now_ms: u64) -> Timestamp {
            let largest = match self.oracle.take(count, now_ms) {
                Ok(timestamp) => timestamp,
                Err(TimestampError::WindowUsedUp) => {
                    self.extend(now_ms);
                    self.oracle.take(count, now_ms).expect("there is a window now")
                }
                Err(error) => panic!("{error}"),
            };
            assert!(largest.logical + 1 >= u64::from(count) && largest.logical < LOGICAL_END);
            assert!(largest.physical_ms < self.disk_ms, "beyond what is durable");
            let smallest = largest.get() - u64::from(count - 1);
            assert!(smallest > self.last, "{smallest} after {}", self.last);
            self.last = largest.get();
            largest
        }

        fn restart(&mut self) {
            self.oracle = TimestampOracle::default();
            self.oracle.apply(self.disk_ms);
            self.oracle.skip_window();
        }
    }

    #[test]
    fn a_batch_is_contiguous_and_ends_at_the_one_returned() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.take(1, NOON), Timestamp { physical_ms: NOON, logical: 0 });
        assert_eq!(fixture.take(5, NOON), Timestamp { physical_ms: NOON, logical: 5 });
        assert_eq!(fixture.take(5, NOON + 1), Timestamp { physical_ms: NOON + 1, logical: 4 });
    }

    #[test]
    fn a_count_of_zero_or_beyond_a_millisecond_is_refused_with_the_limit() {
        let mut fixture = Fixture::new();
        for count in [0, TSO_COUNT_MAX + 1, u32::MAX] {
            let error = fixture.oracle.take(count, NOON).unwrap_err().to_string();
            assert_eq!(error, format!("count: must be between 1 and 262143, not {count}"));
        }
        fixture.take(TSO_COUNT_MAX, NOON);
    }

    #[test]
    fn the_logical_part_borrows_from_the_next_millisecond() {
        let mut fixture = Fixture::new();
        fixture.take(TSO_COUNT_MAX, NOON);
        let borrowed = fixture.take(TSO_COUNT_MAX, NOON);
        assert_eq!(borrowed.physical_ms, NOON + 1);
    }

    #[test]
    fn large_requests_wait_for_the_clock_and_small_ones_do_not_wait_for_them() {
        let mut fixture = Fixture::new();
        fixture.take(TSO_COUNT_MAX, NOON);
        for now_ms in NOON..NOON + 2 * TIMESTAMP_WINDOW_MS {
            assert_eq!(fixture.take(TSO_COUNT_MAX, now_ms).physical_ms, now_ms + 1);
            assert_eq!(
                fixture.oracle.take(TSO_COUNT_MAX, now_ms),
                Err(TimestampError::AwaitsClock)
            );
        }
        let now_ms = NOON + 2 * TIMESTAMP_WINDOW_MS - 1;
        assert_eq!(fixture.take(64, now_ms).physical_ms, now_ms + 2);
    }

    #[test]
    fn a_restart_goes_on_above_everything_handed_out_even_with_a_clock_behind() {
        let mut fixture = Fixture::new();
        for now_ms in [NOON, NOON + 10, NOON - HOUR, NOON - 2 * HOUR, NOON + HOUR, NOON] {
            fixture.take(100, now_ms);
            fixture.restart();
            assert_eq!(fixture.oracle.take(1, now_ms), Err(TimestampError::WindowUsedUp));
            fixture.take(1, now_ms);
        }
    }

    #[test]
    fn nothing_is_served_from_a_window_that_was_lost_before_it_was_durable() {
        let mut fixture = Fixture::new();
        fixture.take(1, NOON);
        let mut lost = Change::default();
        fixture.oracle.extend(NOON + 10_000, &mut lost).unwrap();
        assert!(!lost.is_empty());
        // The new window is decided but not applied, so it must not be used.
        let refused = fixture.oracle.take(1, NOON + 10_000);
        assert_eq!(refused, Err(TimestampError::WindowUsedUp));
        fixture.restart();
        fixture.take(1, NOON);
    }

    #[test]
    fn timestamps_grow_while_the_clock_jumps_ahead_and_back() {
        let mut fixture = Fixture::new();
        fixture.take(1, NOON);
        let ahead = fixture.take(1, NOON + HOUR).physical_ms;
        let back = fixture.take(1, NOON + 10).physical_ms;
        assert_eq!((ahead, back), (NOON + HOUR, NOON + HOUR));
        let mut later = 0;
        for step in 1..=100 {
            later = fixture.take(1, NOON + 10 + step * 100).physical_ms;
        }
        assert_eq!(later, NOON + HOUR + 5000, "half speed while ahead");
        assert_eq!(fixture.take(1, NOON + 3 * HOUR).physical_ms, NOON + 3 * HOUR, "caught up");
    }

    #[test]
    fn the_window_is_extended_before_it_is_used_up() {
        let mut fixture = Fixture::new();
        let mut change = Change::default();
        fixture.oracle.maintain(NOON + TIMESTAMP_WINDOW_MS - LOW_MS, &mut change).unwrap();
        assert!(change.is_empty());
        fixture.oracle.maintain(NOON + TIMESTAMP_WINDOW_MS - LOW_MS + 1, &mut change).unwrap();
        assert!(!change.is_empty());
    }

    #[test]
    fn a_clock_beyond_every_timestamp_is_an_error() {
        let mut fixture = Fixture::new();
        let taken = fixture.oracle.take(1, u64::MAX);
        assert!(matches!(taken, Err(TimestampError::Invalid(_))), "{taken:?}");
        fixture.take(1, NOON);
    }
}
