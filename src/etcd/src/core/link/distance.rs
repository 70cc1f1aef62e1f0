//! The measured times by which a forwarding gateway finds that it is nearer to the log than the
//! writer.

use std::collections::VecDeque;
use std::time::Duration;

const CALLS_MIN: usize = 3;

/// Only the latest calls to the log count, because the leader of its region may move.
pub(crate) type LogCalls = RoundTrips<CALLS_MIN>;
/// A gateway does not move, so old pings count too.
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
        if self.0.len() < CALLS_MIN {
            return None;
        }
        self.0.iter().min().copied()
    }
}

/// How far the writer is from a forwarding gateway, and from the log.
#[derive(Default)]
pub(crate) struct WriterDistances {
    pub(crate) pings: Pings,
    pub(crate) to_log: Duration,
}
