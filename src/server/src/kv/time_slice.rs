//! How long a stream may work before the other tasks of its network thread run.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::time::Instant;

/// A slice is long enough that a switch between tasks costs nothing in comparison.
const SLICE: Duration = Duration::from_millis(2);

/// The time that the stream has worked in its turn. The clock is read only around requests that
/// may take long.
#[derive(Default)]
pub(crate) struct TimeSlice {
    /// The time used before the last pause.
    used: Duration,
    started: Option<Instant>,
}

impl TimeSlice {
    /// Must be called before a request that may take long.
    pub(crate) fn start(&mut self) {
        self.started.get_or_insert_with(Instant::now);
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.started.is_some_and(|started| self.used + started.elapsed() >= SLICE)
    }

    /// Must be called when other tasks run within the turn.
    pub(crate) fn pause(&mut self) {
        self.used += self.started.take().map_or(Duration::ZERO, |started| started.elapsed());
    }

    /// Must be called when the turn ends.
    pub(crate) fn end(&mut self) {
        *self = TimeSlice::default();
    }
}

/// The wait until the runtime has run the other tasks, and has polled sockets and timers.
///
/// `yield_now` alone is ready at any second poll, and h2 wakes a task that has sent a message. Such
/// a task would run up to 61 times before the runtime polls its sockets.
#[derive(Default)]
pub(super) struct NextTurn {
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl NextTurn {
    pub(super) fn request() -> Arc<NextTurn> {
        let turn = Arc::new(NextTurn::default());
        let waker = Waker::from(turn.clone());
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
        turn
    }

    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        self.task.register(cx.waker());
        if self.is_due.load(Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Wake for NextTurn {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_counts_the_work_before_a_pause_but_not_the_pause() {
        let mut slice = TimeSlice { used: Duration::ZERO, started: Some(Instant::now() - SLICE) };
        slice.pause();
        assert!(slice.started.is_none() && !slice.is_used_up());
        slice.start();
        assert!(slice.is_used_up());
    }
}
