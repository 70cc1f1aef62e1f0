//! Timestamps of the scheduler: for commands that need one greater than every read made at other
//! stores, and to check those of clients ([`SchedulerClock`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftstore::worker::Clock;
use tokio::runtime::Handle;
use txn::TimeStamp;
use txn::wire::SchedulerTime;

use crate::scheduler_client::SchedulerClient;
use crate::wall_clock::unix_now;

/// A callback that gets the timestamp, or `None` on failure.
pub(crate) type OnTimestamp = Box<dyn FnOnce(Option<TimeStamp>) + Send>;

pub(crate) trait TimestampOracle: Send + Sync + 'static {
    /// Fetches a timestamp greater than all allocated before this call. Does not block; always
    /// calls `then`.
    fn timestamp(&self, then: OnTimestamp);
}

/// Timestamps from the cluster's scheduler.
pub(crate) struct SchedulerOracle {
    scheduler: Arc<SchedulerClient>,
    runtime: Handle,
}

impl SchedulerOracle {
    /// Must be called within a runtime.
    pub(crate) fn new(scheduler: Arc<SchedulerClient>) -> SchedulerOracle {
        SchedulerOracle { scheduler, runtime: Handle::current() }
    }
}

impl TimestampOracle for SchedulerOracle {
    fn timestamp(&self, then: OnTimestamp) {
        let scheduler = self.scheduler.clone();
        let then = AlwaysCalled(Some(then));
        self.runtime.spawn(async move { then.call(scheduler.timestamp().await.ok()) });
    }
}

/// Calls the callback with `None` if it is dropped before: a runtime that has ended drops its
/// tasks. A command that waited for ever would keep the engine open.
struct AlwaysCalled(Option<OnTimestamp>);

impl AlwaysCalled {
    fn call(mut self, fetched: Option<TimeStamp>) {
        if let Some(then) = self.0.take() {
            then(fetched);
        }
    }
}

impl Drop for AlwaysCalled {
    fn drop(&mut self) {
        if let Some(then) = self.0.take() {
            then(None);
        }
    }
}

/// Standalone mode has no scheduler, and its one process serves all reads. Reads made before a
/// restart are covered by the wall clock, provided that clients take their timestamps from the same
/// clock.
pub(crate) struct WallClockOracle;

impl TimestampOracle for WallClockOracle {
    fn timestamp(&self, then: OnTimestamp) {
        then(Some(TimeStamp::compose(unix_now().0, 0)));
    }
}

/// A fetched timestamp is used for this long to estimate the scheduler's clock.
const REFRESH_MS: u64 = 10_000;

/// Estimates the scheduler's clock, to refuse timestamps of clients that the scheduler cannot have
/// allocated ([`txn::wire::check_timestamp`]).
///
/// The estimate is the last fetched timestamp plus the time since; this machine's wall clock plays
/// no part, because that of the scheduler may differ by any amount. An estimate that is behind
/// costs a request for a timestamp, which corrects it.
pub(crate) struct SchedulerClock {
    oracle: Arc<dyn TimestampOracle>,
    clock: Clock,
    /// Physical time of the scheduler minus `clock`; 0 before the first timestamp.
    offset_ms: AtomicU64,
    /// When the offset was last requested, by `clock`.
    requested_ms: AtomicU64,
    /// The physical time of the latest timestamp that has passed an estimate.
    checked_ms: AtomicU64,
}

impl SchedulerClock {
    /// Fetches the first timestamp.
    pub(crate) fn start(oracle: Arc<dyn TimestampOracle>) -> Arc<SchedulerClock> {
        let started = Arc::new(SchedulerClock {
            oracle,
            clock: Clock::start(),
            offset_ms: 0.into(),
            requested_ms: 0.into(),
            checked_ms: 0.into(),
        });
        started.fetch(Box::new(|_| ()));
        started
    }

    /// The scheduler's time as far as it is known without asking, to check `timestamp`.
    pub(crate) fn estimate_for(self: &Arc<Self>, timestamp: TimeStamp) -> SchedulerTime {
        SchedulerTime::EstimatedMs(self.estimate_ms(timestamp, ms(&self.clock)))
    }

