//! Earlier names of public functions and types, so that programs that use them still compile.
//! Nothing in this workspace uses them.

#![allow(deprecated, reason = "the earlier items refer to each other")]

use bytes::Bytes;
use proto::raft_serverpb::{Brief as WireBrief, BriefKind};

use crate::conf_change::Membership;
use crate::quorum::{JointMajority, Majority};
use crate::wire::{message_from_compact, message_to_compact};
use crate::{
    ConfChangeError, ConfChangeV2, ConfState, LogIndex, Message, NodeId, RawNode, Storage, Term,
};

pub use self::{CompactBody as BriefBody, CompactMessage as Brief};
pub use crate::MessageError as Refusal;

#[doc(hidden)]
impl<S: Storage> RawNode<S> {
    #[deprecated = "use `initialize_at`"]
    pub fn begin_at(&mut self, index: LogIndex, term: Term, state: &ConfState) {
        self.initialize_at(index, term, state);
    }

    #[deprecated = "use `commit_if_matches`"]
    pub fn learn_commit(&mut self, index: LogIndex, term: Term) -> bool {
        self.commit_if_matches(index, term)
    }

    #[deprecated = "use `mark_active`"]
    pub fn heard_of(&mut self, id: NodeId) {
        self.mark_active(id);
    }

    #[deprecated = "use `forget_leader`"]
    pub fn give_up_leader(&mut self, wait_ticks: u32) {
        self.forget_leader(wait_ticks);
    }

    #[deprecated = "use `ping_if_idle`"]
    pub fn beat(&mut self) {
        self.ping_if_idle();
    }

    /// Like [`RawNode::take_heartbeat_messages`], if all of them have a compact form.
    #[deprecated = "use `take_heartbeat_messages`"]
    pub fn take_heartbeats(&mut self, settled: bool, heartbeats: &mut Vec<CompactMessage>) {
        let has_compact_form = |message: &Message| CompactMessage::from_message(message).is_some();
        let taken = self.take_heartbeats_if(settled, has_compact_form);
        heartbeats.extend(taken.iter().filter_map(CompactMessage::from_message));
    }

    #[deprecated = "use `take_heartbeat_messages`"]
    pub fn take_beats(&mut self, settled: bool, heartbeats: &mut Vec<CompactMessage>) {
        self.take_heartbeats(settled, heartbeats);
    }

    #[deprecated = "use `defer_apply`"]
    pub fn keep_committed(&mut self, keep: bool) {
        self.defer_apply(keep);
    }
}

#[doc(hidden)]
impl Membership {
    #[deprecated = "use `with_change`"]
    pub fn changed(&self, change: &ConfChangeV2) -> Result<Membership, ConfChangeError> {
        self.with_change(change)
    }
}

#[doc(hidden)]
impl Majority {
    #[deprecated = "use `quorum_value`"]
    pub fn reached(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        self.quorum_value(value_of)
    }
}

#[doc(hidden)]
impl JointMajority {
    #[deprecated = "use `quorum_value`"]
    pub fn reached(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        self.quorum_value(value_of)
    }
}

