//! The time of administrative procedures: that of the machine, or a simulated one.

use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::BoxFuture;

use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The first pause of a loop whose pauses grow.
const FIRST_PAUSE: Duration = Duration::from_millis(2);

/// A source of time.
pub trait Clock: Send + Sync {
    /// The time since some fixed moment. It never decreases.
    fn now(&self) -> Duration;

    /// Unix time in milliseconds. It may jump in both directions.
    fn wall_ms(&self) -> u64;

    /// Completes once `duration` has passed.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Learns the state in which a procedure waits for its next poll. The text may be empty.
    fn on_wait(&self, _state: &str) {}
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

/// The time limit of a loop that polls the cluster.
#[derive(Clone, Copy)]
pub struct Deadline<'a> {
    clock: &'a dyn Clock,
    started: Duration,
    timeout: Duration,
    pause_min: Duration,
}

impl<'a> Deadline<'a> {
    /// The deadline that is `timeout` from now.
    pub fn after(clock: &'a dyn Clock, timeout: Duration) -> Deadline<'a> {
        Deadline { clock, started: clock.now(), timeout, pause_min: POLL_INTERVAL }
    }

    /// Begins with short pauses, for work that often ends within milliseconds. They grow with the
    /// time that has passed.
    pub fn with_growing_pauses(self) -> Deadline<'a> {
        Deadline { pause_min: FIRST_PAUSE, ..self }
    }

    /// The time since the deadline was set.
    pub fn elapsed(&self) -> Duration {
        self.clock.now() - self.started
    }

    /// Sleeps until the next poll. After the deadline, it fails with the `state` that was reached.
    pub async fn next_poll(&self, state: impl FnOnce() -> String) -> Result<(), Error> {
        if self.elapsed() >= self.timeout {
            return Err(client::Error::Timeout { budget: self.timeout, last: state() }.into());
        }
        self.clock.on_wait(&state());
        self.clock.sleep((self.elapsed() / 4).clamp(self.pause_min, POLL_INTERVAL)).await;
        Ok(())
    }
}