    /// Only a timestamp later than all before it refreshes the estimate. Otherwise a client that
    /// polls one snapshot would make an idle scheduler extend its window.
    fn estimate_ms(self: &Arc<Self>, timestamp: TimeStamp, now_ms: u64) -> u64 {
        // Both clocks are cut to milliseconds.
        let estimate_ms = self.offset_ms.load(Ordering::Relaxed) + now_ms + 1;
        if timestamp.physical_ms() > self.checked_ms.load(Ordering::Relaxed) {
            self.checked_ms.store(timestamp.physical_ms().min(estimate_ms), Ordering::Relaxed);
            if now_ms.saturating_sub(self.requested_ms.load(Ordering::Relaxed)) > REFRESH_MS {
                self.fetch(Box::new(|_| ()));
            }
        }
        estimate_ms
    }

    /// Fetches a timestamp and adjusts the estimate.
    pub(crate) fn fetch(self: &Arc<Self>, then: OnTimestamp) {
        let clock = self.clone();
        let sent_ms = ms(&self.clock);
        self.requested_ms.store(sent_ms, Ordering::Relaxed);
        self.oracle.timestamp(Box::new(move |fetched| {
            if let Some(ts) = fetched {
                let offset_ms = offset_ms(ts, sent_ms, ms(&clock.clock));
                clock.offset_ms.store(offset_ms, Ordering::Relaxed);
            }
            then(fetched);
        }));
    }
}

/// The timestamp was allocated at some time between request and response. An estimate that is ahead
/// lets timestamps from the future pass, so a slow response counts from shortly before its arrival.
fn offset_ms(fetched: TimeStamp, sent_ms: u64, received_ms: u64) -> u64 {
    const AHEAD_MS_MAX: u64 = 5;
    let allocated_ms = sent_ms.max(received_ms.saturating_sub(AHEAD_MS_MAX));
    fetched.physical_ms().saturating_sub(allocated_ms)
}

fn ms(clock: &Clock) -> u64 {
    clock.now().ns() / 1_000_000
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// A scheduler with this physical time; `None` if it is unreachable.
    struct FixedOracle(Mutex<Option<u64>>);

    impl TimestampOracle for FixedOracle {
        fn timestamp(&self, then: OnTimestamp) {
            then(self.0.lock().map(|physical_ms| TimeStamp::compose(physical_ms, 0)));
        }
    }

    const HOUR_MS: u64 = 60 * 60 * 1000;

    #[test]
    fn a_slow_response_does_not_put_the_estimate_ahead() {
        let fetched = TimeStamp::compose(HOUR_MS, 0);
        assert_eq!(offset_ms(fetched, 100, 102) + 102, HOUR_MS + 2);
        assert_eq!(offset_ms(fetched, 100, 1900) + 1900, HOUR_MS + 5);
    }

    #[test]
    fn only_a_new_timestamp_refreshes_an_old_estimate() {
        let oracle = Arc::new(FixedOracle(Mutex::new(Some(10 * HOUR_MS))));
        let clock = SchedulerClock::start(oracle.clone());
        let polled = TimeStamp::compose(HOUR_MS, 0);
        clock.estimate_for(polled);
        *oracle.0.lock() = Some(30 * HOUR_MS);
        for (timestamp, refreshes) in [(polled, false), (TimeStamp::compose(2 * HOUR_MS, 0), true)]
        {
            clock.estimate_ms(timestamp, HOUR_MS);
            assert_eq!(clock.estimate_ms(polled, HOUR_MS) > 20 * HOUR_MS, refreshes);
        }
    }

    #[test]
    fn the_estimate_follows_the_clock_of_the_scheduler() {
        // Its clock is years behind that of this machine, and right by definition.
        let now_ms = 1_000 * HOUR_MS;
        let oracle = Arc::new(FixedOracle(Mutex::new(Some(now_ms))));
        let clock = SchedulerClock::start(oracle.clone());
        let is_about = |expected_ms: u64| {
            let estimate_ms = clock.estimate_ms(TimeStamp::new(0), ms(&clock.clock));
            assert!((expected_ms..expected_ms + HOUR_MS).contains(&estimate_ms), "{estimate_ms}");
        };
        is_about(now_ms);
        *oracle.0.lock() = None;
        clock.fetch(Box::new(|fetched| assert_eq!(fetched, None)));
        is_about(now_ms);
        *oracle.0.lock() = Some(now_ms + 6 * HOUR_MS);
        clock.fetch(Box::new(|_| ()));
        is_about(now_ms + 6 * HOUR_MS);
    }
}
