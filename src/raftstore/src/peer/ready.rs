//! A peer's part of a [`StoreReady`](crate::msg::StoreReady): the contents of a Raft Ready become
//! write operations, messages and tasks.
//!
//! Several rounds may be under way at once. The `persisted_messages` of a Raft Ready (votes,
//! acknowledgements) are sent once its log write is durable. If a Ready has nothing to write while
//! earlier ones are still being written, they wait for the last of these, because they must be sent
//! in the order in which Raft created them.

use std::collections::VecDeque;

use raft::{Entry, Ready, Role};

use super::size::SizeRequest;
use super::{Context, Peer};
use crate::ready::ReadyBuilder;

/// A log write that contains data of this peer.
#[derive(Clone, Copy, Debug)]
struct PendingWrite {
    number: u64,
    /// Raft's Readies up to this one are durable with it.
    ready: u64,
}

/// The record of the last membership change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum MembershipRecord {
    #[default]
    Durable,
    /// Written by the applier, which does not sync; the next log write makes it durable.
    Unsynced,
    /// Durable with this log write.
    Syncing(u64),
}

/// Pending log writes that contain data of this peer, and what becomes durable with them.
///
/// Invariants:
/// 1. Raft's Readies become durable in order. One that has nothing to write while earlier ones are
///    still being written counts as part of the last of these, because its messages may depend on
///    them.
/// 2. Other peers are notified of a membership change only once its record is durable here. A peer
///    that destroys itself must not leave behind a region that counts on its vote again after a
///    crash.
#[derive(Debug, Default)]
pub(super) struct Persistence {
    /// The writes under way, oldest first.
    pending: VecDeque<PendingWrite>,
    membership: MembershipRecord,
}

impl Persistence {
    /// Whether all that Raft wanted written is durable, as far as this peer has been told.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Log write `number` holds the writes of `ready`.
    pub(super) fn add(&mut self, number: u64, ready: u64) {
        self.pending.push_back(PendingWrite { number, ready });
    }

    /// `ready` counts as durable with the last write under way; returns its number, or `None` if
    /// there is none.
    fn attach(&mut self, ready: u64) -> Option<u64> {
        let last = self.pending.back_mut()?;
        last.ready = ready;
        Some(last.number)
    }

    /// Log writes up to `number` are durable. Returns the last Ready that became durable.
    pub(super) fn finish(&mut self, number: u64) -> Option<u64> {
        let mut durable = None;
        while self.pending.front().is_some_and(|write| write.number <= number) {
            durable = self.pending.pop_front();
        }
        durable.map(|write| write.ready)
    }

    /// The applier has written the record of a membership change.
    pub(super) fn membership_changed(&mut self) {
        self.membership = MembershipRecord::Unsynced;
    }

    pub(super) fn is_membership_durable(&self) -> bool {
        self.membership == MembershipRecord::Durable
    }

    /// Whether a log write is still to be asked for that makes the membership durable.
    fn is_membership_unsynced(&self) -> bool {
        self.membership == MembershipRecord::Unsynced
    }

    fn is_membership_syncing(&self) -> bool {
        matches!(self.membership, MembershipRecord::Syncing(_))
    }

    /// Log write `number` is synced, and with it all that was written before.
    fn sync_membership(&mut self, number: u64) {
        self.membership = MembershipRecord::Syncing(number);
    }

    /// Log writes up to `number` are durable.
    fn finish_membership(&mut self, number: u64) {
        if matches!(self.membership, MembershipRecord::Syncing(at) if at <= number) {
            self.membership = MembershipRecord::Durable;
        }
    }
}

