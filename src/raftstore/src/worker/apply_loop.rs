//! The thread that applies committed entries and answers clients.

use std::sync::Arc;

use super::background::ScannerTask;
use super::counters::Counters;
use super::router::Router;
use super::work_queue::{WorkQueue, WorkSender};
use crate::apply::{Applier, ApplyOutput, ApplyTask};
use crate::msg::StoreMsg;

/// Waiting tasks are added to a call until it has this many.
const TASKS_MAX: usize = 1024;

pub(super) struct ApplyLoop {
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
        let ApplyOutput { results, replies, snapshots, hashes } = output;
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
    }
}

fn entries(task: &ApplyTask) -> usize {
    match task {
        ApplyTask::Committed { entries, .. } => entries.len(),
        ApplyTask::Register { .. }
        | ApplyTask::Snapshot { .. }
        | ApplyTask::Create { .. }
        | ApplyTask::MarkDamaged { .. }
        | ApplyTask::Destroy { .. } => 0,
    }
}
