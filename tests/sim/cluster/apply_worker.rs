//! The apply worker: executes queued tasks in batches and returns the results to the store loop.

use super::Cluster;
use crate::coverage::Change;
use crate::event::StoreEvent;
use crate::invariants::{Failure, durable, exactly_once};
use crate::layout::store_index;
use crate::time::Nanos;
use engine::Engine;
use raft::Entry;
use raftstore::apply::{ApplyError, ApplyOutput, ApplyResult, ApplyTask, Effect, HashTask};
use raftstore::msg::{SplitCheck, StoreMsg};
use raftstore::scan;

impl Cluster {
    /// Queues apply tasks. Their entries count as committed from now on.
    pub(super) fn queue_apply(
        &mut self,
        store: usize,
        tasks: Vec<ApplyTask>,
    ) -> Result<(), Failure> {
        if tasks.is_empty() {
            return Ok(());
        }
        for task in &tasks {
            if let ApplyTask::Committed { region, entries, .. } = task {
                self.check_durable(store, region.get(), entries)?;
                for entry in entries {
                    let region = region.get();
                    let index = entry.index.0;
                    let term = entry.term.0;
                    self.invariants.commit_rule.committed(region, index);
                    self.invariants.state_machine.committed(store, region, entry)?;
                    self.advance_model(region, entry)?;
                    self.invariants.leader_complete.committed(region, index, term);
                }
            }
        }
        let Some(running) = &mut self.processes[store].running else { return Ok(()) };
        running.apply_waiting.extend(tasks);
        if !running.apply_scheduled {
            running.apply_scheduled = true;
            let mut delay = self.process_rng.around(self.config.apply_mean);
            if let Some(time_max) = self.apply_time_max {
                delay = delay.min(time_max);
            }
            if self.processes[store].slow_apply {
                let election = self.config.election_timeout();
                delay += self.process_rng.span(Nanos(election.0 / 4), election.times(6));
            }
            self.schedule(store, delay, StoreEvent::Apply);
        }
        Ok(())
    }

    /// Applies an entry to the model, when the first store applies it.
    fn advance_model(&mut self, region: u64, entry: &Entry) -> Result<(), Failure> {
        let before = self.model.changes;
        self.model.committed(region, entry)?;
        let after = self.model.changes;
        if after != before {
            self.counts.changes = after;
            for (seen, change) in [
                (after.splits > before.splits, Change::Split),
                (after.merge_steps() > before.merge_steps(), Change::Merge),
                (after.conf_changes > before.conf_changes, Change::ConfChange),
                (after.hash_checks > before.hash_checks, Change::ConsistencyCheck),
            ] {
                if seen {
                    self.record_change(change);
                }
            }
            let now = self.now();
            self.changed_at.insert(region, now);
            for live_regions in self.model.live_regions() {
                self.changed_at.entry(live_regions.id).or_insert(now);
            }
            self.trace.line(now, |line| {
                line.push_str(&format!("r{region} CHANGED at {}: {after:?}", entry.index));
            });
        }
        Ok(())
    }

    /// Checks invariant I5 for the last entry, which implies it for all before it.
    fn check_durable(&self, store: usize, region: u64, entries: &[Entry]) -> Result<(), Failure> {
        let Some(last) = entries.last() else { return Ok(()) };
        let at = (region, last.index.0, last.term.0);
        let Some(model) = self.model.region(region) else { return Ok(()) };
        let memberships = model.members_before(last.index.0);
        let held = |id: u64| {
            let process = &self.processes[store_index(id)];
            // A wiped disk or a destroyed peer is no evidence that the entry was never durable.
            process.wiped
                || durable::is_gone(process.engine.as_ref(), region, &memberships, id)
                || durable::holds(&process.engine.clone_durable(), at.0, at.1, at.2)
        };
        durable::check(store, at, &memberships, held)
    }

    /// Executes all queued tasks.
    pub(super) fn apply(&mut self, store: usize) -> Result<(), Failure> {
        if self.processes[store].apply_hangs {
            self.schedule(store, self.config.tick, StoreEvent::Apply);
            return Ok(());
        }
        let Some(running) = &mut self.processes[store].running else { return Ok(()) };
        running.apply_scheduled = false;
        let tasks = std::mem::take(&mut running.apply_waiting);
        match running.applier.handle(tasks) {
            Ok(turn) => self.applied(store, turn)?,
            Err(ApplyError::Engine(error)) => self.disk_failed(store, &error),
            Err(error) => return Err(Failure::new("I10 apply", error.to_string())),
        }
        self.handle_replies(store);
        Ok(())
    }

