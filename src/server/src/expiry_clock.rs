//! Connects the cluster's time ([`raftstore::cluster_clock`]) with the clock of this process.

use std::sync::Arc;

use proto::pdpb::ClusterTime;
use raftstore::Instant;
use raftstore::cluster_clock::{ClusterClock, TimeBounds};
use raftstore::worker::Clock;

/// The time by which the values of a store expire. Clones share it.
#[derive(Clone)]
pub(crate) struct ExpiryClock {
    pub(crate) monotonic: Clock,
    cluster: Arc<ClusterClock>,
}

impl ExpiryClock {
    pub(crate) fn start() -> ExpiryClock {
        ExpiryClock { monotonic: Clock::start(), cluster: Arc::default() }
    }

    /// Returns `None` until the scheduler has told the time.
    pub(crate) fn now(&self) -> Option<TimeBounds> {
        self.cluster.at(self.monotonic.now())
    }

    /// Takes the answer to a request that was sent at `sent`.
    pub(crate) fn set(&self, told: ClusterTime, sent: Instant) {
        self.cluster.set(told, sent, self.monotonic.now());
    }
}
