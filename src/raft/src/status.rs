//! A node's state as a value, for status pages, drivers and tests.

use crate::{ConfState, LogIndex, NodeId, Term};

/// The role of a node in its current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Follows the leader of its term, if there is one.
    #[default]
    Follower,
    /// Asks for pre-votes, to find out whether it would win an election.
    PreCandidate,
    /// Campaigns in its term.
    Candidate,
    /// Leads its term; there is at most one per term.
    Leader,
}

/// The volatile part of a node's state that drivers need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// This node's role.
    pub role: Role,
}

/// How the leader replicates to one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressState {
    /// The leader sends one append at a time, until the logs are known to match.
    #[default]
    Probe,
    /// The leader keeps several appends in flight, within the inflight limits.
    Replicate,
    /// The leader has sent a snapshot, and sends no appends until it has arrived.
    Snapshot,
}

/// Replication progress of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgressStatus {
    /// Id of the member.
    pub id: NodeId,
    /// Highest index known to be persisted there and equal to the leader's log.
    pub matched: LogIndex,
    /// Next index to send.
    pub next: LogIndex,
    /// The commit index in its last response.
    pub commit: LogIndex,
    /// How the leader replicates to it.
    pub state: ProgressState,
    /// Index of the snapshot being sent; 0 if none.
    pub pending_snapshot: LogIndex,
    /// Whether a message of it has arrived since the last quorum check.
    pub recent_active: bool,
    /// Whether no more appends may be sent before it responds.
    pub paused: bool,
    /// Appends in flight.
    pub inflight_messages: usize,
    /// Bytes of entries in flight.
    pub inflight_bytes: u64,
    /// Whether it is a learner.
    pub is_learner: bool,
}

/// A node's whole state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Id of the node.
    pub id: NodeId,
    /// Current term.
    pub term: Term,
    /// The node it voted for in that term.
    pub vote: Option<NodeId>,
    /// Role in that term.
    pub role: Role,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// Highest index known to be committed.
    pub commit: LogIndex,
    /// Highest index reported as applied by the driver.
    pub applied: LogIndex,
    /// Highest index known to be persisted on this node.
    pub persisted: LogIndex,
    /// Index of the first entry that is not compacted.
    pub first_index: LogIndex,
    /// Index of the last entry.
    pub last_index: LogIndex,
    /// Term of the last entry.
    pub last_term: Term,
    /// The membership it has applied.
    pub conf_state: ConfState,
    /// Target of the leader transfer in progress.
    pub transferee: Option<NodeId>,
    /// Whether this leader has told another node to campaign in this term, so that its lease is
    /// invalid.
    pub lease_void: bool,
    /// Ticks since the last message of the leader (on the leader: since the last quorum check).
    pub election_elapsed_ticks: u32,
    /// The current randomized election timeout.
    pub election_timeout_ticks: u32,
    /// Number of reads that wait for confirmation.
    pub pending_reads: usize,
    /// Replication progress of all members, ordered by id; empty unless this node is the leader.
    pub progress: Vec<ProgressStatus>,
}
