//! A peer's part of a [`StoreReady`](crate::msg::StoreReady): the contents of a Raft Ready become
//! write operations, messages and tasks.
//!
//! Several rounds may be under way at once. The `persisted_messages` of a Raft Ready (votes,
//! acknowledgements) are sent once its log write is durable. If a Ready has nothing to write while
//! earlier ones are still being written, they wait for the last of these, because they must be sent
//! in the order in which Raft created them.

use raft::{Entry, Ready, Role};

use super::state::{Context, Peer, SizeRequest};
use crate::apply::ApplyTask;
use crate::log_read::{LogRead, LogReadResult};
use crate::ready::ReadyBuilder;

impl Peer {
    /// Whether [`Peer::collect_ready`] would do anything.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.requests.writes.is_empty()
            || self.requests.reads.has_waiting()
            || self.apply.has_tasks()
            || self.log.gc.has_compacted()
            || self.stats.size.has_request()
            || (self.outgoing.is_heartbeat_due() && self.log.persistence.is_membership_durable())
            || self.log.persistence.is_membership_unsynced()
            || !self.outgoing.is_empty()
            || self.stats.consistency.as_ref().is_some_and(|checks| checks.has_alarms())
            || self.snapshot.is_ready(&self.apply)
            || self.snapshot.is_received()
            || self.snapshot.wants_merge_sources_destroyed(&self.apply)
            || self.has_unrecorded_loss()
            || self.wants_snapshot()
            || self.raft.has_ready()
    }

    pub(crate) fn awaits_log_write(&self) -> bool {
        !self.log.persistence.is_idle() || self.log.persistence.is_membership_syncing()
    }

    /// Log writes up to `context.persisted_write` are durable.
    pub(super) fn on_persisted(&mut self, context: &Context<'_>) {
        let number = context.persisted_write;
        if let Some(ready) = self.log.persistence.finish(number) {
            self.raft.on_persist(ready);
            self.observe_leadership(context);
        }
        self.log.persistence.finish_membership(number);
        self.snapshot.on_persisted(number);
    }

    /// Adds everything that this peer wants done.
    pub(crate) fn collect_ready(&mut self, context: &Context<'_>, out: &mut ReadyBuilder) {
        if self.is_leader() {
            self.propose_writes(context);
            self.start_read_round(context);
        }
        self.delete_compacted(out);
        self.start_install(out);
        self.apply.move_tasks_to(&mut out.ready.apply);
        while self.raft.has_ready() {
            let ready = self.raft.ready();
            self.raft.advance_append_async(&ready);
            self.handle_raft_ready(ready, context, out);
        }
        let defer = self.raft.role() == Role::Follower
            && self.requests.is_idle()
            && self.activity.tick_rate.may_defer_apply(self.apply.handed_index());
        self.raft.defer_apply(defer);
        out.ready.discarded_snapshots.extend(self.take_refused_snapshot());
        out.outbox.extend(self.outgoing.take_messages());
        self.outgoing.move_questions_to(&mut out.ready.region_queries);
        if let Some(checks) = &mut self.stats.consistency {
            checks.move_alarms_to(&mut out.ready.alarms);
        }
        self.record_lost_entries(out);
        self.sync_membership(out);
        if self.log.persistence.is_membership_durable()
            && self.outgoing.take_heartbeat_due()
            && self.is_leader()
        {
            let heartbeat = self.region_heartbeat(context);
            out.ready.heartbeats.push(heartbeat);
        }
        match self.stats.size.take_request(self.region.meta()) {
            Some(SizeRequest::Check(check)) => out.ready.split_checks.push(check),
            Some(SizeRequest::SplitIds(request)) => out.ready.split_requests.push(request),
            None => {}
        }
    }

    /// Whether this leader wants old entries for followers that lag, and has to wait for its turn.
    /// Returns true once for each turn.
    pub(crate) fn requests_log_reads(&mut self) -> bool {
        self.raft.storage_mut().take_read_request()
    }

    /// It is this peer's turn: has the entries read, if they are still of use.
    pub(crate) fn begin_log_read(&mut self, context: &Context<'_>, out: &mut ReadyBuilder) {
        let (Some(term), Some(wanted)) =
            (self.leadership.term(), self.raft.storage().wanted_entries())
        else {
            self.raft.storage_mut().offer_old_entries(None, Vec::new());
            return self.raft.storage_mut().release_old_entries();
        };
        let config = context.config;
        out.ready.log_reads.push(LogRead {
            region: self.region.id(),
            term,
            from: wanted.start,
            to: wanted.end.min(wanted.start + config.old_entries_max as u64),
            bytes_max: config.old_entries_bytes_max.min(config.append_bytes_max),
        });
    }

    /// Whether the log still has the entries that it had when `read` began.
    pub(crate) fn is_current(&self, read: &LogRead) -> bool {
        self.leadership.term() == Some(read.term)
            && read.from > self.raft.storage().truncated_index()
    }

    /// Sends the entries that were read to the followers that lack them.
    pub(crate) fn send_old_entries(
        &mut self,
        result: LogReadResult,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        let entries = result.entries.ok().filter(|_| self.is_current(&result.read));
        self.raft
            .storage_mut()
            .offer_old_entries(result.previous_term, entries.unwrap_or_default());
        if !self.is_hibernated() {
            self.raft.retry_appends();
            self.collect_ready(context, out);
        }
        self.raft.storage_mut().release_old_entries();
    }

    /// Makes the record of a membership change durable: a synced log write covers all that was
    /// written before.
    fn sync_membership(&mut self, out: &mut ReadyBuilder) {
        if self.log.persistence.is_membership_unsynced() {
            self.log.persistence.sync_membership(out.write_number);
            out.sync = true;
        }
    }

    fn handle_raft_ready(
        &mut self,
        mut ready: Ready,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        self.renew_lease_by_commit(context);
        for state in &ready.read_states {
            self.on_read_state(state, context);
        }
        for dropped in &ready.dropped_reads {
            self.requests.reads.drop_round(dropped);
        }
        let messages = std::mem::take(&mut ready.messages);
        self.send(messages, context, out);
        let wrote = self.write(&mut ready, context, out);
        let promises = std::mem::take(&mut ready.persisted_messages);
        if wrote {
            self.log.persistence.add(out.write_number, ready.number);
        }
        match self.log.persistence.attach(ready.number) {
            Some(write) => {
                let held = out.log_writes.held_by(write);
                for promise in promises {
                    self.post(promise, context, &mut held.outbox);
                }
            }
            None => {
                self.send(promises, context, out);
                self.raft.on_persist(ready.number);
                self.observe_leadership(context);
            }
        }
        self.hand_over(ready.committed_entries, out);
    }

    /// Adds to the log write. Returns whether there was anything to add.
    fn write(&mut self, ready: &mut Ready, context: &Context<'_>, out: &mut ReadyBuilder) -> bool {
        let mut wrote = false;
        if let Some(snapshot) = ready.snapshot.take() {
            self.accept_snapshot(&snapshot, context, out);
            wrote = true;
        }
        if !ready.entries.is_empty() {
            self.log.gc.on_appended(ready.entries.iter().map(Entry::size_bytes).sum());
            self.raft.storage_mut().append(&ready.entries, &mut out.batch);
            self.activity.tick_rate.on_appended(&ready.entries);
            wrote = true;
        }
        if let Some(state) = &ready.hard_state {
            wrote |= self.raft.storage_mut().put_hard_state(state, &mut out.batch);
        }
        out.sync |= wrote && ready.must_sync;
        wrote
    }

    /// Gives committed entries to the applier, with the replies that wait for them. While a
    /// snapshot is installed they are held back.
    fn hand_over(&mut self, entries: Vec<Entry>, out: &mut ReadyBuilder) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        self.apply.hand_over(&entries);
        self.activity.tick_rate.on_handed_over();
        let proposals = self.requests.proposals.take_up_to(last);
        if let Some(entries) = self.snapshot.hold(entries) {
            let region = self.region.id();
            out.ready.apply.push(ApplyTask::Committed { region, entries, proposals });
        }
    }
}
