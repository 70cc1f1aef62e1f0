//! A server's wall clock for its metrics: what it reads, and when it was last set.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::time::Instant;

const READ_INTERVAL: Duration = Duration::from_secs(10);
/// A clock that differs by more from the expected reading was set.
const STEP_MIN: Duration = Duration::from_secs(2);

pub(crate) struct ClockWatch {
    started: Instant,
    last: Mutex<Reading>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    pub(crate) uptime: Duration,
    pub(crate) unix_time: Duration,
    /// Time since the clock was set, at most the uptime.
    pub(crate) steady: Duration,
}

impl Reading {
    fn next(self, uptime: Duration, unix_time: Duration) -> Reading {
        let passed = uptime.saturating_sub(self.uptime);
        let was_set = unix_time.abs_diff(self.unix_time + passed) > STEP_MIN;
        let steady = if was_set { Duration::ZERO } else { self.steady + passed };
        Reading { uptime, unix_time, steady }
    }
}

impl ClockWatch {
    /// Must be called within a runtime.
    pub(crate) fn start() -> Arc<ClockWatch> {
        let watch = Arc::new(ClockWatch { started: Instant::now(), last: Mutex::default() });
        let weak = Arc::downgrade(&watch);
        tokio::spawn(async move {
            while weak.upgrade().map(|watch| watch.read()).is_some() {
                tokio::time::sleep(READ_INTERVAL).await;
            }
        });
        watch
    }

    pub(crate) fn read(&self) -> Reading {
        let mut last = self.last.lock();
        *last = last.next(self.started.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default());
        *last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_in_both_directions_are_noticed() {
        let mut last = Reading::default();
        let steady = [(0, 100), (10, 111), (20, 500), (30, 510), (40, 140)].map(|(up, unix)| {
            last = last.next(Duration::from_secs(up), Duration::from_secs(unix));
            last.steady.as_secs()
        });
        assert_eq!(steady, [0, 10, 0, 10, 0]);
    }
}
