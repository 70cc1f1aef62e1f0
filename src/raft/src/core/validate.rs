//! Validation of messages, before any other code uses them. The rest of the crate relies on it.
//!
//! Invariants of a valid message: receiver and sender are plausible; the term fits the message type
//! and is not too far ahead; no index can overflow; entries are consecutive, with terms that do not
//! decrease and are not newer than the message; the membership in a snapshot is consistent, has
//! voters and includes this node. Tests: `tests/core/invalid_messages.rs`.

use crate::conf_change::Membership;
use crate::core::Raft;
use crate::{
    Append, Error, LogIndex, Message, MessageBody, MessageError, NodeId, Snapshot, Storage, Term,
};

/// How far the term of a message from a non-member may be ahead of this node's term.
const TERM_JUMP_UNKNOWN_MAX: u64 = 1_000_000;
/// How far the term of a member's message may be ahead. No correct group has so many elections, and
/// exhausting the terms would take 2^32 such messages.
const TERM_JUMP_MAX: u64 = 1 << 32;
/// Larger log indexes are refused; with smaller ones no sum in this crate overflows.
const INDEX_MAX: LogIndex = LogIndex(1 << 62);

impl<S: Storage> Raft<S> {
    pub(crate) fn validate(&self, message: &Message) -> Result<(), Error> {
        self.check_message(message)
            .map_err(|reason| Error::MessageRefused { from: message.from, reason })
    }

    fn check_message(&self, message: &Message) -> Result<(), MessageError> {
        if message.to != self.id {
            return Err(MessageError::WrongReceiver(message.to));
        }
        let is_transfer = message.body == MessageBody::TransferLeader;
        if message.from == NodeId(0) || (message.from == self.id && !is_transfer) {
            return Err(MessageError::WrongSender);
        }
        self.check_term(message)?;
        match &message.body {
            MessageBody::Append(append) => check_append(append, message.term),
            MessageBody::Snapshot(snapshot) => self.check_snapshot(snapshot, message.term),
            MessageBody::Propose(entries) if entries.is_empty() => {
                Err(MessageError::MalformedProposal)
            }
            MessageBody::AppendResponse(response) => {
                check_index(response.index)?;
                check_index(response.commit)?;
                check_index(response.request_snapshot)?;
                response.reject.map_or(Ok(()), |reject| check_index(reject.hint_index))
            }
            MessageBody::RequestVote(request) | MessageBody::RequestPreVote(request) => {
                check_index(request.last_index)?;
                check_index(request.commit)?;
                if request.last_term >= message.term {
                    return Err(MessageError::WrongTerm(request.last_term));
                }
                Ok(())
            }
            MessageBody::RequestVoteResponse(response)
            | MessageBody::RequestPreVoteResponse(response) => check_index(response.commit),
            MessageBody::Heartbeat { commit: index, .. }
            | MessageBody::HeartbeatResponse { commit: index, .. }
            | MessageBody::ReadIndexResponse { index, .. } => check_index(*index),
            MessageBody::Propose(_)
            | MessageBody::TransferLeader
            | MessageBody::TimeoutNow
            | MessageBody::ReadIndex { .. } => Ok(()),
        }
    }

    fn check_term(&self, message: &Message) -> Result<(), MessageError> {
        let term = message.term;
        let fits = match &message.body {
            MessageBody::Propose(_) | MessageBody::ReadIndex { .. } => term == Term(0),
            MessageBody::TransferLeader => true,
            MessageBody::RequestPreVoteResponse(response) => response.reject || term > Term(0),
            _ => term > Term(0),
        };
        if !fits {
            return Err(MessageError::WrongTerm(term));
        }
        let known = self.tracker.get(message.from).is_some();
        let jump_max = if known { TERM_JUMP_MAX } else { TERM_JUMP_UNKNOWN_MAX };
        if term.0.saturating_sub(self.term.0) > jump_max {
            return Err(MessageError::TermJump(term));
        }
        Ok(())
    }

    fn check_snapshot(&self, snapshot: &Snapshot, term: Term) -> Result<(), MessageError> {
        check_index(snapshot.index)?;
        if snapshot.index == LogIndex(0) {
            return Err(MessageError::EntriesBroken(snapshot.index));
        }
        if snapshot.term > term || snapshot.term == Term(0) {
            return Err(MessageError::WrongTerm(snapshot.term));
        }
        match Membership::restore(&snapshot.conf_state) {
            Ok(members) if !members.voters.incoming.is_empty() && members.contains(self.id) => {
                Ok(())
            }
            Ok(_) | Err(_) => Err(MessageError::SnapshotMembership),
        }
    }
}

fn check_index(index: LogIndex) -> Result<(), MessageError> {
    if index > INDEX_MAX { Err(MessageError::IndexTooLarge(index)) } else { Ok(()) }
}

fn check_append(append: &Append, term: Term) -> Result<(), MessageError> {
    check_index(append.prev_index)?;
    check_index(append.commit)?;
    let mut before = (append.prev_index, append.prev_term);
    if before.1 > term {
        return Err(MessageError::WrongTerm(before.1));
    }
    for entry in &append.entries {
        let follows = entry.index.0 == before.0.0 + 1;
        if !follows || entry.term < before.1 || entry.term > term || entry.term == Term(0) {
            return Err(MessageError::EntriesBroken(entry.index));
        }
        before = (entry.index, entry.term);
    }
    Ok(())
}
