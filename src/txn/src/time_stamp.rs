//! Timestamps of the scheduler's oracle (TSO): the upper 46 bits are milliseconds since the Unix
//! epoch, the lower 18 a counter within the millisecond.

use std::fmt;

use proto::limits::LOGICAL_BITS;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimeStamp(u64);

impl TimeStamp {
    /// This timestamp means "none" in requests and records.
    pub const ZERO: Self = Self(0);
    /// A read at this timestamp sees the newest committed version.
    pub const MAX: Self = Self(u64::MAX);

    pub const fn new(ts: u64) -> Self {
        Self(ts)
    }

    /// `logical` must be below 2^18.
    pub const fn compose(physical_ms: u64, logical: u64) -> Self {
        assert!(logical < 1 << LOGICAL_BITS);
        Self((physical_ms << LOGICAL_BITS) | logical)
    }

    pub const fn get(self) -> u64 {
        self.0
    }

    /// Milliseconds since the Unix epoch.
    pub const fn physical_ms(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    pub const fn is_max(self) -> bool {
        self.0 == u64::MAX
    }

    /// The next timestamp; [`TimeStamp::MAX`] returns itself.
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The previous timestamp; zero returns itself.
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl From<u64> for TimeStamp {
    fn from(ts: u64) -> Self {
        Self(ts)
    }
}

impl fmt::Display for TimeStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for TimeStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_physical_part_is_what_lies_above_18_bits() {
        let ts = TimeStamp::compose(1_700_000_000_000, 5);
        assert_eq!(ts.physical_ms(), 1_700_000_000_000);
        assert_eq!(ts.get(), (1_700_000_000_000 << 18) + 5);
    }

    #[test]
    fn next_and_prev_saturate() {
        assert_eq!(TimeStamp::MAX.next(), TimeStamp::MAX);
        assert_eq!(TimeStamp::ZERO.prev(), TimeStamp::ZERO);
        assert_eq!(TimeStamp::new(7).next().prev(), TimeStamp::new(7));
    }
}
