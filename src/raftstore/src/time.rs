//! Readings of a monotonic clock. The code that runs the store takes them and passes them in.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A tick that never comes.
pub(crate) const NEVER: u64 = u64::MAX;

/// Nanoseconds since an arbitrary origin of this process, including those in which the machine was
/// suspended. Never goes backwards; not comparable between machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    pub const ZERO: Instant = Instant(0);
    pub const MAX: Instant = Instant(u64::MAX);

    pub const fn from_ns(ns: u64) -> Instant {
        Instant(ns)
    }

    pub const fn from_ms(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    pub const fn ns(self) -> u64 {
        self.0
    }

    /// Time from `earlier` to this; zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    /// Saturates after 584 years.
    fn add(self, duration: Duration) -> Instant {
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Instant(self.0.saturating_add(ns))
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    /// Saturates at the origin.
    fn sub(self, duration: Duration) -> Instant {
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Instant(self.0.saturating_sub(ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        let at = Instant::from_ms(5);
        assert_eq!(at + Duration::from_millis(2), Instant::from_ms(7));
        assert_eq!(at - Duration::from_millis(9), Instant::ZERO);
        assert_eq!(at.since(Instant::from_ms(3)), Duration::from_millis(2));
        assert_eq!(at.since(Instant::from_ms(9)), Duration::ZERO);
        assert_eq!(Instant::from_ns(u64::MAX) + Duration::MAX, Instant::from_ns(u64::MAX));
    }
}
