//! Processes a command on its snapshot, on the first thread that has the time for it.
//!
//! A command keeps its latches from thread to thread. Each run replaces the memory locks of the
//! one before.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use engine::reads::{self, NeedsDisk};
use raftstore::RegionError;
use txn::command::Outcome;
use txn::{KeyError, RegionSnapshot};

use super::worker::Job;
use super::{Inner, RunOn, Running};
use crate::backend::TimeLimit;
use crate::kv::prefetch::{self, WantedKey};

/// The outcome of a command, or why it must not be written.
type Evaluation = Result<Result<Outcome, RegionError>, txn::Error>;

fn is_interrupted(evaluation: &Evaluation) -> bool {
    matches!(evaluation, Err(txn::Error::Engine(engine::Error::Interrupted)))
}

impl Inner {
    /// Processes a command on this thread if it needs no disk, and no more than `slice`.
    pub(super) fn process(self: &Arc<Self>, running: Running, slice: Duration) {
        let leadership = running.snapshot.leadership;
        if running.command.needs_synced_max_ts() && !self.concurrency.is_max_ts_synced(leadership) {
            let effects = self.executor.lock().on_max_ts_unsynced(running.id, leadership);
            return self.run_effects(effects, RunOn::Worker);
        }
        let view = running.snapshot.view_for(slice);
        match reads::without_waiting(|| self.evaluate(&running, view)) {
            Err(NeedsDisk) => self.process_on_disk_thread(running),
            Ok(evaluation) if is_interrupted(&evaluation) => {
                let Running { id, target, command, snapshot: _ } = running;
                self.run_on_worker(Job::RunLarge { id, target, command });
            }
            Ok(evaluation) => self.finish(&running, evaluation),
        }
    }

    fn process_on_disk_thread(self: &Arc<Self>, running: Running) {
        let Some(long_reads) = self.long_reads.upgrade() else {
            return self.failed(running.id, RegionError::StaleCommand);
        };
        self.counters.disk_reads.increment();
        let inner = self.clone();
        long_reads.clone().run_on_disk_thread(move || {
            let keys = running.command.latch_keys().into_iter().take(prefetch::KEYS_MAX);
            let keys = Vec::from_iter(keys.map(WantedKey::Records));
            long_reads.prefetch(&running.snapshot.engine, &keys);
            let view = running.snapshot.view_within(TimeLimit::little_work());
            if let Ok(evaluation) = reads::without_large_blocks(|| inner.evaluate(&running, view))
                && !is_interrupted(&evaluation)
            {
                return inner.finish(&running, evaluation);
            }
            long_reads.run(move |run_queue| {
                let turn = Arc::new(run_queue.begin());
                let view = running.snapshot.view_within(TimeLimit::RoundRobin(turn.clone()));
                let evaluation = turn.run(|| inner.evaluate(&running, view));
                inner.finish(&running, evaluation);
                ControlFlow::Break(())
            });
        });
    }

    fn evaluate(&self, running: &Running, mut view: RegionSnapshot) -> Evaluation {
        let Running { target, command, .. } = running;
        if let Some(allowance) = &target.allowance {
            view = view.with_reply_memory(allowance.clone());
        }
        let outcome = command.process(&view, &*self.concurrency)?;
        let refusal = match &target.allowance {
            Some(allowance) => allowance.refusal(command, &outcome, &view)?,
            None => None,
        };
        Ok(refusal.map_or(Ok(outcome), Err))
    }

    /// Notes whose locks a command writes and releases, or for whose lock it waits.
    fn attribute(&self, Running { target, command, .. }: &Running, outcome: &Outcome) {
        let holders = &self.counters.lock_holders;
        match (outcome, target.allowance.as_deref()) {
            (Outcome::Done(done), allowance) => {
                holders.update(command, done, allowance.map(|allowance| &allowance.caller));
            }
            (Outcome::Wait(wait), Some(allowance)) => {
                allowance.note_wait(&wait.key, holders.of(wait.lock.start_ts));
            }
            (Outcome::Wait(_), None) | (Outcome::Repeat(_), _) => {}
        }
    }

    /// Reports the end of the processing to the executor.
    fn finish(self: &Arc<Self>, running: &Running, evaluation: Evaluation) {
        let id = running.id;
        let leadership = running.snapshot.leadership;
        let effects = match evaluation {
            Ok(Ok(outcome)) => {
                self.attribute(running, &outcome);
                self.executor.lock().on_processed(id, leadership, outcome, self.now())
            }
            Ok(Err(refusal)) => return self.failed(id, refusal),
            Err(error @ txn::Error::Corrupt { .. }) => {
                self.executor.lock().on_corrupt(id, KeyError::Corrupt(error.to_string()))
            }
            Err(error) => return self.failed(id, self.region_error(error, &running.snapshot)),
        };
        // Run the commands that waited for this one on the worker: the client of this thread does
        // not wait for them.
        self.run_effects(effects, RunOn::Worker);
    }
}
