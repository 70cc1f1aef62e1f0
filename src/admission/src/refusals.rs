//! Counts and logs refused connections and calls.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Refusals that are logged in one interval; further ones are only counted.
const LOGGED_MAX: u64 = 50;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Refusals {
    count: AtomicU64,
    /// The start of the current interval, and the count at that time.
    interval: Mutex<(Instant, u64)>,
    message: &'static str,
    log: slog::Logger,
}

impl Refusals {
    pub(crate) fn new(message: &'static str, log: slog::Logger) -> Arc<Refusals> {
        let interval = Mutex::new((Instant::now(), 0));
        Arc::new(Refusals { count: 0.into(), interval, message, log })
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, who: &dyn Display, what: &str, reason: &str) {
        let mut interval = self.interval.lock();
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        if interval.0.elapsed() >= LOG_INTERVAL {
            *interval = (Instant::now(), before);
        }
        if before - interval.1 < LOGGED_MAX {
            slog::warn!(self.log, "{}", self.message;
                "who" => %who, "what" => what, "reason" => reason, "refusals" => before + 1);
        }
    }
}
