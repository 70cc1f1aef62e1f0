//! Deadlock detection across stores.
//!
//! One store runs the detector for the cluster: the leader of the region with the empty key. The
//! others send it their wait events in batches, one batch at a time; the response contains the
//! deadlocks that these closed.
//!
//! Detection is best effort. Events are dropped if the queue is full or the detector is unknown;
//! the wait then ends at its timeout. Stores look up the detector every few seconds, so for that
//! long two stores may be used, and a deadlock split between them is missed. Old waits expire in
//! the detector.

mod cluster;
mod service;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftstore::worker::Clock;
use txn::deadlock::{Deadlock, Detector, WaitForEdge};

pub(crate) use self::cluster::ClusterDeadlockDetection;
pub(crate) use self::service::DeadlockService;

/// Maximum number of events in one batch.
const BATCH_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WaitEvent {
    Started(WaitForEdge),
    Ended(WaitForEdge),
}

pub(crate) type OnDeadlock = Box<dyn Fn(Deadlock) + Send>;

pub(crate) trait DeadlockDetection: Send + Sync + 'static {
    /// Sets the callback for deadlocks. Called once.
    fn start(&self, on_deadlock: OnDeadlock);

    /// Reports a wait event. Does not block.
    fn report(&self, event: WaitEvent);
}

/// A detector and its clock.
pub(crate) struct SharedDetector {
    detector: Mutex<Detector>,
    clock: Clock,
}

impl SharedDetector {
    pub(crate) fn new() -> Arc<SharedDetector> {
        Arc::new(SharedDetector { detector: Mutex::default(), clock: Clock::start() })
    }

    /// Processes events in order; returns the deadlocks found.
    fn report(&self, events: impl IntoIterator<Item = WaitEvent>) -> Vec<Deadlock> {
        let now = Duration::from_nanos(self.clock.now().ns());
        let mut detector = self.detector.lock();
        let handle = |event| match event {
            WaitEvent::Started(wait) => detector.detect(&wait, now),
            WaitEvent::Ended(wait) => {
                detector.remove_edge(&wait);
                None
            }
        };
        events.into_iter().filter_map(handle).collect()
    }
}

/// Detects deadlocks among the waits of this process; enough for standalone mode.
pub(crate) struct LocalDeadlockDetection {
    detector: Arc<SharedDetector>,
    on_deadlock: Mutex<Option<OnDeadlock>>,
}

impl LocalDeadlockDetection {
    pub(crate) fn new() -> LocalDeadlockDetection {
        LocalDeadlockDetection { detector: SharedDetector::new(), on_deadlock: Mutex::default() }
    }
}

impl DeadlockDetection for LocalDeadlockDetection {
    fn start(&self, on_deadlock: OnDeadlock) {
        *self.on_deadlock.lock() = Some(on_deadlock);
    }

    fn report(&self, event: WaitEvent) {
        for deadlock in self.detector.report([event]) {
            if let Some(on_deadlock) = &*self.on_deadlock.lock() {
                on_deadlock(deadlock);
            }
        }
    }
}
