//! The peers of a region as a Raft membership, and how a change affects the region.
//!
//! The same function decides about a change twice: at the leader, which can tell the reason of a
//! refusal, and at every applier, whose decision counts. A *simple* change adds, promotes, demotes
//! or removes one peer. A *joint* change affects several, at least one of them a voter before or
//! after. One entry enters the joint membership, and the next one, which Raft proposes by itself,
//! leaves it. The epoch's `conf_ver` grows by one with each entry that takes effect.
//!
//! A joint change can add, promote and demote. A voter must be demoted first and is then removed as
//! a learner, because no [`PeerRole`] stands for "voter of the outgoing majority that will be
//! removed".

use bytes::Bytes;
use prost::Message as _;
use proto::eraftpb::ConfChangeType;
use proto::metapb::{self, PeerRole};
pub use proto::quorum::has_majority;
use proto::{flotillapb, pdpb};
use raft::conf_change::Membership;
use raft::{ConfChange, ConfChangeKind, ConfChangeV2, ConfState, NodeId, Transition};

use crate::command::Epoch;

/// The Raft membership of a region; a peer is a Raft node. Raft leaves a joint membership
/// automatically.
pub fn conf_state(region: &metapb::Region) -> ConfState {
    let mut state = ConfState::default();
    for peer in &region.peers {
        let id = NodeId(peer.id);
        match peer.role() {
            PeerRole::Voter => {
                state.voters.push(id);
                state.voters_outgoing.push(id);
            }
            PeerRole::Learner => state.learners.push(id),
            PeerRole::IncomingVoter => state.voters.push(id),
            PeerRole::DemotingVoter => {
                state.voters_outgoing.push(id);
                state.learners_next.push(id);
            }
        }
    }
    // Outside a joint membership all voters are in both majorities, and the outgoing one is not
    // stored.
    if state.voters == state.voters_outgoing {
        state.voters_outgoing.clear();
    }
    state.auto_leave = !state.voters_outgoing.is_empty();
    state
}

/// Whether the region has a joint membership.
pub fn is_joint(region: &metapb::Region) -> bool {
    let between = |peer: &metapb::Peer| {
        matches!(peer.role(), PeerRole::IncomingVoter | PeerRole::DemotingVoter)
    };
    region.peers.iter().any(between)
}

/// Whether the peer has a vote, now or after the joint membership.
pub fn is_voter(peer: &metapb::Peer) -> bool {
    peer.role() != PeerRole::Learner
}

/// Why a change of peers is refused. The result is the same at the leader and at every applier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefusal {
    #[error("the region has a joint membership: leave it first")]
    Joint,
    #[error("the region has no joint membership to leave")]
    NotJoint,
    #[error("a change names no peer, or a peer without ids")]
    NoPeer,
    #[error("the change of peer {0} is of an unknown kind")]
    UnknownKind(u64),
    #[error("peer {0} is changed twice in one request")]
    Twice(u64),
    #[error("the region has no peer {peer} on store {store}")]
    UnknownPeer { peer: u64, store: u64 },
    #[error("peer {0} is a member already, in this role or on another store")]
    Exists(u64),
    /// A store can hold only one peer of a region.
    #[error("store {store} holds peer {peer} of the region already")]
    StoreTaken {
        store: u64,
        /// The peer that it holds.
        peer: u64,
    },
    /// Without voters the region could never change again.
    #[error("no voter would be left")]
    LastVoter,
    #[error("voter {0} cannot be removed together with other changes: demote it first")]
    RemovesVoterJointly(u64),
    #[error("several learners cannot be changed at once without a voter among the changes")]
    OnlyLearners,
    /// The region would have more peers than the protocol allows.
    #[error("a region may have {} peers", proto::limits::REGION_PEERS_MAX)]
    TooMany,
    /// The Raft part of the entry describes another change.
    #[error("the change does not match the Raft part of its entry")]
    Contradiction,
}

/// A change of peers, as the log entry's context stores it.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangePeers {
    /// The region's epoch when the change was proposed.
    pub epoch: Epoch,
    /// The changes, at least one.
    pub changes: Vec<pdpb::ChangePeer>,
}

impl ChangePeers {
    pub fn encode(self) -> Bytes {
        let Epoch { conf_ver, version } = self.epoch;
        let wire = flotillapb::ChangePeers { conf_ver, version, changes: self.changes };
        wire.encode_to_vec().into()
    }

    pub fn decode(context: Bytes) -> Result<ChangePeers, prost::DecodeError> {
        let wire = flotillapb::ChangePeers::decode(context)?;
        let flotillapb::ChangePeers { conf_ver, version, changes } = wire;
        Ok(ChangePeers { epoch: Epoch { conf_ver, version }, changes })
    }
}