impl Peer {
    /// Whether [`Peer::collect_ready`] would do anything.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.requests.writes.is_empty()
            || self.requests.reads.has_waiting()
            || !self.apply.tasks.is_empty()
            || self.log_gc.has_compacted()
            || self.size.has_request()
            || (self.outgoing.heartbeat_due && self.persistence.is_membership_durable())
            || self.persistence.is_membership_unsynced()
            || !self.outgoing.is_empty()
            || self.consistency.as_ref().is_some_and(|checks| !checks.alarms.is_empty())
            || self.snapshot.is_ready(&self.apply)
            || self.snapshot.is_received()
            || self.snapshot.wants_merge_sources_destroyed(&self.apply)
            || self.has_unrecorded_loss()
            || self.wants_snapshot()
            || self.raft.has_ready()
    }

    pub(crate) fn awaits_log_write(&self) -> bool {
        !self.persistence.is_idle() || self.persistence.is_membership_syncing()
    }

    /// Log writes up to `context.persisted_write` are durable.
    pub(super) fn on_persisted(&mut self, context: &Context<'_>) {
        let number = context.persisted_write;
        if let Some(ready) = self.persistence.finish(number) {
            self.raft.on_persist(ready);
            self.observe_leadership(context);
        }
        self.persistence.finish_membership(number);
        self.snapshot.on_persisted(number);
    }

    /// Adds everything that this peer wants done.
    pub(crate) fn collect_ready(&mut self, context: &Context<'_>, out: &mut ReadyBuilder) {
        if self.is_leader() {
            self.propose_writes(context);
            self.compact_grown_log(context);
            self.start_read_round();
        }
        self.delete_compacted(out);
        self.start_install(out);
        out.ready.apply.append(&mut self.apply.tasks);
        while self.raft.has_ready() {
            let ready = self.raft.ready();
            self.raft.advance_append_async(&ready);
            self.handle_raft_ready(ready, context, out);
        }
        let defer = self.raft.role() == Role::Follower
            && self.requests.is_idle()
            && self.deferred_apply.may_defer_apply(self.apply.handed_index(), context.config);
        self.raft.defer_apply(defer);
        out.ready.discarded_snapshots.extend(self.take_refused_snapshot());
        out.outbox.extend(self.outgoing.messages.drain(..));
        out.ready.region_queries.append(&mut self.outgoing.questions);
        if let Some(checks) = &mut self.consistency {
            out.ready.alarms.append(&mut checks.alarms);
        }
        self.record_lost_entries(out);
        self.sync_membership(out);
        if self.persistence.is_membership_durable()
            && std::mem::take(&mut self.outgoing.heartbeat_due)
            && self.is_leader()
        {
            let heartbeat = self.region_heartbeat(context);
            out.ready.heartbeats.push(heartbeat);
        }
        match self.size.take_request(self.region.meta()) {
            Some(SizeRequest::Check(check)) => out.ready.split_checks.push(check),
            Some(SizeRequest::SplitIds(request)) => out.ready.split_requests.push(request),
            None => {}
        }
    }

    /// Makes the record of a membership change durable: a synced log write covers all that was
    /// written before.
    fn sync_membership(&mut self, out: &mut ReadyBuilder) {
        if self.persistence.is_membership_unsynced() {
            self.persistence.sync_membership(out.write_number);
            out.sync = true;
        }
    }

    fn handle_raft_ready(
        &mut self,
        mut ready: Ready,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        for state in &ready.read_states {
            self.on_read_state(state);
        }
        for dropped in &ready.dropped_reads {
            self.requests.reads.drop_round(dropped);
        }
        let messages = std::mem::take(&mut ready.messages);
        self.send(messages, context, out);
        let wrote = self.write(&mut ready, context, out);
        let promises = std::mem::take(&mut ready.persisted_messages);
        if wrote {
            self.persistence.add(out.write_number, ready.number);
        }
        match self.persistence.attach(ready.number) {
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
            self.log_gc.on_appended(ready.entries.iter().map(Entry::size_bytes).sum());
            self.raft.storage_mut().append(&ready.entries, &mut out.batch);
            self.deferred_apply.on_appended(&ready.entries);
            wrote = true;
        }
        if let Some(state) = &ready.hard_state {
            wrote |= self.raft.storage_mut().put_hard_state(state, &mut out.batch);
        }
        out.sync |= wrote && ready.must_sync;
        wrote
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ready_without_a_write_waits_for_the_last_one_under_way() {
        let mut persistence = Persistence::default();
        assert_eq!(persistence.attach(1), None);
        persistence.add(4, 2);
        persistence.add(6, 3);
        assert_eq!(persistence.attach(5), Some(6));
        assert_eq!(persistence.finish(5), Some(2));
        assert_eq!(persistence.finish(5), None);
        assert_eq!(persistence.finish(7), Some(5));
        assert!(persistence.is_idle());
    }

    #[test]
    fn a_membership_is_durable_with_the_write_that_syncs_it() {
        let mut persistence = Persistence::default();
        persistence.membership_changed();
        persistence.finish_membership(9);
        assert!(persistence.is_membership_unsynced());
        persistence.sync_membership(10);
        persistence.finish_membership(9);
        assert!(persistence.is_membership_syncing());
        persistence.finish_membership(10);
        assert!(persistence.is_membership_durable());
    }
}
