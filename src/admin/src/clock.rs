//! The time of administrative procedures: that of the machine, or a simulated one.

use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::BoxFuture;

/// A source of time.
pub trait Clock: Send + Sync {
    /// The time since some fixed moment. It never decreases.
    fn now(&self) -> Duration;

    /// Unix time in milliseconds. It may jump in both directions.
    fn wall_ms(&self) -> u64;

    /// Completes once `duration` has passed.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// The clocks of this machine. Sleeping needs a tokio runtime.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        #[expect(clippy::disallowed_methods, reason = "this is the real clock")]
        static FIRST_READING: LazyLock<Instant> = LazyLock::new(Instant::now);
        FIRST_READING.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}
