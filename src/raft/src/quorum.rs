//! Majorities, as pure functions: what is committed and who has won, given the responses of the
//! voters.
//!
//! [`Majority`] is one set of voters; a joint membership needs the agreement of two of them (Raft
//! thesis §4.3). An empty set agrees with everything, so that outside a membership change only the
//! incoming set counts. The tests compare both with a brute-force definition.

use crate::NodeId;

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// There are not enough votes yet.
    Pending,
    /// The election cannot be won any more.
    Lost,
    /// A majority has granted its vote.
    Won,
}

/// Up to this number of voters, values are sorted on the stack, without an allocation.
const STACK_VOTERS_MAX: usize = 7;

/// A set of voters, ordered by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Majority {
    voters: Vec<NodeId>,
}

impl Majority {
    /// Adds a voter; returns false if it was one already.
    pub fn insert(&mut self, id: NodeId) -> bool {
        match self.voters.binary_search(&id) {
            Ok(_) => false,
            Err(at) => {
                self.voters.insert(at, id);
                true
            }
        }
    }

    /// Removes a voter; returns false if it was none.
    pub fn remove(&mut self, id: NodeId) -> bool {
        match self.voters.binary_search(&id) {
            Ok(at) => {
                self.voters.remove(at);
                true
            }
            Err(_) => false,
        }
    }

    /// Whether `id` is a voter.
    pub fn contains(&self, id: NodeId) -> bool {
        self.voters.binary_search(&id).is_ok()
    }

    /// The voters, ordered by id.
    pub fn as_slice(&self) -> &[NodeId] {
        &self.voters
    }

    /// Number of voters.
    pub fn len(&self) -> usize {
        self.voters.len()
    }

    /// Whether there is no voter.
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// Number of voters that make a majority.
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The largest value that a majority has reached. `u64::MAX` if there is no voter.
    pub fn quorum_value(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        let count = self.voters.len();
        if count == 0 {
            return u64::MAX;
        }
        let mut stack = [0u64; STACK_VOTERS_MAX];
        let mut heap = Vec::new();
        let values: &mut [u64] = if count <= STACK_VOTERS_MAX {
            &mut stack[..count]
        } else {
            heap.resize(count, 0);
            &mut heap
        };
        for (value, id) in values.iter_mut().zip(&self.voters) {
            *value = value_of(*id);
        }
        values.sort_unstable();
        values[count - self.quorum()]
    }

    /// The state of an election among these voters; `vote_of` returns `None` for missing votes.
    pub fn vote_result(&self, vote_of: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        if self.voters.is_empty() {
            return VoteResult::Won;
        }
        let mut granted = 0;
        let mut missing = 0;
        for id in &self.voters {
            match vote_of(*id) {
                Some(true) => granted += 1,
                Some(false) => {}
                None => missing += 1,
            }
        }
        if granted >= self.quorum() {
            VoteResult::Won
        } else if granted + missing >= self.quorum() {
            VoteResult::Pending
        } else {
            VoteResult::Lost
        }
    }
}

