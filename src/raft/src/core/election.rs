//! Elections: campaigning, voting and counting votes (thesis §3.4, §3.6.1, §4.2.3, §9.6).
//!
//! Invariants: a node votes once per term, and only for a log at least as up to date as its own. A
//! vote counts only once it is persisted. A node with a committed but unapplied membership change
//! does not campaign, because it does not know the current voters. So a candidate is at most one
//! change behind, and the majorities of two consecutive memberships always overlap. Tests:
//! `testscripts/election_*`, `pre_vote_*`, `check_quorum_*`, `tests/core/persistence.rs`.

use crate::core::Raft;
use crate::quorum::VoteResult;
use crate::{
    Entry, Error, LogIndex, MessageBody, NodeId, Role, Storage, StorageError, Term, VoteRequest,
    VoteResponse,
};

/// Bytes of entries read at a time when searching for membership changes.
const SCAN_BYTES_MAX: u64 = 1 << 20;

/// Why a node campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignReason {
    /// Its election timeout expired, or the driver asked for it.
    Timeout,
    /// Its leader is transferring leadership to it.
    Transfer,
}

impl<S: Storage> Raft<S> {
    /// Starts an election. Returns false if this node may not campaign now.
    pub(crate) fn campaign(&mut self, reason: CampaignReason) -> bool {
        if self.role == Role::Leader || !self.is_promotable() || !self.may_campaign {
            return false;
        }
        if reason == CampaignReason::Timeout && self.in_leader_lease() && !self.is_only_voter() {
            return false;
        }
        if self.has_unapplied_conf_change() {
            return false;
        }
        match reason {
            CampaignReason::Timeout if self.config.pre_vote => self.start_pre_vote(),
            CampaignReason::Timeout => self.start_election(false),
            CampaignReason::Transfer => self.start_election(true),
        }
        true
    }

    /// Whether a membership change is committed and not applied on this node.
    fn has_unapplied_conf_change(&mut self) -> bool {
        // After a restart the commit index may lag behind. But a leader proposes a change only
        // after it has applied the previous one, so all changes in the log except the last are
        // committed.
        let committed = self.log.committed;
        let last = self.log.last_index();
        let Ok(changes) = self.conf_change_indexes(committed.next(), last) else { return true };
        if let [.., before, _] = changes[..] {
            self.log.commit_to(before);
        }
        self.has_conf_change_between(self.log.applied.next(), self.log.committed)
    }

    /// Whether an entry in `[from, to]` changes the membership. Returns true if entries cannot be
    /// read.
    pub(crate) fn has_conf_change_between(&self, from: LogIndex, to: LogIndex) -> bool {
        self.conf_change_indexes(from, to).map_or(true, |changes| !changes.is_empty())
    }

    /// Indexes of the entries in `[from, to]` that change the membership.
    fn conf_change_indexes(
        &self,
        from: LogIndex,
        to: LogIndex,
    ) -> Result<Vec<LogIndex>, StorageError> {
        let mut from = from.max(self.log.first_index());
        let mut found = Vec::new();
        while from <= to {
            let entries = self.log.entries(from, to.next(), SCAN_BYTES_MAX)?;
            let changes = entries.iter().filter(|entry: &&Entry| entry.kind.is_conf_change());
            found.extend(changes.map(|entry| entry.index));
            from += entries.len() as u64;
        }
        Ok(found)
    }

    fn start_pre_vote(&mut self) {
        self.become_pre_candidate();
        self.count_vote(self.id, true);
        if self.role == Role::PreCandidate {
            self.send_vote_requests(self.term.next(), false);
        }
    }

    fn start_election(&mut self, transfer: bool) {
        self.become_candidate();
        self.count_vote(self.id, true);
        if self.role == Role::Candidate {
            self.send_vote_requests(self.term, transfer);
        }
    }

    /// Handles a message of the current term as a candidate or a pre-candidate.
    pub(crate) fn step_candidate(
        &mut self,
        from: NodeId,
        term: Term,
        body: MessageBody,
    ) -> Result<(), Error> {
        match (self.role, body) {
            (
                _,
                body @ (MessageBody::Append(_)
                | MessageBody::Heartbeat { .. }
                | MessageBody::Snapshot(_)),
            ) => {
                // Another node has won this term.
                self.become_follower(self.term, Some(from));
                self.step_follower(from, body)
            }
            (Role::Candidate, MessageBody::RequestVoteResponse(response)) => {
                self.count_vote(from, !response.reject);
                self.commit_if_matches(response.commit, response.commit_term);
                Ok(())
            }
            (Role::PreCandidate, MessageBody::RequestVoteResponse(response)) => {
                if self.awaits_votes && !response.reject {
                    self.resume_election(from);
                }
                Ok(())
            }
            (Role::PreCandidate, MessageBody::RequestPreVoteResponse(response)) => {
                // A grant carries the term of its request, so grants of earlier rounds are ignored.
                if response.reject || term == self.term.next() {
                    self.count_vote(from, !response.reject);
                    self.commit_if_matches(response.commit, response.commit_term);
                }
                Ok(())
            }
            (_, MessageBody::Propose(_)) => Err(Error::NotLeader { leader: None }),
            _ => Ok(()),
        }
    }

