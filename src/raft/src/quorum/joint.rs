//! The two sets of voters of a joint membership, which must both agree (Raft thesis §4.3).

use super::{Majority, VoteResult};
use crate::NodeId;

/// The incoming and, in a joint membership, the outgoing voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JointMajority {
    /// Voters after the change; if the membership is not joint, the voters.
    pub incoming: Majority,
    /// Voters before the change; empty if the membership is not joint.
    pub outgoing: Majority,
}

impl JointMajority {
    /// Whether the membership is joint.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `id` is a voter in either set.
    pub fn contains(&self, id: NodeId) -> bool {
        self.incoming.contains(id) || self.outgoing.contains(id)
    }

    /// Every voter once: first the incoming, then the remaining outgoing ones.
    pub fn iter(&self) -> impl Iterator<Item = NodeId> + '_ {
        let outgoing = self.outgoing.as_slice().iter();
        let only_outgoing = outgoing.filter(|id| !self.incoming.contains(**id));
        self.incoming.as_slice().iter().chain(only_outgoing).copied()
    }

    /// Whether `id` is the only voter.
    pub fn is_only(&self, id: NodeId) -> bool {
        self.incoming.as_slice() == [id] && !self.is_joint()
    }

    /// The largest value that a majority of both sets has reached.
    pub fn quorum_value(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        let incoming = self.incoming.quorum_value(&value_of);
        if !self.is_joint() {
            return incoming;
        }
        incoming.min(self.outgoing.quorum_value(&value_of))
    }

    /// The state of an election: won if it is won in both sets, lost if it is lost in one.
    pub fn vote_result(&self, vote_of: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        let incoming = self.incoming.vote_result(&vote_of);
        if !self.is_joint() {
            return incoming;
        }
        match (incoming, self.outgoing.vote_result(&vote_of)) {
            (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
            (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
            _ => VoteResult::Pending,
        }
    }
}
