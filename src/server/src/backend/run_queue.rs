//! Lets long reads run in turns, a few at a time.
//!
//! Each long read has a thread of its own. A read that has used up its turn waits behind those that
//! wait already, so a read of seconds delays the others by milliseconds. The number of reads that
//! run at once is limited to leave processors to the store's other threads. A read that waits for
//! the disk needs no processor, so that ends its turn.
//!
//! Tests: below, and `kv/tests/long_reads.rs`.

use std::sync::Arc;
use std::time::Duration;

use engine::reads::{self, Wait};
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

pub(crate) struct RunQueue {
    running_max: u64,
    /// How long a read may run while others wait.
    turn: Duration,
    state: Mutex<State>,
    changed: Condvar,
}

/// The reads are numbered in the order in which they asked for a turn. Number `n` may run as soon
/// as `n < ended + running_max`.
#[derive(Default)]
struct State {
    asked: u64,
    ended: u64,
    closed: bool,
}

impl RunQueue {
    pub(crate) fn new(running_max: u64, turn: Duration) -> RunQueue {
        RunQueue { running_max, turn, state: Mutex::default(), changed: Condvar::new() }
    }

    /// Ends all reads at their next pause.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_all();
    }

    /// How often a read has asked for a turn.
    #[cfg(test)]
    pub(crate) fn asked(&self) -> u64 {
        self.state.lock().asked
    }

    /// Waits for a turn.
    pub(crate) fn begin(self: &Arc<Self>) -> RunPermit {
        self.wait();
        let run_queue = self.clone();
        let started = Mutex::new(Some(Instant::now()));
        RunPermit { run_queue, started, is_abandoned: Box::new(|| false) }
    }

    /// Waits for a turn. Returns false if the queue was closed.
    fn wait(&self) -> bool {
        let mut state = self.state.lock();
        let number = state.asked;
        state.asked += 1;
        let must_wait =
            |state: &mut State| !state.closed && number >= state.ended + self.running_max;
        self.changed.wait_while(&mut state, must_wait);
        !state.closed
    }

    fn end(&self) {
        self.state.lock().ended += 1;
        self.changed.notify_all();
    }
}

/// The right of one read to run.
pub(crate) struct RunPermit {
    run_queue: Arc<RunQueue>,
    /// When the turn began; `None` if the read has given it up.
    started: Mutex<Option<Instant>>,
    is_abandoned: IsAbandoned,
}

/// Tells whether the client of a read has gone.
pub(crate) type IsAbandoned = Box<dyn Fn() -> bool + Send + Sync>;

impl RunPermit {
    pub(super) fn until(mut self, is_abandoned: IsAbandoned) -> RunPermit {
        self.is_abandoned = is_abandoned;
        self
    }

    /// Runs `read`, which gives up its turn whenever it waits for the disk. It asks for another
    /// at its next pause, because within the engine it may hold a lock that a running read needs.
    pub(crate) fn run<T>(self: &Arc<Self>, read: impl FnOnce() -> T) -> T {
        let permit = self.clone();
        // The turns also limit how many large blocks are in memory at once.
        let on_wait = move |wait| {
            if wait != Wait::LargeBlock {
                permit.end_turn();
            }
        };
        reads::observing_waits(on_wait, read)
    }

    fn end_turn(&self) {
        if self.started.lock().take().is_some() {
            self.run_queue.end();
        }
    }

    /// If the turn is over, lets the reads run that wait, then returns. Fails if the store is
    /// stopping, or the client has gone.
    pub(super) fn pause_if_due(&self) -> engine::Result<()> {
        if self.started.lock().is_some_and(|started| started.elapsed() < self.run_queue.turn) {
            return Ok(());
        }
        self.end_turn();
        let is_open = self.run_queue.wait();
        *self.started.lock() = Some(Instant::now());
        if !is_open || (self.is_abandoned)() {
            // A reader that tries another way after the error fails again.
            self.end_turn();
            return Err(engine::Error::Interrupted);
        }
        Ok(())
    }
}

impl Drop for RunPermit {
    fn drop(&mut self) {
        self.end_turn();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_waiting_read_runs_between_two_pieces_of_another() {
        let run_queue = Arc::new(RunQueue::new(1, Duration::ZERO));
        let order = Arc::new(Mutex::new(Vec::new()));
        let long = run_queue.begin();
        order.lock().push("piece 1");
        let short = {
            let run_queue = run_queue.clone();
            let order = order.clone();
            thread::Builder::new().spawn(move || {
                let _turn = run_queue.begin();
                order.lock().push("other");
            })
        };
        while run_queue.state.lock().asked < 2 {
            thread::yield_now();
        }
        long.pause_if_due().unwrap();
        order.lock().push("piece 2");
        assert_eq!(*order.lock(), ["piece 1", "other", "piece 2"]);
        short.unwrap().join().unwrap();
        run_queue.close();
        assert_eq!(long.pause_if_due(), Err(engine::Error::Interrupted));
    }

    #[test]
    fn a_read_goes_on_until_its_turn_is_used_up() {
        let run_queue = Arc::new(RunQueue::new(2, Duration::MAX));
        let both = [run_queue.begin(), run_queue.begin()];
        assert!(both.iter().all(|turn| turn.pause_if_due().is_ok()));
        assert_eq!(run_queue.state.lock().asked, 2, "none has asked for another turn");
    }
}
