//! Runs the reads that take too long for a network thread.
//!
//! | a read that | goes to | and there |
//! |---|---|---|
//! | needs the disk | a *disk thread* | may do little work, and keeps its thread |
//! | has much work or large values, or is a bulk read | a *read thread* | runs in turns |
//!
//! The pools are separate, so that a get never waits for a thread behind long scans.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::backend::RunQueue;
use crate::read_pool::{DiskWaits, ReadPool};

/// A disk in a cloud, or one with NVMe, needs about this many reads at once for its full rate.
const DISK_THREADS: usize = 64;
/// Reads that have a disk thread, or wait for one. Each holds a snapshot.
const DISK_READS_MAX: usize = 4096;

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

pub(crate) struct LongReads {
    limits: Limits,
    run_queue: Arc<RunQueue>,
    pools: Option<Pools>,
}

struct Pools {
    read: ReadPool,
    disk: ReadPool,
}

impl LongReads {
    pub(super) fn new(limits: Limits, disk_waits: DiskWaits) -> std::io::Result<LongReads> {
        // A long read may wait long for its turn, which says nothing about the disk.
        let read = ReadPool::new("read", STARTED_MAX, DiskWaits::default())?;
        let disk = ReadPool::new("disk", DISK_THREADS, disk_waits)?;
        let mut long_reads = LongReads::without_threads(limits);
        long_reads.pools = Some(Pools { read, disk });
        Ok(long_reads)
    }

    fn without_threads(limits: Limits) -> LongReads {
        let run_queue = Arc::new(RunQueue::new(limits.running_max, limits.turn));
        LongReads { limits, run_queue, pools: None }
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
        if let Some(pools) = &self.pools {
            let run_queue = self.run_queue.clone();
            pools.read.run(move || repeat(run_queue, attempt));
        }
    }

    pub(super) fn run_on_disk_thread(&self, read: impl FnOnce() + Send + 'static) {
        if let Some(pools) = &self.pools {
            pools.disk.run(read);
        }
    }

    /// Whether so many reads wait for the disk that another one must be refused.
    pub(super) fn is_disk_busy(&self) -> bool {
        self.pools.as_ref().is_some_and(|pools| pools.disk.accepted() >= DISK_READS_MAX)
    }

    pub(super) fn idle_disk_threads(&self) -> usize {
        self.pools.as_ref().map_or(0, |pools| DISK_THREADS.saturating_sub(pools.disk.accepted()))
    }
}

/// One attempt of a long read. It returns `Continue` if it lacks memory and must be repeated.
pub(super) trait Attempt: FnMut(&Arc<RunQueue>) -> ControlFlow<()> + Send + 'static {}

impl<F: FnMut(&Arc<RunQueue>) -> ControlFlow<()> + Send + 'static> Attempt for F {}

/// Each attempt is queued anew, so that reads that wait for memory do not occupy all threads.
#[expect(clippy::disallowed_methods, reason = "the thread has only this read")]
fn repeat(run_queue: Arc<RunQueue>, mut attempt: impl Attempt) {
    if attempt(&run_queue).is_continue() {
        std::thread::sleep(MEMORY_PAUSE);
        Handle::current().spawn_blocking(move || repeat(run_queue, attempt));
    }
}

impl Drop for LongReads {
    fn drop(&mut self) {
        self.run_queue.close();
    }
}
