//! Virtual time for one future.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use admin::Clock;
use futures::FutureExt;
use futures::future::BoxFuture;

const START_UNIX_MS: u64 = 1_800_000_000_000;
/// All durations in the tests are multiples of this.
const STEP_MS: u64 = 10;
const RUN_MS_MAX: u64 = 100_000;

#[derive(Clone, Default)]
pub(super) struct VirtualClock {
    elapsed_ms: Arc<AtomicU64>,
}

impl VirtualClock {
    pub(super) fn elapsed_ms(&self) -> u64 {
        self.elapsed_ms.load(Ordering::Relaxed)
    }

    /// Polls the future at each step of time until it completes.
    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = Box::pin(future);
        while self.elapsed_ms() < RUN_MS_MAX {
            if let Some(output) = future.as_mut().now_or_never() {
                return output;
            }
            self.elapsed_ms.fetch_add(STEP_MS, Ordering::Relaxed);
        }
        panic!("the future has not completed after {RUN_MS_MAX} ms");
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms())
    }

    fn wall_ms(&self) -> u64 {
        START_UNIX_MS + self.elapsed_ms()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        let end = clock.now() + duration;
        Box::pin(poll_fn(move |context| {
            if clock.now() >= end {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        }))
    }
}