    fn applied(&mut self, store: usize, turn: ApplyOutput) -> Result<(), Failure> {
        let ApplyOutput { results, replies, snapshots, hashes, prefetches, disk_waits: _ } = turn;
        for result in &results {
            self.check_applied(store, result)?;
            self.check_leader_leases(store, result)?;
        }
        for (reply, answer) in replies {
            reply.send(answer);
        }
        for prefetch in prefetches {
            self.counts.prefetches += 1;
            let delay = self.process_rng.around(self.config.apply_mean);
            self.schedule(store, delay, StoreEvent::Prefetched(prefetch.region));
        }
        for task in hashes {
            let delay = self.process_rng.around(self.config.apply_mean).times(4);
            self.schedule(store, delay, StoreEvent::Hash(Box::new(task)));
        }
        for ready in snapshots {
            self.handle_msg(store, StoreMsg::SnapshotReady(ready));
        }
        let is_cut = |effect: &Effect| matches!(effect, Effect::Split { .. });
        let is_cut = results.iter().any(|result| result.effects.iter().any(is_cut));
        if !results.is_empty() {
            self.handle_msg(store, StoreMsg::Applied(results));
        }
        if is_cut {
            self.check_terms(store)?;
        }
        Ok(())
    }

    /// Runs a split check.
    pub(super) fn measure(&mut self, store: usize, check: SplitCheck) {
        let snapshot = self.processes[store].engine.snapshot();
        match scan::measure(check, snapshot.as_ref()) {
            Ok(checked) => self.handle_msg(store, StoreMsg::SplitChecked(checked)),
            Err(error) => self.disk_failed(store, &error),
        }
    }

    /// Computes the hash of a region.
    pub(super) fn hash(&mut self, store: usize, task: HashTask) {
        match task.run(self.queue.now().0 / 1_000_000) {
            Ok(message) => self.handle_msg(store, message),
            Err(error) => self.disk_failed(store, &error),
        }
    }

    /// Invariant I8: entries applied by a leader count as acknowledged, and once it has applied an
    /// entry of its own term no other store may hold a lease.
    fn check_leader_leases(&mut self, store: usize, result: &ApplyResult) -> Result<(), Failure> {
        let region = result.region.get();
        let lead = self.status(store, region).filter(|at| at.raft.role == raft::Role::Leader);
        let Some(lead) = lead else { return Ok(()) };
        self.invariants.fresh_reads.acknowledged(region, result.applied_index.0);
        if result.applied_term != lead.raft.term {
            return Ok(());
        }
        let point =
            self.model.region(region).and_then(|model| model.state_at(result.applied_index.0));
        let Some(described) = point.map(|point| point.region.clone()) else { return Ok(()) };
        let has_data = !self.is_scheduler_node(store);
        let known = &mut self.invariants.one_lease;
        let is_later_term = known.elected(region, lead.raft.term.0);
        let is_later_version = has_data && known.serves(&described);
        if is_later_term || is_later_version { self.check_all_leases() } else { Ok(()) }
    }

    fn check_applied(&mut self, store: usize, result: &ApplyResult) -> Result<(), Failure> {
        let ApplyResult { region, applied_index, state_hash, effects, .. } = result;
        let index = applied_index.0;
        self.trace.event(self.queue.now(), 0x100 + store as u64, index);
        let effects_of =
            |kind: fn(&Effect) -> bool| effects.iter().filter(|e| kind(e)).count() as u64;
        let compactions = effects_of(|effect| matches!(effect, Effect::CompactLog { .. }));
        let destroyed = effects_of(|effect| matches!(effect, Effect::Destroyed { .. }));
        let created = effects_of(|effect| matches!(effect, Effect::Created { .. }));
        self.counts.compactions += compactions;
        self.counts.destroyed += destroyed;
        if compactions > 0 {
            self.record_change(Change::LogGc);
        }
        if destroyed > 0 {
            self.record_change(Change::Destroy);
        }
        if index == 0 && destroyed + created > 0 {
            // The task only created or destroyed a peer; there is no applied index to compare.
            return Ok(());
        }
        self.invariants.state_machine.applied(store, region.get(), index, *state_hash)?;
        // The comparison scans the region's data: always for small regions, at every 16th entry for
        // others.
        let small = self.model.region(region.get()).is_none_or(|model| model.data.len() < 64);
        if small || index.is_multiple_of(16) {
            let engine = self.processes[store].engine();
            exactly_once::compare(&self.model, store, region.get(), engine.as_ref())?;
        }
        Ok(())
    }
}
