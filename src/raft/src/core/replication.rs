//! Replication by the leader: appends, snapshots and heartbeats (thesis §3.5, §5, §10.2.1).
//!
//! Appends are not created per proposal but with the next Ready, so that all proposals in between,
//! and the commit index, go into one message per follower. Tests: `testscripts/replication_*`,
//! `flow_*`, `snapshot_*`.

use bytes::Bytes;

use crate::core::Raft;
use crate::{
    Append, Entry, LogIndex, MessageBody, NodeId, ProgressState, Role, Storage, StorageError,
};

impl<S: Storage> Raft<S> {
    /// Sends every follower the entries it lacks, within its inflight limits.
    pub(crate) fn replicate(&mut self) {
        if !std::mem::take(&mut self.replicate_due) || self.role != Role::Leader {
            return;
        }
        for position in 0..self.tracker.len() {
            let id = self.tracker.at(position);
            if id != self.id {
                while self.send_append(id, false) {}
            }
        }
    }

    /// Sends one append, or a snapshot if the entries were compacted. With `even_empty` the append
    /// is sent even without entries. Returns true if it had entries and more may follow.
    pub(crate) fn send_append(&mut self, id: NodeId, even_empty: bool) -> bool {
        let max = self.inflight_limits();
        let Some(progress) = self.tracker.get(id) else { return false };
        if progress.suspended {
            return false;
        }
        if progress.requested_snapshot != LogIndex(0) {
            self.send_snapshot(id);
            return false;
        }
        let full = progress.is_paused(max);
        if full && (progress.state != ProgressState::Replicate || !even_empty) {
            return false;
        }
        let next = progress.next;
        let commit_sent = progress.commit_sent;
        let last = self.log.last_index();
        let commit_unsent =
            self.config.commit_broadcast && commit_sent < self.log.committed.min(next.prev());
        if next > last && !even_empty && !commit_unsent {
            return false;
        }
        let prev_index = next.prev();
        // The entries are read first: if they are not available yet, the term need not be read.
        let is_empty = full || next > last || progress.drops_appends();
        let entries = if is_empty { Ok(Vec::new()) } else { self.fetch(next, last) };
        let found = entries.and_then(|entries| Ok((self.log.term(prev_index)?, entries)));
        let (prev_term, entries) = match found {
            Ok(found) => found,
            Err(StorageError::Compacted) => {
                self.send_snapshot(id);
                return false;
            }
            // The entries cannot be read yet. The driver or the next heartbeat response triggers
            // another attempt.
            Err(_) => return false,
        };
        let commit = self.log.committed;
        let last_sent = prev_index + entries.len() as u64;
        let bytes = entries.iter().map(Entry::size_bytes).sum();
        let has_entries = !entries.is_empty();
        let progress = self.tracker.get_mut(id).expect("a member");
        progress.commit_sent = progress.commit_sent.max(commit.min(last_sent));
        if has_entries || progress.state == ProgressState::Probe {
            progress.sent(last_sent, bytes);
        }
        // In state probe only one append is sent at a time.
        let more = has_entries && progress.state == ProgressState::Replicate && last_sent < last;
        self.send(id, MessageBody::Append(Append { prev_index, prev_term, entries, commit }));
        more
    }

    fn fetch(&self, from: LogIndex, last: LogIndex) -> Result<Vec<Entry>, StorageError> {
        self.log.entries_to_send(from, last.next(), self.config.message_entries_bytes_max)
    }

    fn send_snapshot(&mut self, id: NodeId) {
        let progress = self.tracker.get(id).expect("a member");
        if !progress.recent_active || progress.state == ProgressState::Snapshot {
            return;
        }
        let Ok(snapshot) = self.log.storage.snapshot(progress.requested_snapshot, id) else {
            // The snapshot is not ready, or has failed. The next heartbeat response triggers
            // another attempt.
            return;
        };
        let usable = snapshot.index > LogIndex(0)
            && snapshot.index <= self.log.committed
            && snapshot.conf_state.contains(id);
        if !usable {
            // `id` would refuse a snapshot from before it joined: wait for a newer one.
            return;
        }
        let progress = self.tracker.get_mut(id).expect("a member");
        progress.become_snapshot(snapshot.index);
        progress.requested_snapshot = LogIndex(0);
        self.send(id, MessageBody::Snapshot(snapshot));
    }

    /// Sends a heartbeat with `context` to every other member.
    pub(crate) fn send_heartbeats(&mut self, context: &Bytes) {
        for position in 0..self.tracker.len() {
            let id = self.tracker.at(position);
            if id == self.id {
                continue;
            }
            self.send_heartbeat(id, context.clone());
        }
    }

    fn send_heartbeat(&mut self, id: NodeId, context: Bytes) {
        let matched = self.tracker.get(id).map_or(LogIndex(0), |progress| progress.matched);
        // A follower must not commit entries that it may not have.
        let commit = self.log.committed.min(matched);
        self.send(id, MessageBody::Heartbeat { commit, context });
    }

    /// Sends the regular heartbeats. They carry the newest read round if it is not confirmed yet.
    pub(crate) fn heartbeat(&mut self) {
        let context = self.round_context_for_heartbeat();
        self.send_heartbeats(&context);
    }

    /// Handles a message to `id` that could not be delivered: the appends in flight are probably
    /// lost too.
    pub(crate) fn report_unreachable(&mut self, id: NodeId) {
        if self.role == Role::Leader
            && let Some(progress) = self.tracker.get_mut(id)
            && progress.state == ProgressState::Replicate
        {
            progress.become_probe();
        }
    }

    /// Handles the outcome of a snapshot sent to `id`.
    pub(crate) fn report_snapshot(&mut self, id: NodeId, ok: bool) {
        if self.role == Role::Leader
            && let Some(progress) = self.tracker.get_mut(id)
            && progress.state == ProgressState::Snapshot
        {
            if !ok {
                progress.pending_snapshot = LogIndex(0);
            }
            progress.become_probe();
            // Wait for a response to the snapshot or to a heartbeat before sending anything else.
            progress.probe_sent = true;
        }
    }
}
