//! The monotonic clock of a gateway's machine, which stands still while the machine is frozen.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;

use crate::executor::{Clock, lock};

#[derive(Clone, Copy, Default)]
struct Freezes {
    /// The end of the last one, by the world's clock.
    until: Duration,
    /// The length of all of them together.
    total: Duration,
}

/// Clones share their state.
#[derive(Clone)]
pub(super) struct MachineClock {
    world: Clock,
    freezes: Arc<Mutex<Freezes>>,
}

impl MachineClock {
    pub(super) fn new(world: &Clock) -> MachineClock {
        MachineClock { world: world.clone(), freezes: Arc::default() }
    }

    pub(super) fn now(&self) -> Duration {
        let Freezes { until, total } = *lock(&self.freezes);
        self.world.now().max(until) - total
    }

    pub(super) fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        let end = self.now() + time;
        Box::pin(async move {
            while clock.now() < end {
                clock.world.sleep(end - clock.now()).await;
            }
        })
    }

    /// Stops the clock for at least this long from now on.
    pub(super) fn freeze(&self, time: Duration) {
        let added = time.saturating_sub(self.frozen_for());
        let mut freezes = lock(&self.freezes);
        freezes.until = freezes.until.max(self.world.now()) + added;
        freezes.total += added;
    }

    /// The time until the clock runs again.
    pub(super) fn frozen_for(&self) -> Duration {
        lock(&self.freezes).until.saturating_sub(self.world.now())
    }
}
