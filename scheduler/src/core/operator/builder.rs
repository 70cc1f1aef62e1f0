//! Builds the steps that change a region's peers, such that a quorum exists all the time: new peers
//! join as learners, the leadership leaves peers that will be removed, and replacements use a joint
//! membership.

use std::collections::BTreeSet;

use proto::ids::{PeerId, StoreId};
use proto::metapb::{self, PeerRole};

use super::step::{PeerLocation, Step};
use crate::core::cluster::region_info::{RegionInfo, can_lead, region_stores};

/// The target state of a region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Goal {
    /// The stores that hold one voter each.
    pub(crate) stores: BTreeSet<StoreId>,
    /// The store that should lead; `None`: the current leader, unless its peer is removed.
    pub(crate) leader: Option<StoreId>,
}

impl Goal {
    /// The current stores of a region.
    pub(crate) fn of(info: &RegionInfo) -> Self {
        Self { stores: region_stores(&info.meta), leader: None }
    }

    pub(crate) fn with(mut self, store: StoreId) -> Self {
        self.stores.insert(store);
        self
    }

    pub(crate) fn without(mut self, store: StoreId) -> Self {
        self.stores.remove(&store);
        self
    }
}

/// Returns the steps from the current peers to `goal`; empty if nothing has to change. `alloc_peer`
/// allocates ids of new peers; returns `None` if it has none.
pub(crate) fn steps(
    info: &RegionInfo,
    goal: &Goal,
    alloc_peer: &mut dyn FnMut() -> Option<PeerId>,
) -> Option<Vec<Step>> {
    assert!(!goal.stores.is_empty(), "a region keeps a peer");
    let peers = &info.meta.peers;
    let held = region_stores(&info.meta);
    let mut added = Vec::new();
    for &store in goal.stores.difference(&held) {
        added.push(PeerLocation { peer: alloc_peer()?, store });
    }
    let (staying, leaving): (Vec<&metapb::Peer>, Vec<_>) =
        peers.iter().partition(|peer| goal.stores.contains(&peer.store_id.into()));
    let learners = staying.iter().filter(|peer| peer.role() == PeerRole::Learner);
    let mut promote: Vec<PeerLocation> = learners.map(|peer| PeerLocation::of(peer)).collect();
    promote.extend(&added);
    let old_voters = leaving.iter().filter(|peer| peer.role() != PeerRole::Learner);
    let demote: Vec<PeerLocation> = old_voters.map(|peer| PeerLocation::of(peer)).collect();

    let mut steps: Vec<Step> = added.into_iter().map(Step::AddLearner).collect();
    let leader = info.leader_store();
    let leader_leaves = leader.is_some_and(|store| !goal.stores.contains(&store));
    if !leader_leaves {
        change_roles(&mut steps, promote, demote);
    } else if let Some(to) = successor(info, goal, &staying) {
        steps.push(Step::TransferLeader { to, leave: leader });
        change_roles(&mut steps, promote, demote);
    } else {
        // No remaining voter can lead, so the new peers are promoted first, one by one.
        let to = promote.first()?.store;
        steps.extend(promote.into_iter().map(Step::PromoteLearner));
        steps.push(Step::TransferLeader { to, leave: leader });
    }
    for peer in leaving {
        steps.push(Step::RemovePeer(PeerLocation::of(peer)));
    }
    if let Some(to) = goal.leader
        && leader != Some(to)
        && goal.stores.contains(&to)
    {
        steps.push(Step::TransferLeader { to, leave: None });
    }
    Some(steps)
}

/// The store that takes over from a leader whose peer is removed: the goal's leader if its peer can
/// lead already, else the store of the first staying peer that can.
fn successor(info: &RegionInfo, goal: &Goal, staying: &[&metapb::Peer]) -> Option<StoreId> {
    let eligible = staying.iter().filter(|peer| can_lead(info, peer));
    let candidates: Vec<StoreId> = eligible.map(|peer| StoreId::new(peer.store_id)).collect();
    match goal.leader {
        Some(wanted) if candidates.contains(&wanted) => Some(wanted),
        _ => candidates.first().copied(),
    }
}

