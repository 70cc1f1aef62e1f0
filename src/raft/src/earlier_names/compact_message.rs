//! The compact form as a type of its own, for callers that use it. It is the form of
//! [`crate::wire::message_to_compact`], which replaces it.

use bytes::Bytes;
use proto::raft_serverpb::{Brief, BriefKind};

use crate::wire::{message_from_compact, message_to_compact};
use crate::{LogIndex, Message, NodeId, Term};

/// A message in compact form. On the wire it is `raft_serverpb.Brief`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactMessage {
    /// Sender.
    pub from: NodeId,
    /// Receiver.
    pub to: NodeId,
    /// The sender's term.
    pub term: Term,
    /// Commit index, as in [`Message`].
    pub commit: LogIndex,
    /// Type and other content of the message.
    pub body: CompactBody,
}

/// Type and content of a [`CompactMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactBody {
    /// [`crate::MessageBody::Heartbeat`].
    Heartbeat {
        /// The read round that the heartbeat begins; 0 if none.
        round: u64,
    },
    /// [`crate::MessageBody::HeartbeatResponse`].
    HeartbeatResponse {
        /// The read round that is confirmed; 0 if none.
        round: u64,
    },
    /// An append of normal entries of the sender's term, without entry contexts.
    Append {
        /// Index of the entry before the first one carried.
        prev_index: LogIndex,
        /// Term of the entry before the first one carried.
        prev_term: Term,
        /// The data of each entry.
        commands: Vec<Bytes>,
    },
    /// [`crate::MessageBody::AppendResponse`] to an append that was accepted.
    AppendAccepted {
        /// The last index at which the logs are known to match.
        index: LogIndex,
    },
}

impl CompactMessage {
    /// The compact form of a message; `None` if it has none.
    pub fn from_message(message: &Message) -> Option<CompactMessage> {
        let wire = message_to_compact(message)?;
        let (round, index) = (wire.round, LogIndex(wire.index));
        let body = match wire.kind() {
            BriefKind::Heartbeat => CompactBody::Heartbeat { round },
            BriefKind::HeartbeatResponse => CompactBody::HeartbeatResponse { round },
            BriefKind::Append => {
                let (prev_term, commands) = (Term(wire.log_term), wire.commands);
                CompactBody::Append { prev_index: index, prev_term, commands }
            }
            BriefKind::Accepted => CompactBody::AppendAccepted { index },
        };
        let Message { from, to, term, .. } = *message;
        Some(CompactMessage { from, to, term, commit: LogIndex(wire.commit), body })
    }

    /// The full message.
    pub fn into_message(self) -> Message {
        let CompactMessage { from, to, term, commit, body } = self;
        let with = |kind: BriefKind| {
            let (from, to, term, commit) = (from.0, to.0, term.0, commit.0);
            Brief { from, to, term, commit, kind: kind.into(), ..Brief::default() }
        };
        let wire = match body {
            CompactBody::Heartbeat { round } => Brief { round, ..with(BriefKind::Heartbeat) },
            CompactBody::HeartbeatResponse { round } => {
                Brief { round, ..with(BriefKind::HeartbeatResponse) }
            }
            CompactBody::Append { prev_index, prev_term, commands } => {
                let (index, log_term) = (prev_index.0, prev_term.0);
                Brief { index, log_term, commands, ..with(BriefKind::Append) }
            }
            CompactBody::AppendAccepted { index } => {
                Brief { index: index.0, ..with(BriefKind::Accepted) }
            }
        };
        message_from_compact(wire).expect("the kind is known")
    }

    /// Whether this is a heartbeat or the response to one.
    pub fn is_heartbeat(&self) -> bool {
        matches!(self.body, CompactBody::Heartbeat { .. } | CompactBody::HeartbeatResponse { .. })
    }

    /// Whether this is a response.
    pub fn is_response(&self) -> bool {
        matches!(
            self.body,
            CompactBody::HeartbeatResponse { .. } | CompactBody::AppendAccepted { .. }
        )
    }

    /// Total bytes of the commands.
    pub fn payload_bytes(&self) -> usize {
        match &self.body {
            CompactBody::Append { commands, .. } => commands.iter().map(Bytes::len).sum(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_loses_nothing() {
        let (prev_index, prev_term) = (LogIndex(9), Term(5));
        let bodies = [0, 1, u64::MAX].into_iter().flat_map(|round| {
            [CompactBody::Heartbeat { round }, CompactBody::HeartbeatResponse { round }]
        });
        let commands = [vec![], vec![Bytes::new()], vec![Bytes::from("a"), Bytes::from("b")]];
        let appends = commands.into_iter().map(|commands| CompactBody::Append {
            prev_index,
            prev_term,
            commands,
        });
        let accepted = CompactBody::AppendAccepted { index: LogIndex(11) };
        for body in bodies.chain(appends).chain([accepted]) {
            let (from, to) = (NodeId(1), NodeId(2));
            let compact = CompactMessage { from, to, term: Term(7), commit: LogIndex(9), body };
            assert_eq!(
                CompactMessage::from_message(&compact.clone().into_message()),
                Some(compact)
            );
        }
    }
}