/// A message in compact form. On the wire it is `raft_serverpb.Brief`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
#[deprecated = "use `wire::message_to_compact` and `wire::message_from_compact`"]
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
#[doc(hidden)]
#[deprecated = "use `wire::message_to_compact` and `wire::message_from_compact`"]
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
        let round = wire.round;
        let index = LogIndex(wire.index);
        let body = match wire.kind() {
            BriefKind::Heartbeat => CompactBody::Heartbeat { round },
            BriefKind::HeartbeatResponse => CompactBody::HeartbeatResponse { round },
            BriefKind::Append => {
                let prev_term = Term(wire.log_term);
                let commands = wire.commands;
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
            let from = from.0;
            let to = to.0;
            let term = term.0;
            let commit = commit.0;
            WireBrief { from, to, term, commit, kind: kind.into(), ..WireBrief::default() }
        };
        let wire = match body {
            CompactBody::Heartbeat { round } => WireBrief { round, ..with(BriefKind::Heartbeat) },
            CompactBody::HeartbeatResponse { round } => {
                WireBrief { round, ..with(BriefKind::HeartbeatResponse) }
            }
            CompactBody::Append { prev_index, prev_term, commands } => {
                let index = prev_index.0;
                let log_term = prev_term.0;
                WireBrief { index, log_term, commands, ..with(BriefKind::Append) }
            }
            CompactBody::AppendAccepted { index } => {
                WireBrief { index: index.0, ..with(BriefKind::Accepted) }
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

    /// Earlier name of `from_message`.
    pub fn of(message: &Message) -> Option<CompactMessage> {
        CompactMessage::from_message(message)
    }

    /// Earlier name of `into_message`.
    pub fn to_message(self) -> Message {
        self.into_message()
    }

    /// Earlier name of `is_heartbeat`.
    pub fn is_beat(&self) -> bool {
        self.is_heartbeat()
    }

    /// Earlier name of `is_response`.
    pub fn is_answer(&self) -> bool {
        self.is_response()
    }

    /// Total bytes of the commands.
    pub fn payload_bytes(&self) -> usize {
        match &self.body {
            CompactBody::Append { commands, .. } => commands.iter().map(Bytes::len).sum(),
            _ => 0,
        }
    }
}

/// The switches of bugs that this crate no longer contains. They have no effect.
#[doc(hidden)]
#[deprecated = "the crate contains no planted bugs; remove the use"]
pub mod planted {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Bug {
        CommitPriorTerm,
        AppendWithoutPrevCheck,
        AckBeforePersist,
        HardStateNotSynced,
        CommitRegress,
        CampaignWithPendingConfChange,
        ManyPendingConfChanges,
        JointQuorumWithoutOutgoing,
        RestartVotesAtOnce,
        VoteInsideLease,
        ReadIndexBeforeOwnTermCommit,
        ReadIndexStaleContext,
        TransferDoesNotBlockProposals,
        SnapshotRollback,
        AsyncAppendAba,
        NextBelowMatch,
        ApplyBeforePersist,
        RemovedLeaderStays,
        LogCompareWrong,
        VoteTwice,
        HeartbeatCommitUnmatched,
        LeaderIgnoresLostQuorum,
    }

    impl Bug {
        pub const ALL: [Bug; 22] = [
            Bug::CommitPriorTerm,
            Bug::AppendWithoutPrevCheck,
            Bug::AckBeforePersist,
            Bug::HardStateNotSynced,
            Bug::CommitRegress,
            Bug::CampaignWithPendingConfChange,
            Bug::ManyPendingConfChanges,
            Bug::JointQuorumWithoutOutgoing,
            Bug::RestartVotesAtOnce,
            Bug::VoteInsideLease,
            Bug::ReadIndexBeforeOwnTermCommit,
            Bug::ReadIndexStaleContext,
            Bug::TransferDoesNotBlockProposals,
            Bug::SnapshotRollback,
            Bug::AsyncAppendAba,
            Bug::NextBelowMatch,
            Bug::ApplyBeforePersist,
            Bug::RemovedLeaderStays,
            Bug::LogCompareWrong,
            Bug::VoteTwice,
            Bug::HeartbeatCommitUnmatched,
            Bug::LeaderIgnoresLostQuorum,
        ];
    }

    /// Does nothing.
    pub fn activate(_bug: Option<Bug>) {}

    /// Always returns `false`.
    pub const fn planted(_bug: Bug) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MessageBody;

    #[test]
    fn conversion_loses_nothing() {
        let prev_index = LogIndex(9);
        let prev_term = Term(5);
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
            let from = NodeId(1);
            let to = NodeId(2);
            let compact = CompactMessage { from, to, term: Term(7), commit: LogIndex(9), body };
            assert_eq!(
                CompactMessage::from_message(&compact.clone().into_message()),
                Some(compact)
            );
        }
    }

    #[test]
    fn earlier_names_return_the_same_results() {
        let body = MessageBody::Heartbeat { commit: LogIndex(3), context: Bytes::new() };
        let heartbeat = Message { to: NodeId(2), from: NodeId(1), term: Term(4), body };
        let compact = Brief::of(&heartbeat).unwrap();
        assert_eq!(compact.body, BriefBody::Heartbeat { round: 0 });
        assert!(compact.is_beat() && !compact.is_answer());
        assert_eq!(compact.to_message(), heartbeat);

        let voters: Majority = [1, 2, 3].map(NodeId).into_iter().collect();
        assert_eq!(voters.reached(|id| id.0 * 10), 20);
    }
}
