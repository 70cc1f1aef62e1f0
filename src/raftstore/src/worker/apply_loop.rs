//! The thread that applies committed entries and answers clients.

use std::sync::Arc;

use engine::Engine;
use proto::ids::RegionId;

use super::background::ScannerTask;
use super::counters::Counters;
use super::interfaces::StartRead;
use super::router::Router;
use super::work_queue::{WorkQueue, WorkSender};
use crate::apply::{Applier, ApplyOutput, ApplyTask, Prefetch};
use crate::msg::StoreMsg;

/// Waiting tasks are added to a call until it has this many.
const TASKS_MAX: usize = 1024;

/// The reads of one prefetch are divided among this many threads.
pub const PREFETCH_THREADS: usize = 64;

/// Tells the store when it is dropped, with the last part of a prefetch.
struct PrefetchDone {
    router: Router,
    region: RegionId,
}

impl Drop for PrefetchDone {
    fn drop(&mut self) {
        // Sending fails only if the store has stopped.
        let _ = self.router.send(StoreMsg::Prefetched { region: self.region });
    }
}

pub(super) struct ApplyLoop {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) start_read: StartRead,
    pub(super) applier: Applier,
    pub(super) scans: WorkSender<ScannerTask>,
    pub(super) router: Router,
    pub(super) counters: Arc<Counters>,
}

impl ApplyLoop {
    pub(super) fn run(mut self, queue: &WorkQueue<Vec<ApplyTask>>) -> Result<(), String> {
        while let Some(mut tasks) = queue.recv() {
            self.counters.histograms.apply_queue.record(1 + queue.depth() as u64);
            while tasks.len() < TASKS_MAX
                && let Some(more) = queue.try_recv()
            {
                tasks.extend(more);
            }
            self.counters.apply_batches.increment();
            self.counters.applied_entries.add(tasks.iter().map(entries).sum::<usize>() as u64);
            let output = self.applier.handle(tasks).map_err(|error| error.to_string())?;
            self.hand_out(output);
        }
        Ok(())
    }

    fn hand_out(&self, output: ApplyOutput) {
        let ApplyOutput { results, replies, snapshots, hashes, prefetches, disk_waits } = output;
        self.counters.apply_disk_waits.add(disk_waits);
        self.counters.replies.add(replies.len() as u64);
        for (reply, outcome) in replies {
            reply.send(outcome);
        }
        // Sending fails only if the store has stopped.
        if !results.is_empty() {
            let _ = self.router.send(StoreMsg::Applied(results));
        }
        for task in hashes {
            let _ = self.scans.send(ScannerTask::Hash(task));
        }
        for ready in snapshots {
            let _ = self.router.send(StoreMsg::SnapshotReady(ready));
        }
        prefetches.iter().for_each(|prefetch| self.start_prefetch(prefetch));
    }

    fn start_prefetch(&self, prefetch: &Prefetch) {
        self.counters.apply_prefetches.increment();
        let done = Arc::new(PrefetchDone { router: self.router.clone(), region: prefetch.region });
        for part in prefetch.parts(PREFETCH_THREADS) {
            let engine = self.engine.clone();
            let done = done.clone();
            (self.start_read)(Box::new(move || {
                part.run(engine.as_ref());
                drop(done);
            }));
        }
    }
}

fn entries(task: &ApplyTask) -> usize {
    match task {
        ApplyTask::Committed { entries, .. } => entries.len(),
        ApplyTask::Register { .. }
        | ApplyTask::Unpark { .. }
        | ApplyTask::Snapshot { .. }
        | ApplyTask::Create { .. }
        | ApplyTask::MarkDamaged { .. }
        | ApplyTask::Destroy { .. } => 0,
    }
}