/// The Raft part of a change. Several changes go through a joint membership that Raft leaves
/// automatically.
pub fn raft_change(changes: &[pdpb::ChangePeer]) -> Result<ConfChangeV2, ChangeRefusal> {
    let one = |change: &pdpb::ChangePeer| {
        let peer = change.peer.as_ref().map_or(0, |peer| peer.id);
        let kind = match ConfChangeType::try_from(change.change_type) {
            Ok(ConfChangeType::AddNode) => ConfChangeKind::AddVoter,
            Ok(ConfChangeType::RemoveNode) => ConfChangeKind::Remove,
            Ok(ConfChangeType::AddLearnerNode) => ConfChangeKind::AddLearner,
            Err(_) => return Err(ChangeRefusal::UnknownKind(peer)),
        };
        Ok(ConfChange { kind, node: NodeId(peer) })
    };
    let changes = changes.iter().map(one).collect::<Result<Vec<_>, _>>()?;
    let transition = if changes.len() > 1 { Transition::Implicit } else { Transition::Auto };
    Ok(ConfChangeV2 { transition, changes, context: Bytes::new() })
}

/// Returns the region after `changes`, or after leaving the joint membership if there are none.
pub fn changed(
    region: &metapb::Region,
    changes: &[pdpb::ChangePeer],
) -> Result<metapb::Region, ChangeRefusal> {
    let mut next = region.clone();
    let raft = if changes.is_empty() {
        leave_joint(&mut next)?;
        ConfChangeV2::leave_joint()
    } else {
        if is_joint(region) {
            return Err(ChangeRefusal::Joint);
        }
        let raft = raft_change(changes)?;
        change_all(&mut next, changes)?;
        raft
    };
    let epoch = next.region_epoch.get_or_insert_default();
    epoch.conf_ver += 1;
    // Raft applies rules of its own. If they should ever disagree with these, the change is refused
    // everywhere.
    let members = |region| Membership::restore(&conf_state(region));
    let by_raft = members(region).and_then(|members| members.with_change(&raft));
    if by_raft.is_ok() && by_raft == members(&next) {
        Ok(next)
    } else {
        Err(ChangeRefusal::Contradiction)
    }
}

fn leave_joint(region: &mut metapb::Region) -> Result<(), ChangeRefusal> {
    if !is_joint(region) {
        return Err(ChangeRefusal::NotJoint);
    }
    for peer in &mut region.peers {
        match peer.role() {
            PeerRole::IncomingVoter => peer.set_role(PeerRole::Voter),
            PeerRole::DemotingVoter => peer.set_role(PeerRole::Learner),
            PeerRole::Voter | PeerRole::Learner => {}
        }
    }
    Ok(())
}

fn change_all(
    region: &mut metapb::Region,
    changes: &[pdpb::ChangePeer],
) -> Result<(), ChangeRefusal> {
    let joint = changes.len() > 1;
    for (at, change) in changes.iter().enumerate() {
        let peer = change.peer.filter(|peer| peer.id != 0 && peer.store_id != 0);
        let peer = peer.ok_or(ChangeRefusal::NoPeer)?;
        let earlier = changes[..at].iter().filter_map(|change| change.peer.as_ref());
        if earlier.into_iter().any(|earlier| earlier.id == peer.id) {
            return Err(ChangeRefusal::Twice(peer.id));
        }
        match change.change_type() {
            ConfChangeType::AddNode => add(region, peer, true, joint)?,
            ConfChangeType::AddLearnerNode => add(region, peer, false, joint)?,
            ConfChangeType::RemoveNode => remove(region, peer, joint)?,
        }
    }
    if region.peers.len() > proto::limits::REGION_PEERS_MAX {
        return Err(ChangeRefusal::TooMany);
    }
    let stays =
        |peer: &metapb::Peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
    if !region.peers.iter().any(stays) {
        return Err(ChangeRefusal::LastVoter);
    }
    if joint && !is_joint(region) {
        return Err(ChangeRefusal::OnlyLearners);
    }
    Ok(())
}

