//! Membership changes, as pure functions from one membership to the next.
//!
//! A *simple* change adds, removes, promotes or demotes one voter, or any number of learners. Any
//! other set of changes goes through a *joint* membership, entered by one log entry and left by
//! another (Raft thesis §4.3). A voter that is demoted in a joint membership remains a voter of the
//! outgoing majority, so it is kept in `learners_next` until the joint membership is left.
//!
//! Invariants of a [`Membership`] (checked by [`Membership::check`]):
//! 1. learners are not voters; 2. `learners_next` are voters of the outgoing majority and not of
//!    the incoming one;
//! 3. unless the membership is joint, `learners_next` is empty and `auto_leave` is false.
//!
//! A change takes effect when its entry is applied. The scripts `testscripts/conf_change_*` show
//! whole changes.

use bytes::Bytes;

pub use crate::error::ConfChangeError;
use crate::quorum::{JointMajority, Majority};
use crate::{ConfState, NodeId};

/// The kind of change to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfChangeKind {
    /// Adds a voter, or promotes a learner.
    AddVoter,
    /// Adds a learner, or demotes a voter.
    AddLearner,
    /// Removes the member.
    Remove,
}

/// A change to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfChange {
    /// Whether it is added or removed, and in which role.
    pub kind: ConfChangeKind,
    /// The node that is added, changed or removed.
    pub node: NodeId,
}

/// Whether and how a change goes through a joint membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transition {
    /// The change is simple if one member changes, and otherwise like `Implicit`.
    #[default]
    Auto,
    /// The change enters a joint membership, which the leader leaves automatically.
    Implicit,
    /// The change enters a joint membership, which another, empty change leaves.
    Explicit,
}

/// A membership change. Without changes it leaves the joint membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfChangeV2 {
    /// Whether and how the change goes through a joint membership.
    pub transition: Transition,
    /// The changed members.
    pub changes: Vec<ConfChange>,
    /// Data of the proposer, which this crate does not read.
    pub context: Bytes,
}

impl ConfChangeV2 {
    /// A change of one member.
    pub fn single(kind: ConfChangeKind, node: NodeId) -> ConfChangeV2 {
        ConfChangeV2 { changes: vec![ConfChange { kind, node }], ..ConfChangeV2::default() }
    }

    /// The change that leaves the joint membership.
    pub fn leave_joint() -> ConfChangeV2 {
        ConfChangeV2::default()
    }

    /// Whether this change leaves the joint membership.
    pub fn is_leave_joint(&self) -> bool {
        self.changes.is_empty() && self.transition == Transition::Auto
    }

    /// Returns `Some(auto_leave)` if this change enters a joint membership.
    pub fn enters_joint(&self) -> Option<bool> {
        match self.transition {
            Transition::Auto if self.changes.len() > 1 => Some(true),
            Transition::Auto => None,
            Transition::Implicit => Some(true),
            Transition::Explicit => Some(false),
        }
    }
}

/// The members of a group and their roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters.
    pub voters: JointMajority,
    /// The learners.
    pub learners: Majority,
    /// Outgoing voters that become learners when the joint membership is left.
    pub learners_next: Majority,
    /// Whether the leader leaves the joint membership automatically.
    pub auto_leave: bool,
}

impl Membership {
    /// The membership that `state` describes, if it is consistent.
    pub fn restore(state: &ConfState) -> Result<Membership, ConfChangeError> {
        let set = |ids: &[NodeId]| {
            let set: Majority = ids.iter().copied().collect();
            let proper = set.len() == ids.len() && !set.contains(NodeId(0));
            if proper { Ok(set) } else { Err(ConfChangeError::Inconsistent) }
        };
        let membership = Membership {
            voters: JointMajority {
                incoming: set(&state.voters)?,
                outgoing: set(&state.voters_outgoing)?,
            },
            learners: set(&state.learners)?,
            learners_next: set(&state.learners_next)?,
            auto_leave: state.auto_leave,
        };
        membership.check()?;
        Ok(membership)
    }