impl FromIterator<NodeId> for Majority {
    fn from_iter<I: IntoIterator<Item = NodeId>>(ids: I) -> Majority {
        let mut voters: Vec<NodeId> = ids.into_iter().collect();
        voters.sort_unstable();
        voters.dedup();
        Majority { voters }
    }
}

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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn majority(ids: &[u64]) -> Majority {
        ids.iter().copied().map(NodeId).collect()
    }

    /// The largest value that more than half have reached, by trying every value.
    fn reached_by_definition(ids: &[u64], values: &BTreeMap<u64, u64>) -> u64 {
        let value_of = |id: &u64| values.get(id).copied().unwrap_or(0);
        let reached =
            |value: u64| 2 * ids.iter().filter(|id| value_of(id) >= value).count() > ids.len();
        match ids.is_empty() {
            true => u64::MAX,
            false => {
                (0..=100).rev().find(|value| reached(*value)).expect("every voter has reached 0")
            }
        }
    }

    /// An election is won if the grants are a majority, and lost if they would not be with every
    /// missing vote.
    fn vote_by_definition(ids: &[u64], votes: &BTreeMap<u64, bool>) -> VoteResult {
        let with = |missing: bool| {
            let granted = ids.iter().filter(|id| votes.get(id).copied().unwrap_or(missing)).count();
            ids.is_empty() || 2 * granted > ids.len()
        };
        match (with(false), with(true)) {
            (true, _) => VoteResult::Won,
            (false, true) => VoteResult::Pending,
            (false, false) => VoteResult::Lost,
        }
    }

    fn voters() -> impl Strategy<Value = Vec<u64>> {
        proptest::collection::btree_set(1u64..12, 0..10).prop_map(|ids| ids.into_iter().collect())
    }

    proptest! {
        #[test]
        fn majority_reaches_what_its_definition_says(
            ids in voters(),
            values in proptest::collection::btree_map(1u64..12, 0u64..100, 0..12),
        ) {
            let reached = majority(&ids).quorum_value(|id| values.get(&id.0).copied().unwrap_or(0));
            prop_assert_eq!(reached, reached_by_definition(&ids, &values));
        }

        #[test]
        fn majority_votes_as_its_definition_says(
            ids in voters(),
            votes in proptest::collection::btree_map(1u64..12, any::<bool>(), 0..12),
        ) {
            let result = majority(&ids).vote_result(|id| votes.get(&id.0).copied());
            prop_assert_eq!(result, vote_by_definition(&ids, &votes));
        }

        #[test]
        fn joint_majority_needs_both(
            incoming in voters(),
            outgoing in voters(),
            values in proptest::collection::btree_map(1u64..12, 0u64..100, 0..12),
            votes in proptest::collection::btree_map(1u64..12, any::<bool>(), 0..12),
        ) {
            let joint = JointMajority { incoming: majority(&incoming), outgoing: majority(&outgoing) };
            let reached = joint.quorum_value(|id| values.get(&id.0).copied().unwrap_or(0));
            let left = reached_by_definition(&incoming, &values);
            let right = reached_by_definition(&outgoing, &values);
            prop_assert_eq!(reached, left.min(right));

            let halves =
                [vote_by_definition(&incoming, &votes), vote_by_definition(&outgoing, &votes)];
            let expected = if halves.contains(&VoteResult::Lost) {
                VoteResult::Lost
            } else if halves == [VoteResult::Won; 2] {
                VoteResult::Won
            } else {
                VoteResult::Pending
            };
            prop_assert_eq!(joint.vote_result(|id| votes.get(&id.0).copied()), expected);
        }

        /// Two majorities of one set share a member.
        #[test]
        fn majorities_overlap(
            ids in voters(),
            granted in proptest::collection::vec(any::<bool>(), 12),
        ) {
            let set = majority(&ids);
            let vote = |id: NodeId| granted[id.0 as usize];
            let one = set.vote_result(|id| Some(vote(id))) == VoteResult::Won;
            let other = set.vote_result(|id| Some(!vote(id))) == VoteResult::Won;
            prop_assert!(ids.is_empty() || !(one && other));
        }
    }

    #[test]
    fn members_are_listed_once() {
        let joint = JointMajority { incoming: majority(&[3, 1, 2]), outgoing: majority(&[4, 3]) };
        let ids: Vec<u64> = joint.iter().map(|id| id.0).collect();
        assert_eq!(ids, [1, 2, 3, 4]);
        assert!(joint.is_joint() && joint.contains(NodeId(4)) && !joint.is_only(NodeId(1)));
        let single = JointMajority { incoming: majority(&[1]), ..JointMajority::default() };
        assert!(single.is_only(NodeId(1)) && !single.is_only(NodeId(2)));
    }
}
