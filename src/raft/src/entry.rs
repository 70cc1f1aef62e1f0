//! What a node stores: log entries, hard state, membership and snapshots.

use bytes::Bytes;

use crate::{LogIndex, NodeId, Term};

/// How a log entry is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EntryKind {
    /// A command for the state machine. Empty data is the entry with which a leader begins its
    /// term; there is nothing to apply.
    #[default]
    Normal,
    /// One membership change, encoded as `eraftpb.ConfChange`.
    ConfChange,
    /// A membership change, encoded as `eraftpb.ConfChangeV2`. Empty data leaves the joint
    /// membership.
    ConfChangeV2,
}

impl EntryKind {
    /// Whether applying the entry may change the membership.
    pub fn is_conf_change(self) -> bool {
        self != EntryKind::Normal
    }
}

/// One log entry. Payloads are reference counted: cloning an entry copies no bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Position in the log.
    pub index: LogIndex,
    /// Term of the leader that created it.
    pub term: Term,
    /// Whether it is a command or a membership change.
    pub kind: EntryKind,
    /// The command, or the encoded membership change.
    pub data: Bytes,
    /// Data of the proposer, which is replicated with the entry.
    pub context: Bytes,
}

/// Bytes counted per entry in addition to its payload, so that a limit in bytes also limits the
/// number of entries.
pub const ENTRY_OVERHEAD_BYTES: u64 = 24;

impl Entry {
    /// Bytes of the payload alone (data and context).
    pub fn payload_bytes(&self) -> u64 {
        (self.data.len() + self.context.len()) as u64
    }

    /// Bytes this entry counts for in every limit of this crate.
    pub fn size_bytes(&self) -> u64 {
        self.payload_bytes() + ENTRY_OVERHEAD_BYTES
    }
}

/// The part of a node's state that must be persisted before messages that depend on it are sent
/// (Raft thesis §3.8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The node's current term.
    pub term: Term,
    /// The node it voted for in that term.
    pub vote: Option<NodeId>,
    /// The highest index known to be committed. May lag behind after a crash.
    pub commit: LogIndex,
}

/// Membership of a group. `voters_outgoing` is empty outside a joint change (Raft thesis §4.3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// Voters; in a joint membership, the incoming ones.
    pub voters: Vec<NodeId>,
    /// The outgoing voters of a joint membership.
    pub voters_outgoing: Vec<NodeId>,
    /// Members that replicate the log and do not vote.
    pub learners: Vec<NodeId>,
    /// Outgoing voters that become learners when the joint membership is left.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader leaves the joint membership automatically.
    pub auto_leave: bool,
}

impl ConfState {
    /// A plain membership of voters and learners.
    pub fn simple(
        voters: impl IntoIterator<Item = u64>,
        learners: impl IntoIterator<Item = u64>,
    ) -> ConfState {
        ConfState {
            voters: voters.into_iter().map(NodeId).collect(),
            learners: learners.into_iter().map(NodeId).collect(),
            ..ConfState::default()
        }
    }

    /// Whether `id` is a member in any role.
    pub fn contains(&self, id: NodeId) -> bool {
        self.voters.contains(&id)
            || self.voters_outgoing.contains(&id)
            || self.learners.contains(&id)
            || self.learners_next.contains(&id)
    }
}

/// The state machine at one log index. Replaces the log up to that index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Index of the last entry it contains.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// The membership as of that entry.
    pub conf_state: ConfState,
    /// Data for the driver, not interpreted by this crate.
    pub data: Bytes,
}