    /// Continues the election for a vote of the current term that has arrived after the election
    /// timeout. Otherwise nobody would be elected while a vote takes longer to persist than that
    /// timeout. Voters repeat their votes without another write.
    fn resume_election(&mut self, voter: NodeId) {
        assert_eq!(self.vote, Some(self.id), "a candidate has voted for itself");
        self.become_follower(self.term, None);
        self.role = Role::Candidate;
        self.tracker.record_vote(self.id, true);
        self.count_vote(voter, true);
        if self.role == Role::Candidate {
            self.send_vote_requests(self.term, false);
        }
    }

    fn send_vote_requests(&mut self, term: Term, transfer: bool) {
        let (commit, commit_term) = self.commit_position();
        let request = VoteRequest {
            last_index: self.log.last_index(),
            last_term: self.log.last_term(),
            commit,
            commit_term,
            priority: self.config.priority,
            transfer,
        };
        let voters: Vec<NodeId> = self.tracker.membership().voters.iter().collect();
        for id in voters {
            if id == self.id {
                continue;
            }
            let body = match self.role {
                Role::PreCandidate => MessageBody::RequestPreVote(request),
                _ => MessageBody::RequestVote(request),
            };
            self.send_in_term(id, term, body);
        }
    }

    /// Commit index and its term, so that the receiver can raise its own; zeros if the term is
    /// unknown.
    fn commit_position(&self) -> (LogIndex, Term) {
        match self.log.term(self.log.committed) {
            Ok(term) => (self.log.committed, term),
            Err(_) => (LogIndex(0), Term(0)),
        }
    }

    /// Records a vote and ends the election if it is decided.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        self.tracker.record_vote(from, granted);
        match (self.tracker.vote_result(), self.role) {
            (VoteResult::Won, Role::PreCandidate) => self.start_election(false),
            (VoteResult::Won, _) => self.become_leader(),
            (VoteResult::Lost, _) => self.become_follower(self.term, None),
            (VoteResult::Pending, _) => {}
        }
    }

    /// Responds to a vote request of the current term.
    pub(crate) fn handle_request_vote(&mut self, from: NodeId, request: &VoteRequest) {
        let granted = self.may_vote_for(from, request) && self.accepts_candidate(request);
        if granted {
            self.vote = Some(from);
            self.election_elapsed_ticks = 0;
        }
        let response = self.vote_response(granted);
        self.send(from, MessageBody::RequestVoteResponse(response));
        if !granted {
            self.commit_if_matches(request.commit, request.commit_term);
        }
    }

    /// Responds whether this node would vote for `from` in `term`. Changes neither its term nor
    /// its vote.
    pub(crate) fn handle_request_pre_vote(
        &mut self,
        from: NodeId,
        term: Term,
        request: &VoteRequest,
    ) {
        let free = term > self.term || (term == self.term && self.may_vote_for(from, request));
        let is_fit = self.accepts_candidate(request);
        if !is_fit && !self.writes.has_term_or_vote() {
            // The sender waits for no write of this election, and its log cannot win the next one.
            // So this node stops waiting for slow voters.
            self.election_extension_ticks = 0;
        }
        let granted = free && is_fit;
        let response = self.vote_response(granted);
        let response_term = if granted { term } else { self.term };
        self.send_in_term(from, response_term, MessageBody::RequestPreVoteResponse(response));
        if granted {
            self.break_pre_vote_tie(from);
        } else {
            self.commit_if_matches(request.commit, request.commit_term);
        }
    }

    /// Two pre-candidates whose requests cross grant each other's. If both went on, they could
    /// split the vote, and the next election would wait for all its syncs again. So the one with
    /// the higher id withdraws, unless late votes may still decide its last election. Its timer
    /// keeps running, because `rival` may be unable to win.
    fn break_pre_vote_tie(&mut self, rival: NodeId) {
        if self.role == Role::PreCandidate && !self.awaits_votes && rival < self.id {
            self.role = Role::Follower;
            self.tracker.clear_votes();
        }
    }

    /// Whether this node may still vote for `from` in the current term.
    fn may_vote_for(&self, from: NodeId, request: &VoteRequest) -> bool {
        let free = match self.vote {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        };
        // A leader has already voted for itself, so the lease is irrelevant for it.
        let in_lease = self.role != Role::Leader && self.in_leader_lease() && !request.transfer;
        free && !in_lease
    }

    /// Whether the candidate's log is up to date and its priority is high enough.
    fn accepts_candidate(&self, request: &VoteRequest) -> bool {
        self.log.is_up_to_date(request.last_index, request.last_term)
            && (request.last_index > self.log.last_index()
                || request.priority >= self.config.priority)
    }

    fn vote_response(&self, granted: bool) -> VoteResponse {
        if granted {
            return VoteResponse::default();
        }
        let (commit, commit_term) = self.commit_position();
        VoteResponse { reject: true, commit, commit_term }
    }

    /// Commits up to `index`, which another node knows to be committed, if this log has the same
    /// entry there.
    pub(crate) fn commit_if_matches(&mut self, index: LogIndex, term: Term) {
        let committed = self.log.committed;
        if self.role == Role::Leader || index <= committed || !self.log.matches(index, term) {
            return;
        }
        self.log.commit_to(index);
        let campaigning = matches!(self.role, Role::Candidate | Role::PreCandidate);
        if campaigning && self.has_conf_change_between(committed.next(), index) {
            // The voters may have changed, so the votes of this election are no longer valid.
            self.become_follower(self.term, None);
        }
    }
}
