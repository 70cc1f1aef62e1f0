//! Messages between the nodes of a group: one variant per `eraftpb.MessageType` that is sent over
//! the network.
//!
//! [`crate::wire`] converts them to and from the protobuf message, in which the meaning of a field
//! depends on the type.

use bytes::Bytes;

use crate::{Entry, LogIndex, NodeId, Snapshot, Term};

/// A message between two nodes of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Receiver.
    pub to: NodeId,
    /// Sender; for [`MessageBody::TransferLeader`] the target of the transfer.
    pub from: NodeId,
    /// The sender's term (for pre-votes the candidate's next term). 0 for `Propose` and
    /// `ReadIndex`, which belong to no term.
    pub term: Term,
    /// Type and content of the message.
    pub body: MessageBody,
}

/// Type and content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageBody {
    /// A proposal forwarded to the leader. This crate accepts such messages and never sends them.
    Propose(Vec<Entry>),
    /// Replicates entries (Raft thesis §3.5).
    Append(Append),
    /// Response to `Append` and `Snapshot`.
    AppendResponse(AppendResponse),
    /// Requests a vote (§3.4).
    RequestVote(VoteRequest),
    /// Response to `RequestVote`.
    RequestVoteResponse(VoteResponse),
    /// Asks whether the receiver would grant a vote (§9.6).
    RequestPreVote(VoteRequest),
    /// Response to `RequestPreVote`; carries the term of the request if granted, else the voter's.
    RequestPreVoteResponse(VoteResponse),
    /// Replaces the receiver's log and state machine (§5).
    Snapshot(Snapshot),
    /// Keeps the followers from campaigning, sends the commit index, and may begin a read round.
    Heartbeat {
        /// Commit index, limited to what the receiver is known to have.
        commit: LogIndex,
        /// Identifies the read round; the response repeats it.
        context: Bytes,
    },
    /// Response to `Heartbeat`.
    HeartbeatResponse {
        /// The follower's commit index.
        commit: LogIndex,
        /// The context of the heartbeat.
        context: Bytes,
    },
    /// Asks the leader to transfer leadership to `Message::from` (§3.10).
    TransferLeader,
    /// Tells the target of a leader transfer to campaign at once.
    TimeoutNow,
    /// Requests a read index from the leader (§6.4).
    ReadIndex {
        /// A context that the leader does not read; the response repeats it.
        context: Bytes,
    },
    /// Response to `ReadIndex`.
    ReadIndexResponse {
        /// A read is linearizable once this index is applied.
        index: LogIndex,
        /// The context of the request.
        context: Bytes,
    },
}

/// Entries that follow `prev_index` in the leader's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Append {
    /// Index of the entry before the first one carried.
    pub prev_index: LogIndex,
    /// Term of that entry.
    pub prev_term: Term,
    /// Consecutive entries from `prev_index + 1`; may be empty.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: LogIndex,
}

/// The state of a follower's log after an append or a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendResponse {
    /// If accepted, the last index known to match; if rejected, the `prev_index` that did not
    /// match.
    pub index: LogIndex,
    /// Where to try next, if the append was rejected.
    pub reject: Option<Reject>,
    /// The follower's commit index.
    pub commit: LogIndex,
    /// The follower requests a snapshot at or after this index; 0 if it requests none.
    pub request_snapshot: LogIndex,
}

/// Where a rejecting follower's log may match the leader's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reject {
    /// The largest index at which the logs may agree.
    pub hint_index: LogIndex,
    /// Term of the follower's entry there; 0 if unknown.
    pub hint_term: Term,
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoteRequest {
    /// Index of the candidate's last entry.
    pub last_index: LogIndex,
    /// Term of that entry.
    pub last_term: Term,
    /// The candidate's commit index; 0 if unknown.
    pub commit: LogIndex,
    /// Term of the entry at `commit`.
    pub commit_term: Term,
    /// The candidate's election priority.
    pub priority: i64,
    /// The leader asked for this election: the receiver must ignore the leader lease.
    pub transfer: bool,
}

/// The response to a vote or pre-vote request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoteResponse {
    /// Whether the vote was refused.
    pub reject: bool,
    /// The voter's commit index if it refused; else 0.
    pub commit: LogIndex,
    /// Term of the entry at `commit`.
    pub commit_term: Term,
}

impl MessageBody {
    /// Whether this is a heartbeat or the response to one.
    pub fn is_heartbeat(&self) -> bool {
        matches!(self, MessageBody::Heartbeat { .. } | MessageBody::HeartbeatResponse { .. })
    }

    /// The name of the variant, for status pages and tests.
    pub fn name(&self) -> &'static str {
        match self {
            MessageBody::Propose(_) => "Propose",
            MessageBody::Append(_) => "Append",
            MessageBody::AppendResponse(_) => "AppendResponse",
            MessageBody::RequestVote(_) => "RequestVote",
            MessageBody::RequestVoteResponse(_) => "RequestVoteResponse",
            MessageBody::RequestPreVote(_) => "RequestPreVote",
            MessageBody::RequestPreVoteResponse(_) => "RequestPreVoteResponse",
            MessageBody::Snapshot(_) => "Snapshot",
            MessageBody::Heartbeat { .. } => "Heartbeat",
            MessageBody::HeartbeatResponse { .. } => "HeartbeatResponse",
            MessageBody::TransferLeader => "TransferLeader",
            MessageBody::TimeoutNow => "TimeoutNow",
            MessageBody::ReadIndex { .. } => "ReadIndex",
            MessageBody::ReadIndexResponse { .. } => "ReadIndexResponse",
        }
    }
}
