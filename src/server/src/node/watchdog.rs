//! Tells the store of the impairments that its own threads cannot see: a blocked network thread,
//! and a scheduler that does not answer.
//!
//! Reads run on the network threads, so a disk that hangs blocks these before any write reaches
//! the store. The watchdog runs beside the store loop, which reads for no client.

use std::sync::Arc;
use std::time::Duration;

use raftstore::StoreMsg;
use raftstore::worker::Router;
use tokio::task::JoinHandle;

use super::grpc_server::Runtimes;
use crate::counters::Counters;
use crate::scheduler_client::SchedulerClient;

/// Intervals in which a thread must start a new task. They are counted, so that a pause of the
/// process is only one.
const INTERVALS_MAX: u32 = 3;
/// Intervals in which a thread that completes reads must start a new task, which waits behind
/// dozens of slow ones.
const BUSY_INTERVALS_MAX: u32 = 30;

/// `interval` is an election timeout. The watchdog runs until it is aborted.
pub(super) fn start(
    threads: &Runtimes,
    scheduler: Arc<SchedulerClient>,
    counters: Arc<Counters>,
    router: Router,
    interval: Duration,
) -> JoinHandle<()> {
    // A slow read may outlast its lease, ask for a permit, and run again.
    let reads = move || {
        let Counters { reads_by_lease, reads_by_quorum, permitted_reads_run, .. } = &*counters;
        reads_by_lease.get() + reads_by_quorum.get() + permitted_reads_run.get()
    };
    let runtimes = threads.clients.clone();
    threads.links.spawn(async move {
        let mut tasks = Vec::new();
        let mut intervals = 0;
        let mut intervals_without_reads = 0;
        let mut was_blocked = false;
        let mut was_reachable = true;
        loop {
            if tasks.is_empty() {
                tasks = runtimes.iter().map(|one| one.spawn(async {})).collect();
            }
            let reads_before = reads();
            tokio::time::sleep(interval).await;
            intervals += 1;
            intervals_without_reads =
                if reads() == reads_before { intervals_without_reads + 1 } else { 0 };
            if tasks.iter().all(|task| task.is_finished()) {
                tasks = Vec::new();
                intervals = 0;
                intervals_without_reads = 0;
            }
            let is_blocked =
                intervals_without_reads >= INTERVALS_MAX || intervals >= BUSY_INTERVALS_MAX;
            let is_reachable = scheduler.is_reachable();
            // Sending fails only if the store has stopped.
            if std::mem::replace(&mut was_blocked, is_blocked) != is_blocked {
                let _ = router.send(StoreMsg::ThreadBlocked(is_blocked));
            }
            if std::mem::replace(&mut was_reachable, is_reachable) != is_reachable {
                let _ = router.send(StoreMsg::SchedulerReachable(is_reachable));
            }
        }
    })
}
