//! The measured times by which a follower finds that it is nearer to the log than the writer.

use std::collections::VecDeque;
use std::time::Duration;

const CALLS_MIN: usize = 3;

/// The leader of the log moves, and a gateway does not.
pub(crate) type LogCalls = RoundTrips<CALLS_MIN>;
type Pings = RoundTrips<100>;

/// The times of the last `N` calls.
#[derive(Default)]
pub(crate) struct RoundTrips<const N: usize>(VecDeque<Duration>);

impl<const N: usize> RoundTrips<N> {
    pub(crate) fn add(&mut self, time: Duration) {
        self.0.push_front(time);
        self.0.truncate(N);
    }

    pub(crate) fn fastest(&self) -> Option<Duration> {
        self.0.iter().min().copied().filter(|_| self.0.len() >= CALLS_MIN)
    }
}

/// How far the writer is from a follower, and from the log.
#[derive(Default)]
pub(crate) struct WriterDistances {
    pub(crate) pings: Pings,
    pub(crate) to_log: Duration,
}
