//! How a follower handles messages of its term: it replicates the leader's log (thesis §3.5, §5).

use crate::conf_change::Membership;
use crate::core::Raft;
use crate::core::election::CampaignReason;
use crate::log::AppendOutcome;
use crate::{
    Append, AppendResponse, Error, LogIndex, MessageBody, MessageError, NodeId, ReadState, Reject,
    Role, Snapshot, Storage,
};

impl<S: Storage> Raft<S> {
    pub(crate) fn step_follower(&mut self, from: NodeId, body: MessageBody) -> Result<(), Error> {
        match body {
            MessageBody::Append(append) => {
                self.accept_leader(from)?;
                self.handle_append(from, append)
            }
            MessageBody::Heartbeat { commit, context } => {
                self.accept_leader(from)?;
                self.commit_from_heartbeat(from, commit)?;
                let commit = self.log.committed;
                self.send(from, MessageBody::HeartbeatResponse { commit, context });
                if self.requested_snapshot != LogIndex(0) {
                    self.send_snapshot_request(from);
                }
                Ok(())
            }
            MessageBody::Snapshot(snapshot) => {
                self.accept_leader(from)?;
                self.handle_snapshot(from, snapshot);
                Ok(())
            }
            MessageBody::TimeoutNow => {
                self.campaign(CampaignReason::Transfer);
                Ok(())
            }
            MessageBody::ReadIndexResponse { index, context } => {
                if let Some(context) = self.forwarded.complete(&context) {
                    self.read_states.push(ReadState { index, context });
                }
                Ok(())
            }
            MessageBody::TransferLeader => {
                self.forward_transfer(from);
                Ok(())
            }
            MessageBody::Propose(_) => Err(Error::NotLeader { leader: self.leader }),
            _ => Ok(()),
        }
    }

    /// Accepts the sender as leader of the current term and restarts the election timeout.
    fn accept_leader(&mut self, from: NodeId) -> Result<(), Error> {
        match self.leader {
            Some(leader) if leader != from => {
                return Err(Self::refused(from, MessageError::SecondLeader(leader)));
            }
            Some(_) => {}
            None => self.leader = Some(from),
        }
        self.record_leader_contact();
        Ok(())
    }

    fn commit_from_heartbeat(&mut self, from: NodeId, commit: LogIndex) -> Result<(), Error> {
        let last_index = self.log.last_index();
        if commit > last_index {
            // A leader sends no commit index beyond what this node has acknowledged: one of the two
            // has lost entries.
            return Err(Self::refused(from, MessageError::CommitBeyondLog { commit, last_index }));
        }
        self.log.commit_to(commit);
        Ok(())
    }

    fn handle_append(&mut self, from: NodeId, append: Append) -> Result<(), Error> {
        if self.tracker.len() == 0 && self.requested_snapshot == LogIndex(0) {
            // This node does not know the membership. Entries only contain changes to it; a
            // snapshot contains all of it.
            self.requested_snapshot = self.log.committed.max(LogIndex(1));
        }
        if self.requested_snapshot != LogIndex(0) {
            self.send_snapshot_request(from);
            return Ok(());
        }
        let Append { prev_index, prev_term, entries, commit } = append;
        if prev_index < self.log.committed {
            self.acknowledge(from, prev_index, self.log.committed);
            return Ok(());
        }
        let appended = self.log.append((prev_index, prev_term), entries);
        match appended.map_err(|reason| Self::refused(from, reason))? {
            AppendOutcome::Match { last_new, written_from } => {
                if let Some(written_from) = written_from {
                    self.writes.invalidate_from(written_from);
                }
                self.log.commit_to(commit.min(last_new));
                self.acknowledge(from, prev_index, last_new);
            }
            AppendOutcome::Mismatch => {
                let hint = prev_index.min(self.log.last_index());
                // Logs cannot conflict up to the commit index.
                let floor = self.log.committed;
                let (hint_index, hint_term) =
                    self.log.find_conflict_by_term(hint, prev_term, floor);
                let response = AppendResponse {
                    index: prev_index,
                    reject: Some(Reject { hint_index, hint_term }),
                    commit: self.log.committed,
                    request_snapshot: LogIndex(0),
                };
                self.send(from, MessageBody::AppendResponse(response));
            }
        }
        Ok(())
    }

    /// Acknowledges an append after `prev`: this log matches the leader's up to `last`.
    fn acknowledge(&mut self, leader: NodeId, prev: LogIndex, last: LogIndex) {
        let index = self.acknowledgements.next(prev, last);
        self.send_acknowledgement(leader, index);
    }

    /// Acknowledges no further entries while `defer` is set, and all of them afterwards.
    pub(crate) fn defer_acknowledgements(&mut self, defer: bool) {
        if let Some(index) = self.acknowledgements.defer(defer)
            && self.role == Role::Follower
            && let Some(leader) = self.leader
        {
            self.send_acknowledgement(leader, index);
        }
    }

    fn send_acknowledgement(&mut self, to: NodeId, index: LogIndex) {
        let commit = self.log.committed;
        let response = AppendResponse { index, commit, ..AppendResponse::default() };
        self.send(to, MessageBody::AppendResponse(response));
    }

    fn handle_snapshot(&mut self, from: NodeId, snapshot: Snapshot) {
        let requested = self.requested_snapshot != LogIndex(0);
        let floor = if requested { self.requested_snapshot } else { self.log.committed.next() };
        let floor = floor.max(self.log.committed);
        if snapshot.index < floor {
            self.send_acknowledgement(from, self.log.committed);
            return;
        }
        if !requested && self.log.matches(snapshot.index, snapshot.term) {
            // The log already has these entries; the snapshot only proves that they are committed.
            self.log.commit_to(snapshot.index);
            self.send_acknowledgement(from, self.log.committed);
            return;
        }
        let membership = Membership::restore(&snapshot.conf_state);
        let membership = membership.expect("checked by `validate`");
        self.requested_snapshot = LogIndex(0);
        self.writes.invalidate_all();
        self.acknowledgements.restart();
        self.log.restore(snapshot);
        self.tracker.change(membership, self.log.last_index().next());
        self.send_acknowledgement(from, self.log.last_index());
    }

    /// Requests a snapshot at or after the current commit index from the leader.
    pub(crate) fn request_snapshot(&mut self) -> Result<(), Error> {
        let Some(leader) = self.leader.filter(|leader| *leader != self.id) else {
            return Err(Error::RequestSnapshot { reason: "there is no known leader" });
        };
        if self.log.unstable.snapshot.is_some() || self.requested_snapshot != LogIndex(0) {
            return Err(Error::RequestSnapshot { reason: "a snapshot is already pending" });
        }
        self.requested_snapshot = self.log.committed.max(LogIndex(1));
        self.send_snapshot_request(leader);
        Ok(())
    }

    fn send_snapshot_request(&mut self, to: NodeId) {
        let commit = self.log.committed;
        let response = AppendResponse {
            index: commit,
            reject: Some(Reject {
                hint_index: self.log.last_index(),
                hint_term: self.log.term(commit).unwrap_or_default(),
            }),
            commit,
            request_snapshot: self.requested_snapshot,
        };
        self.send(to, MessageBody::AppendResponse(response));
    }
}
