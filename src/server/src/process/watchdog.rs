//! Tells the store of the impairments that its own threads cannot see: a blocked network thread,
//! a read from the disk that hangs, and a scheduler that does not answer.
//!
//! The watchdog runs beside the store loop, which reads for no client.

use std::sync::Arc;
use std::time::Duration;

use raftstore::StoreMsg;
use raftstore::worker::Worker;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::grpc_server::Runtimes;
use crate::counters::Counters;
use crate::scheduler_client::SchedulerClient;

/// A thread is blocked if its probe has waited for this many intervals in which no read ran.
/// Intervals are counted instead of time, so that a pause of the whole process counts only once.
const INTERVALS_MAX: u32 = 3;
/// The limit while reads do run. It is higher, because a probe may wait behind dozens of slow ones.
const BUSY_INTERVALS_MAX: u32 = 30;

/// Finds blocked network threads: it gives each an empty task, and counts how long these wait.
#[derive(Default)]
struct Probes {
    tasks: Vec<JoinHandle<()>>,
    intervals: u32,
    intervals_without_reads: u32,
}

impl Probes {
    fn start_unless_waiting(&mut self, runtimes: &[Handle]) {
        if self.tasks.is_empty() {
            self.tasks = runtimes.iter().map(|runtime| runtime.spawn(async {})).collect();
        }
    }

    /// Counts an interval in which this number of `reads` has run.
    fn end_interval(&mut self, reads: u64) {
        if self.tasks.iter().all(JoinHandle::is_finished) {
            *self = Probes::default();
            return;
        }
        self.intervals += 1;
        if reads == 0 {
            self.intervals_without_reads += 1;
        } else {
            self.intervals_without_reads = 0;
        }
    }

    fn is_blocked(&self) -> bool {
        self.intervals_without_reads >= INTERVALS_MAX || self.intervals >= BUSY_INTERVALS_MAX
    }
}

/// Finds a read from the disk that hangs.
#[derive(Default)]
struct OldestWait {
    number: Option<u64>,
    intervals: u32,
}

impl OldestWait {
    /// Counts an interval at whose end this wait was the oldest. Returns whether it hangs.
    fn end_interval(&mut self, number: Option<u64>) -> bool {
        let has_lasted = number.is_some() && number == self.number;
        let intervals = if has_lasted { self.intervals.saturating_add(1) } else { 0 };
        *self = OldestWait { number, intervals };
        intervals >= INTERVALS_MAX
    }
}

/// Counts every step of a read: a slow one may outlast its lease, ask for a permit, and run again.
fn read_steps(counters: &Counters) -> u64 {
    let Counters { reads_by_lease, reads_by_quorum, permitted_reads_run, .. } = counters;
    reads_by_lease.get() + reads_by_quorum.get() + permitted_reads_run.get()
}

/// `interval` is an election timeout. The watchdog runs until it is aborted.
pub(super) fn start(
    threads: &Runtimes,
    scheduler: &Arc<SchedulerClient>,
    counters: Arc<Counters>,
    worker: &Worker,
    interval: Duration,
) -> JoinHandle<()> {
    let scheduler = scheduler.clone();
    let router = worker.router();
    let runtimes = threads.clients.clone();
    threads.links.spawn(async move {
        let mut probes = Probes::default();
        let mut oldest_wait = OldestWait::default();
        let mut was_blocked = false;
        let mut was_reachable = true;
        loop {
            probes.start_unless_waiting(&runtimes);
            let reads_before = read_steps(&counters);
            tokio::time::sleep(interval).await;
            probes.end_interval(read_steps(&counters) - reads_before);

            let disk_hangs = oldest_wait.end_interval(counters.disk_waits.oldest());
            let is_blocked = probes.is_blocked() || disk_hangs;
            let is_reachable = scheduler.is_reachable();
            // Sending fails only if the store has stopped.
            if is_blocked != was_blocked {
                was_blocked = is_blocked;
                let _ = router.send(StoreMsg::ThreadBlocked(is_blocked));
            }
            if is_reachable != was_reachable {
                was_reachable = is_reachable;
                let _ = router.send(StoreMsg::SchedulerReachable(is_reachable));
            }
        }
    })
}
