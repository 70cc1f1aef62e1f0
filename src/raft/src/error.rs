//! Errors, classified by what the caller has to do.

use crate::{LogIndex, NodeId, StorageError, Term};

/// Why a call failed. Except for [`crate::RawNode::step`], which may have moved the node to a newer
/// term, a failed call has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This node is not the leader: send the request to the leader.
    #[error("node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A leader transfer is in progress: retry soon, possibly at the new leader.
    #[error("leadership is being transferred to node {transferee}")]
    TransferInProgress {
        /// Target of the transfer.
        transferee: NodeId,
    },
    /// Too many bytes are uncommitted: retry later.
    #[error("uncommitted entries hold {bytes} bytes, the limit is {bytes_max}")]
    UncommittedFull {
        /// Payload bytes that are uncommitted now.
        bytes: u64,
        /// The limit, `Config::uncommitted_bytes_max`.
        bytes_max: u64,
    },
    /// An earlier membership change is not applied yet: retry later.
    #[error("membership change at index {index} is still pending")]
    ConfChangePending {
        /// Index of the pending change, or of the last entry that may be one.
        index: LogIndex,
    },
    /// The leader has not committed an entry of its own term yet: retry soon.
    #[error("leader of term {term} has not committed an entry of its own yet")]
    TermNotCommitted {
        /// The leader's term.
        term: Term,
    },
    /// The membership change is not possible in the current membership.
    #[error("invalid membership change: {0}")]
    ConfChangeInvalid(#[from] ConfChangeError),
    /// A snapshot cannot be requested now.
    #[error("a snapshot cannot be requested: {reason}")]
    RequestSnapshot {
        /// Why the request is not possible.
        reason: &'static str,
    },
    /// The message is malformed or contradicts this node's state. It was dropped.
    #[error("message from node {from} refused: {reason}")]
    MessageRefused {
        /// Sender according to the message.
        from: NodeId,
        /// What is wrong with it.
        reason: MessageError,
    },
    /// The storage failed. Fatal for the node unless the error is a temporary one.
    #[error("storage: {0}")]
    Storage(#[from] StorageError),
    /// The settings are invalid.
    #[error("config: {0}")]
    Config(#[from] ConfigError),
}

/// What is wrong with a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message is addressed to another node.
    #[error("it is addressed to node {0}")]
    WrongReceiver(NodeId),
    /// The sender id is 0 or this node's own.
    #[error("its sender is not a peer")]
    WrongSender,
    /// The term is 0 although the message type requires one, or the reverse.
    #[error("its term {0} does not fit its kind")]
    WrongTerm(Term),
    /// The term is too far ahead.
    #[error("its term {0} is too far ahead")]
    TermJump(Term),
    /// A log index is too large to be valid.
    #[error("its log index {0} is too large")]
    IndexTooLarge(LogIndex),
    /// Entries are not consecutive, or have a newer term than the message.
    #[error("its entry at index {0} does not follow the one before")]
    EntriesBroken(LogIndex),
    /// Entries contradict committed ones.
    #[error("its entry at index {index} contradicts the log committed up to {commit}")]
    ContradictsCommitted {
        /// First entry that differs.
        index: LogIndex,
        /// Commit index of this node.
        commit: LogIndex,
    },
    /// The commit index is beyond the end of this node's log.
    #[error("its commit index {commit} is beyond the last entry {last_index}")]
    CommitBeyondLog {
        /// Commit index in the message.
        commit: LogIndex,
        /// Last index of this node's log.
        last_index: LogIndex,
    },
    /// A follower acknowledges entries that this leader does not have.
    #[error("it acknowledges index {index}, the last entry is {last_index}")]
    AcknowledgesUnknown {
        /// The acknowledged index.
        index: LogIndex,
        /// Last index of this node's log.
        last_index: LogIndex,
    },
    /// Another node is the leader of this term.
    #[error("node {0} leads this term")]
    SecondLeader(NodeId),
    /// The membership in the snapshot is invalid or does not include this node.
    #[error("its snapshot's membership is unusable")]
    SnapshotMembership,
    /// A forwarded proposal has no entries, or a membership change in it cannot be decoded.
    #[error("its proposal is empty or malformed")]
    MalformedProposal,
}

/// Why a membership change is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfChangeError {
    /// The membership is joint already, and has to be left first.
    #[error("the membership is joint already")]
    AlreadyJoint,
    /// The change leaves a joint membership, but the membership is not joint.
    #[error("the membership is not joint")]
    NotJoint,
    /// The change would leave no voter, or there is none now.
    #[error("there is no voter, or none would be left")]
    NoVoters,
    /// More than one voter changes, which requires a joint membership.
    #[error("more than one voter changes without a joint state")]
    NotSimple,
    /// A node id is 0.
    #[error("node id 0 is not valid")]
    ZeroId,
    /// A stored or received membership violates the invariants.
    #[error("the membership contradicts itself")]
    Inconsistent,
    /// The bytes cannot be decoded as a membership change.
    #[error("it cannot be decoded")]
    Malformed,
}

/// What is wrong with a [`crate::Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// `id` must not be 0.
    #[error("id must not be 0")]
    ZeroId,
    /// `heartbeat_interval_ticks` must not be 0.
    #[error("heartbeat_interval_ticks must be at least 1")]
    ZeroHeartbeatInterval,
    /// The election timeout must be longer than the heartbeat interval.
    #[error(
        "election_timeout_ticks ({election_timeout_ticks}) must exceed heartbeat_interval_ticks \
         ({heartbeat_interval_ticks})"
    )]
    ElectionTimeoutTooShort {
        /// The configured value.
        election_timeout_ticks: u32,
        /// The configured value.
        heartbeat_interval_ticks: u32,
    },
    /// With an inflight limit of 0 nothing could ever be sent.
    #[error("inflight_messages_max and inflight_bytes_max must be at least 1")]
    ZeroInflight,
    /// The lease relies on followers ignoring vote requests, which only `check_quorum` ensures.
    #[error("read_only = LeaseBased needs check_quorum")]
    LeaseWithoutCheckQuorum,
    /// The applied index is beyond the end of the log.
    #[error("applied index {applied} is beyond the last entry {last_index}")]
    AppliedBeyondLog {
        /// The configured value.
        applied: LogIndex,
        /// Last index of the stored log.
        last_index: LogIndex,
    },
}
