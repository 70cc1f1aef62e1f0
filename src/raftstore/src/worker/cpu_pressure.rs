//! Tells whether a thread has to wait for a processor.
//!
//! Linux counts the time in which a thread could run but does not, whether other threads or a
//! container's quota are the cause. Without that count, processors are taken to be free.

use std::time::Duration;

use procfs::FromRead;
use procfs::process::Schedstat;

use crate::time::Instant;

/// The least time between two readings.
const INTERVAL: Duration = Duration::from_millis(50);
/// Processors are scarce if the thread has waited for one part in this many of the time.
const WAITING_PARTS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct CpuPressure {
    /// The time of the last reading, and how long the thread had waited until then.
    last: Option<(Instant, Duration)>,
    is_scarce: bool,
}

impl CpuPressure {
    /// All calls must come from the same thread.
    pub(super) fn is_scarce(&mut self, now: Instant) -> bool {
        self.update(now, || {
            Some(Schedstat::from_file("/proc/thread-self/schedstat").ok()?.run_delay)
        })
    }

    fn update(&mut self, now: Instant, waited_ns: impl FnOnce() -> Option<u64>) -> bool {
        if self.last.is_some_and(|(at, _)| now.since(at) < INTERVAL) {
            return self.is_scarce;
        }
        let waited = Duration::from_nanos(waited_ns().unwrap_or(0));
        self.is_scarce = self.last.replace((now, waited)).is_some_and(|(at, before)| {
            waited.saturating_sub(before) >= now.since(at) / WAITING_PARTS
        });
        self.is_scarce
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_waiting_since_the_last_reading_decides() {
        let mut pressure = CpuPressure::default();
        let mut is_scarce = |ms, waited_ms: Option<u64>| {
            pressure.update(Instant::from_ms(ms), || Some(waited_ms? * 1_000_000))
        };
        assert!(!is_scarce(1000, Some(900)), "the first reading has no interval");
        assert!(!is_scarce(1100, Some(909)));
        assert!(is_scarce(1200, Some(919)));
        assert!(is_scarce(1249, Some(919)), "the last reading still holds");
        assert!(!is_scarce(1250, Some(919)));
        assert!(!is_scarce(1300, None));
    }
}