/// Appends the steps that promote learners and demote voters. More than one change needs a joint
/// membership.
fn change_roles(steps: &mut Vec<Step>, promote: Vec<PeerLocation>, demote: Vec<PeerLocation>) {
    match (&promote[..], &demote[..]) {
        // A single voter is removed without being demoted first.
        ([], []) | ([], [_]) => {}
        ([learner], []) => steps.push(Step::PromoteLearner(*learner)),
        _ => {
            steps.push(Step::EnterJoint { promote, demote });
            steps.push(Step::LeaveJoint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(stores: &[u64], leader: u64) -> RegionInfo {
        let peer =
            |&store: &u64| metapb::Peer { id: store * 10, store_id: store, ..Default::default() };
        let peers: Vec<_> = stores.iter().map(peer).collect();
        let leader = peers.iter().find(|peer| peer.store_id == leader).copied();
        let meta = metapb::Region { id: 1, peers, ..Default::default() };
        RegionInfo { meta, leader, ..Default::default() }
    }

    fn describe_steps(info: &RegionInfo, goal: &Goal) -> Vec<String> {
        let mut next = 100;
        let mut alloc_peer = || {
            next += 1;
            Some(PeerId::new(next - 1))
        };
        steps(info, goal, &mut alloc_peer).unwrap().iter().map(Step::to_string).collect()
    }

    fn goal(stores: &[u64]) -> Goal {
        Goal { stores: stores.iter().map(|&store| store.into()).collect(), leader: None }
    }

    #[test]
    fn a_move_replaces_in_one_joint_step() {
        assert_eq!(
            describe_steps(&region(&[1, 2, 3], 2), &goal(&[2, 3, 4])),
            [
                "add learner 100 on store 4",
                "enter joint membership: promote on 4; demote on 1",
                "leave joint membership",
                "remove peer 10 from store 1",
            ]
        );
    }

    #[test]
    fn the_leadership_is_transferred_before_the_leader_is_removed() {
        let steps = describe_steps(&region(&[1, 2, 3], 1), &goal(&[2, 3, 4]));
        assert_eq!(steps[..2], ["add learner 100 on store 4", "transfer leader to store 2"]);
    }

    #[test]
    fn a_single_peer_moves_by_way_of_a_second_voter() {
        assert_eq!(
            describe_steps(&region(&[1], 1), &goal(&[2])),
            [
                "add learner 100 on store 2",
                "promote peer 100 on store 2",
                "transfer leader to store 2",
                "remove peer 10 from store 1",
            ]
        );
    }

    #[test]
    fn one_change_needs_no_joint_step() {
        assert_eq!(
            describe_steps(&region(&[1, 2], 1), &goal(&[1, 2, 3])),
            ["add learner 100 on store 3", "promote peer 100 on store 3"]
        );
        assert_eq!(
            describe_steps(&region(&[1, 2, 3], 1), &goal(&[1, 2])),
            ["remove peer 30 from store 3"]
        );
        assert!(describe_steps(&region(&[1, 2, 3], 1), &goal(&[1, 2, 3])).is_empty());
    }

    #[test]
    fn an_existing_learner_is_promoted() {
        let mut info = region(&[1, 2, 3, 4], 1);
        info.meta.peers[3].set_role(PeerRole::Learner);
        assert_eq!(
            describe_steps(&info, &goal(&[1, 2, 4])),
            [
                "enter joint membership: promote on 4; demote on 3",
                "leave joint membership",
                "remove peer 30 from store 3",
            ]
        );
        assert_eq!(describe_steps(&info, &goal(&[1, 2, 3])), ["remove peer 40 from store 4"]);
    }

    #[test]
    fn without_ids_there_are_no_steps() {
        assert_eq!(steps(&region(&[1], 1), &goal(&[1, 2]), &mut || None), None);
    }
}
