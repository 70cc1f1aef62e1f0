//! Limits how many snapshots a store receives at once. Further ones wait in the order of their
//! arrival.
//!
//! Nobody reads a waiting stream, so flow control stops its sender after one window. What the
//! sender has read until then is used when its turn comes, whereas a refusal would waste it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

/// Each waiting stream may hold a window of data in memory.
const WAITING_MAX: usize = 16;
/// This is less than the time for which a sender waits with one chunk, so it learns the reason.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// The receiving slots of a store. Clones share them.
#[derive(Clone, Debug)]
pub struct Slots {
    count: usize,
    free: Arc<Semaphore>,
    places_to_wait: Arc<Semaphore>,
}

impl Slots {
    /// Allows this many snapshots at once.
    pub fn new(count: usize) -> Slots {
        let count = count.min(Semaphore::MAX_PERMITS);
        let free = Arc::new(Semaphore::new(count));
        Slots { count, free, places_to_wait: Arc::new(Semaphore::new(WAITING_MAX)) }
    }

    /// The number of snapshots that are being received.
    pub fn taken(&self) -> usize {
        self.count - self.free.available_permits()
    }

    /// The number of snapshots that wait for a slot.
    pub fn waiting(&self) -> usize {
        WAITING_MAX - self.places_to_wait.available_permits()
    }

    /// Waits for a slot, which is free again when it is dropped. Returns `None` if too many wait
    /// already, or if the wait is too long.
    pub(crate) async fn take(&self) -> Option<SemaphorePermit<'_>> {
        let _place = self.places_to_wait.try_acquire().ok()?;
        tokio::time::timeout(WAIT_MAX, self.free.acquire()).await.ok()?.ok()
    }
}
