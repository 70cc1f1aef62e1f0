//! The monotonic time that the core is given.

use crate::core::Instant;

/// Counts from its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(tokio::time::Instant);

impl Clock {
    pub(crate) fn start() -> Clock {
        Clock(tokio::time::Instant::now())
    }

    pub(crate) fn now(self) -> Instant {
        Instant(0) + self.0.elapsed()
    }

    pub(crate) fn sleep_until(self, until: Instant) -> tokio::time::Sleep {
        tokio::time::sleep_until(self.0 + until.since(Instant(0)))
    }
}