/// Adds a peer, or changes its role.
fn add(
    region: &mut metapb::Region,
    peer: metapb::Peer,
    voter: bool,
    joint: bool,
) -> Result<(), ChangeRefusal> {
    let role = match (voter, joint) {
        (true, true) => PeerRole::IncomingVoter,
        (true, false) => PeerRole::Voter,
        (false, _) => PeerRole::Learner,
    };
    if let Some(member) = region.peers.iter_mut().find(|member| member.id == peer.id) {
        if member.store_id != peer.store_id || is_voter(member) == voter {
            return Err(ChangeRefusal::Exists(peer.id));
        }
        let demoted = !voter && joint;
        member.set_role(if demoted { PeerRole::DemotingVoter } else { role });
        return Ok(());
    }
    if let Some(there) = region.peers.iter().find(|member| member.store_id == peer.store_id) {
        return Err(ChangeRefusal::StoreTaken { store: there.store_id, peer: there.id });
    }
    let metapb::Peer { id, store_id, .. } = peer;
    region.peers.push(metapb::Peer { id, store_id, role: role.into(), ..Default::default() });
    Ok(())
}

fn remove(
    region: &mut metapb::Region,
    peer: metapb::Peer,
    joint: bool,
) -> Result<(), ChangeRefusal> {
    let here = |member: &metapb::Peer| member.id == peer.id && member.store_id == peer.store_id;
    let at = region.peers.iter().position(here);
    let at = at.ok_or(ChangeRefusal::UnknownPeer { peer: peer.id, store: peer.store_id })?;
    if joint && is_voter(&region.peers[at]) {
        return Err(ChangeRefusal::RemovesVoterJointly(peer.id));
    }
    region.peers.remove(at);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [PeerRole; 4] =
        [PeerRole::Voter, PeerRole::Learner, PeerRole::IncomingVoter, PeerRole::DemotingVoter];

    /// Peers 1, 2, … on stores 11, 12, …, in these roles.
    fn region(roles: &[PeerRole]) -> metapb::Region {
        let peer = |(at, role): (usize, &PeerRole)| metapb::Peer {
            id: at as u64 + 1,
            store_id: at as u64 + 11,
            role: (*role).into(),
            ..Default::default()
        };
        metapb::Region {
            id: 2,
            region_epoch: Some(metapb::RegionEpoch { conf_ver: 5, version: 3 }),
            peers: roles.iter().enumerate().map(peer).collect(),
            ..Default::default()
        }
    }

    fn change(kind: ConfChangeType, id: u64, store_id: u64) -> pdpb::ChangePeer {
        let peer = Some(metapb::Peer { id, store_id, ..Default::default() });
        pdpb::ChangePeer { peer, change_type: kind.into() }
    }

    fn voter(id: u64) -> pdpb::ChangePeer {
        change(ConfChangeType::AddNode, id, id + 10)
    }

    fn learner(id: u64) -> pdpb::ChangePeer {
        change(ConfChangeType::AddLearnerNode, id, id + 10)
    }

    fn removed(id: u64) -> pdpb::ChangePeer {
        change(ConfChangeType::RemoveNode, id, id + 10)
    }

    fn roles(region: &metapb::Region) -> Vec<(u64, PeerRole)> {
        region.peers.iter().map(|peer| (peer.id, peer.role())).collect()
    }

    #[test]
    fn plain_memberships_have_no_outgoing_voters() {
        let region = region(&[PeerRole::Voter, PeerRole::Voter, PeerRole::Learner]);
        assert_eq!(conf_state(&region), ConfState::simple([1, 2], [3]));
    }

    #[test]
    fn a_joint_membership_has_both_majorities_and_ends_automatically() {
        let region = region(&[PeerRole::Voter, PeerRole::IncomingVoter, PeerRole::DemotingVoter]);
        let state = conf_state(&region);
        assert_eq!(state.voters, [NodeId(1), NodeId(2)]);
        assert_eq!(state.voters_outgoing, [NodeId(1), NodeId(3)]);
        assert_eq!(state.learners_next, [NodeId(3)]);
        assert!(state.auto_leave);
    }

    #[test]
    fn one_peer_changes_directly() {
        use PeerRole::{Learner, Voter};
        let before = region(&[Voter, Voter]);
        let with = |change| changed(&before, &[change]).map(|after| roles(&after));
        assert_eq!(with(learner(3)), Ok(vec![(1, Voter), (2, Voter), (3, Learner)]));
        assert_eq!(with(voter(3)), Ok(vec![(1, Voter), (2, Voter), (3, Voter)]));
        assert_eq!(with(learner(2)), Ok(vec![(1, Voter), (2, Learner)]));
        assert_eq!(with(removed(2)), Ok(vec![(1, Voter)]));
        let promoted = changed(&region(&[Voter, Learner]), &[voter(2)]).unwrap();
        assert_eq!(roles(&promoted), [(1, Voter), (2, Voter)]);
        assert_eq!(promoted.region_epoch.unwrap().conf_ver, 6);
        assert_eq!(promoted.region_epoch.unwrap().version, 3);
    }

    #[test]
    fn several_go_through_a_joint_membership() {
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let before = region(&[Voter, Voter, Learner]);
        let joint = changed(&before, &[voter(3), learner(2)]).unwrap();
        assert_eq!(roles(&joint), [(1, Voter), (2, DemotingVoter), (3, IncomingVoter)]);
        assert_eq!(changed(&joint, &[learner(4)]), Err(ChangeRefusal::Joint));
        let after = changed(&joint, &[]).unwrap();
        assert_eq!(roles(&after), [(1, Voter), (2, Learner), (3, Voter)]);
        assert_eq!(after.region_epoch.unwrap().conf_ver, 7);
        assert_eq!(changed(&after, &[]), Err(ChangeRefusal::NotJoint));
    }

    #[test]
    fn an_invalid_change_is_refused() {
        use PeerRole::{Learner, Voter};
        let before = region(&[Voter, Voter, Learner]);
        let refuse = |changes: &[pdpb::ChangePeer]| changed(&before, changes).unwrap_err();
        let elsewhere = |kind| change(kind, 2, 99);
        assert_eq!(refuse(&[pdpb::ChangePeer::default()]), ChangeRefusal::NoPeer);
        assert_eq!(refuse(&[voter(1)]), ChangeRefusal::Exists(1));
        assert_eq!(refuse(&[learner(3)]), ChangeRefusal::Exists(3));
        assert_eq!(refuse(&[elsewhere(ConfChangeType::AddLearnerNode)]), ChangeRefusal::Exists(2));
        let there = change(ConfChangeType::AddLearnerNode, 9, 11);
        assert_eq!(refuse(&[there]), ChangeRefusal::StoreTaken { store: 11, peer: 1 });
        let unknown = |peer, store| ChangeRefusal::UnknownPeer { peer, store };
        assert_eq!(refuse(&[removed(9)]), unknown(9, 19));
        assert_eq!(refuse(&[elsewhere(ConfChangeType::RemoveNode)]), unknown(2, 99));
        assert_eq!(refuse(&[removed(3), learner(3)]), ChangeRefusal::Twice(3));
        assert_eq!(refuse(&[voter(3), removed(2)]), ChangeRefusal::RemovesVoterJointly(2));
        assert_eq!(refuse(&[learner(4), learner(5)]), ChangeRefusal::OnlyLearners);
        assert_eq!(refuse(&[learner(1), learner(2)]), ChangeRefusal::LastVoter);
        let odd = pdpb::ChangePeer { change_type: 77, ..voter(3) };
        assert_eq!(refuse(&[odd]), ChangeRefusal::UnknownKind(3));
        let alone = region(&[Voter, Learner]);
        assert_eq!(changed(&alone, &[removed(1)]), Err(ChangeRefusal::LastVoter));
        assert_eq!(changed(&alone, &[learner(1)]), Err(ChangeRefusal::LastVoter));
    }

    #[test]
    fn an_uninitialized_region_cannot_be_changed() {
        let empty = metapb::Region { peers: Vec::new(), ..region(&[]) };
        assert_eq!(changed(&empty, &[voter(1)]), Err(ChangeRefusal::Contradiction));
    }

    /// No change panics, and an accepted one agrees with Raft (checked inside [`changed`]) and has
    /// every store and every peer at most once.
    #[test]
    fn every_small_change_of_every_small_region_agrees_with_raft() {
        let kinds =
            [ConfChangeType::AddNode, ConfChangeType::AddLearnerNode, ConfChangeType::RemoveNode];
        let singles: Vec<_> =
            kinds.iter().flat_map(|kind| (1..=4).map(|id| change(*kind, id, id + 10))).collect();
        let mut accepted = 0;
        for a in ALL {
            for b in ALL {
                for c in ALL {
                    let before = region(&[a, b, c]);
                    let pairs = singles.iter().flat_map(|x| singles.iter().map(|y| vec![*x, *y]));
                    for changes in singles.iter().map(|x| vec![*x]).chain(pairs) {
                        let Ok(after) = changed(&before, &changes) else { continue };
                        accepted += 1;
                        let mut stores: Vec<_> = after.peers.iter().map(|p| p.store_id).collect();
                        stores.sort_unstable();
                        stores.dedup();
                        assert_eq!(stores.len(), after.peers.len(), "{changes:?}");
                        assert_eq!(is_joint(&after), changes.len() > 1);
                    }
                }
            }
        }
        assert!(accepted > 100, "{accepted} accepted");
    }

    #[test]
    fn a_context_survives_the_log() {
        let change = ChangePeers {
            epoch: Epoch { conf_ver: 5, version: 3 },
            changes: vec![voter(3), learner(2)],
        };
        assert_eq!(ChangePeers::decode(change.clone().encode()), Ok(change));
    }
}