    /// The membership in the form in which it is stored and sent.
    pub fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.incoming.as_slice().to_vec(),
            voters_outgoing: self.voters.outgoing.as_slice().to_vec(),
            learners: self.learners.as_slice().to_vec(),
            learners_next: self.learners_next.as_slice().to_vec(),
            auto_leave: self.auto_leave,
        }
    }

    /// Checks the invariants in the module documentation.
    pub fn check(&self) -> Result<(), ConfChangeError> {
        let learners_fit = self.learners.as_slice().iter().all(|id| !self.voters.contains(*id));
        let next_fit =
            self.learners_next.as_slice().iter().all(|id| {
                self.voters.outgoing.contains(*id) && !self.voters.incoming.contains(*id)
            });
        let auto_leave_fits = self.voters.is_joint() || !self.auto_leave;
        let has_voters = !self.voters.incoming.is_empty() || !self.voters.is_joint();
        if learners_fit && next_fit && auto_leave_fits && has_voters {
            Ok(())
        } else {
            Err(ConfChangeError::Inconsistent)
        }
    }

    /// Whether `id` is a member in any role.
    pub fn contains(&self, id: NodeId) -> bool {
        self.voters.contains(id) || self.learners.contains(id)
    }

    /// The membership after `change`. A membership without voters cannot be changed: a node with
    /// such a membership does not know the group yet, and would take the first voter that is added
    /// for the only one.
    pub fn with_change(&self, change: &ConfChangeV2) -> Result<Membership, ConfChangeError> {
        if self.voters.incoming.is_empty() {
            return Err(ConfChangeError::NoVoters);
        }
        let next = if change.is_leave_joint() {
            self.leave_joint()?
        } else if let Some(auto_leave) = change.enters_joint() {
            self.enter_joint(auto_leave, &change.changes)?
        } else {
            self.simple(&change.changes)?
        };
        next.check()?;
        Ok(next)
    }

    fn simple(&self, changes: &[ConfChange]) -> Result<Membership, ConfChangeError> {
        if self.voters.is_joint() {
            return Err(ConfChangeError::AlreadyJoint);
        }
        let mut next = self.clone();
        next.apply(changes)?;
        let before = &self.voters.incoming;
        let after = &next.voters.incoming;
        let left = before.as_slice().iter().filter(|id| !after.contains(**id)).count();
        let joined = after.as_slice().iter().filter(|id| !before.contains(**id)).count();
        if left + joined > 1 { Err(ConfChangeError::NotSimple) } else { Ok(next) }
    }

    fn enter_joint(
        &self,
        auto_leave: bool,
        changes: &[ConfChange],
    ) -> Result<Membership, ConfChangeError> {
        if self.voters.is_joint() {
            return Err(ConfChangeError::AlreadyJoint);
        }
        let mut next = self.clone();
        next.voters.outgoing = self.voters.incoming.clone();
        next.apply(changes)?;
        next.auto_leave = auto_leave;
        Ok(next)
    }

    fn leave_joint(&self) -> Result<Membership, ConfChangeError> {
        if !self.voters.is_joint() {
            return Err(ConfChangeError::NotJoint);
        }
        let mut next = self.clone();
        for id in self.learners_next.as_slice() {
            next.learners.insert(*id);
        }
        next.learners_next = Majority::default();
        next.voters.outgoing = Majority::default();
        next.auto_leave = false;
        Ok(next)
    }

    fn apply(&mut self, changes: &[ConfChange]) -> Result<(), ConfChangeError> {
        for change in changes {
            if change.node == NodeId(0) {
                return Err(ConfChangeError::ZeroId);
            }
            match change.kind {
                ConfChangeKind::AddVoter => self.add_voter(change.node),
                ConfChangeKind::AddLearner => self.add_learner(change.node),
                ConfChangeKind::Remove => self.remove(change.node),
            }
        }
        if self.voters.incoming.is_empty() { Err(ConfChangeError::NoVoters) } else { Ok(()) }
    }

    fn add_voter(&mut self, id: NodeId) {
        self.learners.remove(id);
        self.learners_next.remove(id);
        self.voters.incoming.insert(id);
    }

    fn add_learner(&mut self, id: NodeId) {
        self.voters.incoming.remove(id);
        if self.voters.outgoing.contains(id) {
            self.learners_next.insert(id);
        } else {
            self.learners.insert(id);
        }
    }

    fn remove(&mut self, id: NodeId) {
        self.voters.incoming.remove(id);
        self.learners.remove(id);
        self.learners_next.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn membership(voters: &[u64], learners: &[u64]) -> Membership {
        let state = ConfState::simple(voters.iter().copied(), learners.iter().copied());
        Membership::restore(&state).expect("a consistent membership")
    }

    fn change(transition: Transition, changes: &[(ConfChangeKind, u64)]) -> ConfChangeV2 {
        let changes =
            changes.iter().map(|(kind, id)| ConfChange { kind: *kind, node: NodeId(*id) });
        ConfChangeV2 { transition, changes: changes.collect(), context: Bytes::new() }
    }

    use ConfChangeKind::{AddLearner, AddVoter, Remove};

    #[test]
    fn one_voter_changes_without_a_joint_membership() {
        let three = membership(&[1, 2, 3], &[]);
        let cases = [
            ((AddVoter, 4), membership(&[1, 2, 3, 4], &[])),
            ((AddLearner, 4), membership(&[1, 2, 3], &[4])),
            ((Remove, 2), membership(&[1, 3], &[])),
            ((AddLearner, 2), membership(&[1, 3], &[2])),
            ((AddVoter, 2), three.clone()),
            ((Remove, 9), three.clone()),
        ];
        for (single, expected) in cases {
            let changed = three.with_change(&change(Transition::Auto, &[single]));
            assert_eq!(changed, Ok(expected), "{single:?}");
        }
        let promoted =
            membership(&[1, 2], &[3]).with_change(&change(Transition::Auto, &[(AddVoter, 3)]));
        assert_eq!(promoted, Ok(three));
    }

    #[test]
    fn a_demoted_voter_stays_a_voter_until_the_joint_membership_is_left() {
        let three = membership(&[1, 2, 3], &[]);
        let joint = three
            .with_change(&change(Transition::Auto, &[(AddLearner, 3), (AddVoter, 4), (Remove, 2)]))
            .unwrap();
        let state = joint.conf_state();
        assert_eq!(state.voters, [NodeId(1), NodeId(4)]);
        assert_eq!(state.voters_outgoing, [NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!((state.learners.len(), &state.learners_next[..]), (0, &[NodeId(3)][..]));
        assert!(state.auto_leave);
        assert_eq!(
            Membership::restore(&state),
            Ok(joint.clone()),
            "a joint state survives a restart"
        );

        let left = joint.with_change(&ConfChangeV2::leave_joint()).unwrap();
        assert_eq!(left, membership(&[1, 4], &[3]));
    }

    #[test]
    fn explicit_joint_memberships_are_not_left_automatically() {
        let joint = membership(&[1], &[])
            .with_change(&change(Transition::Explicit, &[(AddVoter, 2)]))
            .unwrap();
        assert!(joint.voters.is_joint() && !joint.auto_leave);
        let implicit = membership(&[1], &[])
            .with_change(&change(Transition::Implicit, &[(AddVoter, 2)]))
            .unwrap();
        assert!(implicit.voters.is_joint() && implicit.auto_leave);
    }

    #[test]
    fn invalid_changes_are_refused() {
        let three = membership(&[1, 2, 3], &[]);
        let auto = |changes| change(Transition::Auto, changes);
        let joint = three.with_change(&auto(&[(AddVoter, 4), (Remove, 1)])).unwrap();
        let cases = [
            (&three, ConfChangeV2::leave_joint(), ConfChangeError::NotJoint),
            (&joint, auto(&[(AddVoter, 5)]), ConfChangeError::AlreadyJoint),
            (&joint, auto(&[(AddVoter, 5), (AddVoter, 6)]), ConfChangeError::AlreadyJoint),
            (&three, auto(&[(AddVoter, 0)]), ConfChangeError::ZeroId),
            (&three, auto(&[(Remove, 1), (Remove, 2), (Remove, 3)]), ConfChangeError::NoVoters),
            (&membership(&[1], &[2]), auto(&[(Remove, 1)]), ConfChangeError::NoVoters),
            (&Membership::default(), auto(&[(AddVoter, 1)]), ConfChangeError::NoVoters),
        ];
        for (before, wrong, expected) in cases {
            assert_eq!(before.with_change(&wrong), Err(expected), "{wrong:?}");
        }
    }

    #[test]
    fn inconsistent_memberships_are_refused() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let good = ConfState::simple([1, 2], [3]);
        assert!(Membership::restore(&good).is_ok());
        assert!(
            Membership::restore(&ConfState::default()).is_ok(),
            "a node that knows no group yet"
        );
        let cases = [
            ConfState { learners: ids(&[2]), ..good.clone() },
            ConfState { voters: ids(&[1, 1]), ..good.clone() },
            ConfState { voters: ids(&[0]), ..good.clone() },
            ConfState { auto_leave: true, ..good.clone() },
            ConfState { learners_next: ids(&[2]), ..good.clone() },
            ConfState { voters_outgoing: ids(&[1, 4]), learners_next: ids(&[5]), ..good.clone() },
            ConfState { voters_outgoing: ids(&[1, 3]), ..good.clone() },
            ConfState { voters: ids(&[]), voters_outgoing: ids(&[1]), ..good },
        ];
        for state in cases {
            assert_eq!(
                Membership::restore(&state),
                Err(ConfChangeError::Inconsistent),
                "{state:?}"
            );
        }
    }

    fn any_change() -> impl Strategy<Value = ConfChangeV2> {
        let kind = prop_oneof![Just(AddVoter), Just(AddLearner), Just(Remove)];
        let transition = prop_oneof![
            Just(Transition::Auto),
            Just(Transition::Implicit),
            Just(Transition::Explicit)
        ];
        (transition, proptest::collection::vec((kind, 1u64..7), 0..4))
            .prop_map(|(transition, changes)| change(transition, &changes))
    }

    proptest! {
        /// After any sequence of changes the membership is consistent and can be stored, and the
        /// majorities of two consecutive memberships overlap.
        #[test]
        fn memberships_stay_consistent(changes in proptest::collection::vec(any_change(), 1..20)) {
            let mut now = membership(&[1, 2, 3], &[]);
            for change in changes {
                let Ok(next) = now.with_change(&change) else { continue };
                prop_assert_eq!(next.check(), Ok(()));
                prop_assert_eq!(Membership::restore(&next.conf_state()), Ok(next.clone()));
                prop_assert!(majorities_overlap(&now.voters, &next.voters));
                now = next;
            }
        }
    }

    /// Whether there are no two disjoint sets of nodes of which one is a majority of `one` and the
    /// other a majority of `other`.
    fn majorities_overlap(one: &JointMajority, other: &JointMajority) -> bool {
        use crate::quorum::VoteResult::Won;
        (0u32..128).all(|nodes| {
            let inside = |id: NodeId| Some(nodes & (1 << id.0) != 0);
            let outside = |id: NodeId| Some(nodes & (1 << id.0) == 0);
            one.vote_result(inside) != Won || other.vote_result(outside) != Won
        })
    }
}
