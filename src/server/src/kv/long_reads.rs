//! Runs the reads that take too long for a network thread.
//!
//! Threads are started when they are needed and end after 10 s without work. A store with idle or
//! short requests has none.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::backend::RunQueue;

/// Long reads that are under way at once. The others wait: each holds a thread, a snapshot and a
/// part of its response.
const STARTED_MAX: usize = 32;
/// Long reads that are under way or wait for a thread. Each holds a snapshot.
const ACCEPTED_MAX: usize = 1024;
/// A read that has found no memory pauses this long.
const MEMORY_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// How long a read may run on a network thread. Some hundred rows fit.
    pub(super) slice: Duration,
    /// How long a long read runs while others wait.
    pub(super) turn: Duration,
    pub(super) running_max: u64,
    /// How long a long read waits for memory before it is refused as busy.
    pub(super) memory_wait: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Limits {
            slice: Duration::from_millis(1),
            turn: Duration::from_millis(5),
            // The other half of the processors is for the store's other threads.
            running_max: (processors as u64 / 2).max(1),
            memory_wait: Duration::from_secs(5),
        }
    }
}

pub(super) struct LongReads {
    limits: Limits,
    run_queue: Arc<RunQueue>,
    /// Only the runtime's pool of blocking threads is used.
    threads: Option<Runtime>,
}

impl LongReads {
    pub(super) fn new(limits: Limits) -> std::io::Result<LongReads> {
        let threads = Builder::new_current_thread()
            .thread_name("read")
            .max_blocking_threads(STARTED_MAX)
            .build()?;
        let mut long_reads = LongReads::without_threads(limits);
        long_reads.threads = Some(threads);
        Ok(long_reads)
    }

    fn without_threads(limits: Limits) -> LongReads {
        let run_queue = Arc::new(RunQueue::new(limits.running_max, limits.turn));
        LongReads { limits, run_queue, threads: None }
    }

    /// Returns a copy without threads, for the handlers that a long read keeps. The read must not
    /// keep the threads alive, because they end with the store.
    pub(super) fn for_read_thread(&self) -> Arc<LongReads> {
        Arc::new(LongReads::without_threads(self.limits))
    }

    pub(super) fn limits(&self) -> Limits {
        self.limits
    }

    #[cfg(test)]
    pub(super) fn run_queue(&self) -> &Arc<RunQueue> {
        &self.run_queue
    }

    /// Whether there are so many long reads that another one must be refused.
    pub(super) fn is_full(&self) -> bool {
        // Every long read holds a reference to the run queue.
        Arc::strong_count(&self.run_queue) > ACCEPTED_MAX
    }

    /// Runs `attempt` on a thread of its own, until it ends the read.
    pub(super) fn run(&self, attempt: impl Attempt) {
        if let Some(threads) = &self.threads {
            spawn(threads.handle().clone(), self.run_queue.clone(), attempt);
        }
    }
}

/// One attempt of a long read. It returns `Continue` if it lacks memory and must be repeated.
pub(super) trait Attempt: FnMut(&Arc<RunQueue>) -> ControlFlow<()> + Send + 'static {}

impl<F: FnMut(&Arc<RunQueue>) -> ControlFlow<()> + Send + 'static> Attempt for F {}

/// Each attempt is queued anew, so that reads that wait for memory do not occupy all threads.
#[expect(clippy::disallowed_methods, reason = "the thread has only this read")]
fn spawn(threads: Handle, run_queue: Arc<RunQueue>, mut attempt: impl Attempt) {
    threads.clone().spawn_blocking(move || {
        if attempt(&run_queue).is_continue() {
            std::thread::sleep(MEMORY_PAUSE);
            spawn(threads, run_queue, attempt);
        }
    });
}

impl Drop for LongReads {
    fn drop(&mut self) {
        self.run_queue.close();
        if let Some(threads) = self.threads.take() {
            // The last handler may be dropped on a network thread, which must not wait.
            threads.shutdown_background();
        }
    }
}
