//! How a leader handles proposals and the responses of its followers (thesis §3.5, §3.6.2).
//!
//! Invariants: the commit index advances only to what a majority has persisted, and only if that
//! includes an entry of the current term. A proposal is accepted or refused with an error, never
//! dropped silently. Tests: `testscripts/replication_*`, `flow_*`.

use bytes::Bytes;

use crate::core::Raft;
use crate::{
    AppendResponse, Entry, Error, LogIndex, MessageBody, MessageError, NodeId, ProgressState, Role,
    Storage, Term,
};

impl<S: Storage> Raft<S> {
    pub(crate) fn step_leader(&mut self, from: NodeId, body: MessageBody) -> Result<(), Error> {
        match body {
            MessageBody::Propose(entries) => self.handle_propose(from, entries),
            MessageBody::AppendResponse(response) => self.handle_append_response(from, &response),
            MessageBody::HeartbeatResponse { commit, context } => {
                self.handle_heartbeat_response(from, commit, &context);
                Ok(())
            }
            MessageBody::TransferLeader => {
                self.start_transfer(from);
                Ok(())
            }
            MessageBody::ReadIndex { context } => {
                self.handle_read_index(Some(from), context);
                Ok(())
            }
            MessageBody::Append(_) | MessageBody::Heartbeat { .. } | MessageBody::Snapshot(_) => {
                // There cannot be two leaders in one term: the sender is faulty.
                Err(Self::refused(from, MessageError::SecondLeader(self.id)))
            }
            _ => Ok(()),
        }
    }

    /// Whether an entry of the current term is committed. Before that, the leader's commit index
    /// may lag behind that of earlier leaders.
    pub(crate) fn is_term_committed(&self) -> bool {
        self.log.committed >= self.term_start
    }

    /// Appends a command and returns its index.
    pub(crate) fn propose(&mut self, context: Bytes, data: Bytes) -> Result<LogIndex, Error> {
        self.admit_proposal((context.len() + data.len()) as u64)?;
        Ok(self.append_own(crate::EntryKind::Normal, context, data))
    }

    /// Checks whether a proposal is allowed now, and adds its size to the uncommitted bytes.
    pub(crate) fn admit_proposal(&mut self, payload_bytes: u64) -> Result<(), Error> {
        if self.role != Role::Leader {
            return Err(Error::NotLeader { leader: self.leader });
        }
        if let Some(transferee) = self.transferee() {
            return Err(Error::TransferInProgress { transferee });
        }
        let bytes = self.uncommitted_bytes;
        let bytes_max = self.config.uncommitted_bytes_max;
        // One proposal is always allowed, whatever its size; empty proposals are not counted.
        if payload_bytes > 0 && bytes > 0 && bytes + payload_bytes > bytes_max {
            return Err(Error::UncommittedFull { bytes, bytes_max });
        }
        self.uncommitted_bytes += payload_bytes;
        Ok(())
    }

    /// Subtracts committed entries from the uncommitted bytes.
    pub(crate) fn reduce_uncommitted_size(&mut self, entries: &[Entry]) {
        if self.role == Role::Leader && self.uncommitted_bytes > 0 {
            let own = entries.iter().filter(|entry| entry.index >= self.term_start);
            let bytes: u64 = own.map(Entry::payload_bytes).sum();
            self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(bytes);
        }
    }

    /// Handles a proposal that a follower has forwarded.
    fn handle_propose(&mut self, from: NodeId, entries: Vec<Entry>) -> Result<(), Error> {
        for entry in entries {
            if entry.kind.is_conf_change() {
                let change = crate::wire::decode_conf_change(&entry);
                let change =
                    change.map_err(|_| Self::refused(from, MessageError::MalformedProposal))?;
                self.admit_conf_change(&change)?;
                self.admit_proposal(entry.payload_bytes())?;
                self.pending_conf_index = self.append_own(entry.kind, entry.context, entry.data);
            } else {
                self.propose(entry.context, entry.data)?;
            }
        }
        Ok(())
    }

