//! Entry point for messages: the rules that apply before a role handles a message, that is terms
//! (thesis §3.3), the leader lease (§4.2.3) and pre-votes (§9.6).

use crate::core::Raft;
use crate::{
    AppendResponse, Error, Message, MessageBody, NodeId, Role, Storage, Term, VoteResponse,
};

impl<S: Storage> Raft<S> {
    pub(crate) fn step(&mut self, message: Message) -> Result<(), Error> {
        self.validate(&message)?;
        let termless = matches!(
            message.body,
            MessageBody::Propose(_) | MessageBody::ReadIndex { .. } | MessageBody::TransferLeader
        );
        if !termless || message.term != Term(0) {
            if message.term > self.term && !self.step_newer_term(&message) {
                return Ok(());
            }
            if message.term < self.term && !self.step_older_term(&message) {
                return Ok(());
            }
        }
        let Message { from, term, body, .. } = message;
        match body {
            MessageBody::RequestVote(request) => self.handle_request_vote(from, &request),
            MessageBody::RequestPreVote(request) => {
                self.handle_request_pre_vote(from, term, &request)
            }
            body => match self.role {
                Role::Leader => self.step_leader(from, body)?,
                Role::Candidate | Role::PreCandidate => self.step_candidate(from, term, body)?,
                Role::Follower => self.step_follower(from, body)?,
            },
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        Ok(())
    }

    /// Handles the newer term of a message. Returns whether the message has to be processed
    /// further.
    fn step_newer_term(&mut self, message: &Message) -> bool {
        let leader = match &message.body {
            MessageBody::RequestVote(request) | MessageBody::RequestPreVote(request)
                if !request.transfer && self.in_leader_lease() =>
            {
                return false;
            }
            // Pre-votes do not change terms: a request and a granted response carry the candidate's
            // next term.
            MessageBody::RequestPreVote(_) => return true,
            MessageBody::RequestPreVoteResponse(response) if !response.reject => return true,
            MessageBody::Append(_) | MessageBody::Heartbeat { .. } | MessageBody::Snapshot(_) => {
                Some(message.from)
            }
            _ => None,
        };
        self.become_follower(message.term, leader);
        true
    }

    /// Responds to a message of an older term. Returns false, because it must not be processed
    /// further.
    fn step_older_term(&mut self, message: &Message) -> bool {
        match &message.body {
            // Tells a stale leader about the newer term. With pre-vote it would not learn of it
            // otherwise.
            MessageBody::Append(_) | MessageBody::Heartbeat { .. } => {
                let response = AppendResponse { commit: self.log.committed, ..Default::default() };
                self.send(message.from, MessageBody::AppendResponse(response));
            }
            MessageBody::RequestPreVote(_) => {
                let response = VoteResponse { reject: true, ..VoteResponse::default() };
                self.send(message.from, MessageBody::RequestPreVoteResponse(response));
            }
            _ => {}
        }
        false
    }

    pub(crate) fn refused(from: NodeId, reason: crate::MessageError) -> Error {
        Error::MessageRefused { from, reason }
    }
}
