//! The timestamp oracle (TSO). A timestamp has 46 bits of Unix milliseconds and an 18-bit counter,
//! and is larger than all before it, across restarts and clock jumps.
//!
//! - **Window.** The physical part of every timestamp is below a persisted limit. After a restart
//!   the oracle continues at that limit, so it cannot repeat a timestamp, whatever the clock says.
//! - **Clock.** Physical time follows the caller's clock but never goes back: while the clock is
//!   behind timestamps already handed out, physical time advances at half the clock's speed until
//!   the clock has caught up. It must not stand still, because the age of locks is measured with
//!   it.
//! - **Overflow.** More than 2^18 timestamps in one millisecond continue in the next one. The more
//!   a request asks for, the less it may get ahead of the clock: so nobody makes locks expire
//!   early, and small requests do not wait for large ones.
//!
//! Not implemented: timestamps local to a data centre (`dc_location`), suffix bits.

use proto::limits::{LOGICAL_BITS, TSO_COUNT_MAX};
use proto::pdpb;

use super::error::Error;
use super::record::{Change, Record};

/// How far ahead of the current time the persisted limit is set.
const TIMESTAMP_WINDOW_MS: u64 = 3000;
/// The window is extended when less than this is left.
const LOW_MS: u64 = 1500;

const LOGICAL_END: u64 = 1 << LOGICAL_BITS;
/// How far a request for few timestamps may get ahead of the clock.
const LEAD_MS_MAX: u64 = 100;
/// The longest step of the clock that advances physical time while that is ahead of the clock.
const STEP_MS_MAX: u64 = 1000;
/// The end of the time that timestamps can express, in Unix milliseconds (the year 4199).
const PHYSICAL_END_MS: u64 = 1 << (64 - LOGICAL_BITS);

/// A timestamp, or the largest of several that differ only in `logical`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    /// Unix milliseconds.
    pub physical_ms: u64,
    /// Below 2^18.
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
    /// Commit and apply [`super::Scheduler::extend_timestamps`], then try again.
    #[error("the durable timestamp window is used up")]
    WindowUsedUp,
    /// Try again in a millisecond.
    #[error("the timestamps of this millisecond are used up")]
    AwaitsClock,
    /// Try again when [`super::Scheduler::awaits_stores`] is over.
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

    /// The largest timestamp that may have been handed out, also by earlier leaders.
    pub(super) fn newest(&self) -> u64 {
        self.last.get()
    }

    /// The physical time of timestamps, for a reading of the caller's clock. What is compared with
    /// timestamps must be measured with this: the caller's clock may be far behind them.
    pub(super) fn time_ms(&self, now_ms: u64) -> u64 {
        self.clock.halves_at(now_ms) / 2
    }

    /// Sets the limit ahead of the current time.
    pub(super) fn extend(&mut self, now_ms: u64, change: &mut Change) -> Result<(), Error> {
        let end_ms = self.observe(now_ms)?.max(self.last.physical_ms) + TIMESTAMP_WINDOW_MS;
        if end_ms > self.durable_end_ms {
            change.put(Record::TimestampWindow(end_ms));
        }
        Ok(())
    }

    /// Extends the window if little of it is left.
    pub(super) fn maintain(&mut self, now_ms: u64, change: &mut Change) -> Result<(), Error> {
        if self.observe(now_ms)?.max(self.last.physical_ms) + LOW_MS > self.durable_end_ms {
            self.extend(now_ms, change)?;
        }
        Ok(())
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
mod tests;