    fn handle_append_response(
        &mut self,
        from: NodeId,
        response: &AppendResponse,
    ) -> Result<(), Error> {
        let last_index = self.log.last_index();
        if response.reject.is_none() && response.index > last_index {
            let index = response.index;
            return Err(Self::refused(
                from,
                MessageError::AcknowledgesUnknown { index, last_index },
            ));
        }
        let Some(progress) = self.tracker.get_mut(from) else { return Ok(()) };
        progress.recent_active = true;
        progress.commit = progress.commit.max(response.commit);
        if response.request_snapshot != LogIndex(0) {
            self.handle_snapshot_request(from, response);
        } else if let Some(reject) = response.reject {
            let hint = match reject.hint_term {
                Term(0) => reject.hint_index,
                term => {
                    let known = reject.hint_index.min(last_index);
                    self.log.find_conflict_by_term(known, term, LogIndex(0)).0
                }
            };
            let progress = self.tracker.get_mut(from).expect("a member");
            if progress.reject(response.index, hint) {
                self.send_append(from, true);
            }
        } else {
            self.handle_append_accepted(from, response.index);
        }
        Ok(())
    }

    fn handle_snapshot_request(&mut self, from: NodeId, response: &AppendResponse) {
        let progress = self.tracker.get_mut(from).expect("a member");
        let stale = response.index < progress.matched && progress.state != ProgressState::Probe;
        if stale || progress.state == ProgressState::Snapshot {
            return;
        }
        progress.become_probe();
        progress.requested_snapshot = response.request_snapshot;
        self.send_append(from, true);
    }

    fn handle_append_accepted(&mut self, from: NodeId, index: LogIndex) {
        let first_index = self.log.first_index();
        let last_index = self.log.last_index();
        let progress = self.tracker.get_mut(from).expect("a member");
        let advanced = progress.acknowledge(index);
        match progress.state {
            ProgressState::Probe if advanced || index == progress.matched => {
                progress.become_replicate()
            }
            ProgressState::Probe => {}
            ProgressState::Replicate => progress.inflights.free_to(index),
            ProgressState::Snapshot if advanced && progress.matched.next() >= first_index => {
                progress.become_probe();
                progress.become_replicate();
            }
            ProgressState::Snapshot => {}
        }
        let matched = progress.matched;
        let next = progress.next;
        // While the member was probed, it may have missed entries and the commit index.
        let commit_unsent =
            self.config.commit_broadcast && progress.commit_sent < self.log.committed.min(matched);
        self.replicate_due |= next <= last_index || commit_unsent;
        if advanced {
            self.advance_commit();
        }
        if self.transferee() == Some(from) && matched == last_index {
            self.send_timeout_now(from);
        }
    }

    fn handle_heartbeat_response(&mut self, from: NodeId, commit: LogIndex, context: &Bytes) {
        let last_index = self.log.last_index();
        let Some(progress) = self.tracker.get_mut(from) else { return };
        progress.recent_active = true;
        progress.commit = progress.commit.max(commit);
        progress.probe_sent = false;
        // Without this append a member that has all entries would stay in state probe for ever.
        let behind = progress.matched < last_index
            || progress.state == ProgressState::Probe
            || progress.requested_snapshot != LogIndex(0);
        if behind {
            // An append may have been lost. An empty append finds out, and is allowed even when the
            // inflight limits are reached.
            self.send_append(from, true);
        }
        self.handle_read_ack(from, context);
    }

    /// Commits the entries that a majority has persisted, if they include one of the current term
    /// (thesis §3.6.2).
    pub(crate) fn advance_commit(&mut self) {
        let reached = self.tracker.quorum_index().min(self.log.last_index());
        if reached <= self.log.committed || reached < self.term_start {
            return;
        }
        let first_of_term = !self.is_term_committed();
        self.log.commit_to(reached);
        self.replicate_due = true;
        if first_of_term && self.is_term_committed() {
            self.release_postponed_reads();
            self.leave_joint_if_due();
        }
    }

    /// Records the persisted index of the leader's own log, like a follower's acknowledgement.
    pub(crate) fn acknowledge_own_log(&mut self) {
        let persisted = self.log.persisted;
        if let Some(own) = self.tracker.get_mut(self.id)
            && own.acknowledge(persisted)
        {
            self.advance_commit();
        }
    }
}
