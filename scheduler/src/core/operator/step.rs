//! The steps of operators: when a step is finished, and the instruction that it sends to the
//! region's leader.
//!
//! Every step can be abandoned safely: a remaining learner or joint membership is visible in the
//! region, and the checkers repair it.

use std::fmt;

use bytes::Bytes;
use proto::eraftpb::ConfChangeType;
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb::{self, PeerRole};
use proto::pdpb;

use crate::core::cluster::region_info::{RegionInfo, can_lead, is_down, is_joint, is_pending};
use crate::core::cluster::regions::RegionTree;

/// Timeout of a leader transfer.
const TRANSFER_TIMEOUT_MS: u64 = 10_000;
/// Timeout of a membership change or split.
const CHANGE_TIMEOUT_MS: u64 = 60_000;
/// Timeout of a merge; its stores roll back long before.
const MERGE_TIMEOUT_MS: u64 = 120_000;
/// Timeout of a new peer that receives the region's data.
const CATCH_UP_TIMEOUT_MS: u64 = 600_000;

/// A peer that an operator adds, changes or removes, and its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerLocation {
    pub(crate) peer: PeerId,
    pub(crate) store: StoreId,
}

impl PeerLocation {
    pub(crate) fn of(peer: &metapb::Peer) -> Self {
        Self { peer: peer.id.into(), store: peer.store_id.into() }
    }

    fn peer(self, role: PeerRole) -> metapb::Peer {
        let mut peer =
            metapb::Peer { id: self.peer.get(), store_id: self.store.get(), ..Default::default() };
        peer.set_role(role);
        peer
    }

    /// The membership change of this type for the peer.
    fn change(self, change_type: ConfChangeType) -> pdpb::ChangePeer {
        let role = match change_type {
            ConfChangeType::AddLearnerNode => PeerRole::Learner,
            _ => PeerRole::Voter,
        };
        pdpb::ChangePeer { peer: Some(self.peer(role)), change_type: change_type as i32 }
    }

    pub(super) fn find(self, info: &RegionInfo) -> Option<&metapb::Peer> {
        info.meta.peers.iter().find(|peer| peer.id == self.peer.get())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Adds a learner; finished when it has the region's data.
    AddLearner(PeerLocation),
    /// Makes a learner a voter.
    PromoteLearner(PeerLocation),
    /// Makes several changes at once, by entering a joint membership.
    EnterJoint {
        promote: Vec<PeerLocation>,
        demote: Vec<PeerLocation>,
    },
    /// Leaves the joint membership.
    LeaveJoint,
    RemovePeer(PeerLocation),
    /// Transfers the leadership to store `to`; if `leave` is set, any leader on another store than
    /// `leave` will do.
    TransferLeader {
        to: StoreId,
        leave: Option<StoreId>,
    },
    /// Splits the region. `version` is the region's version before the split.
    SplitRegion {
        keys: Vec<Bytes>,
        version: u64,
    },
    /// Merges the region into its left neighbour `target`.
    MergeRegion {
        target: RegionId,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stores = |locations: &[PeerLocation]| {
            let stores: Vec<String> =
                locations.iter().map(|location| location.store.to_string()).collect();
            stores.join(", ")
        };
        match self {
            Self::AddLearner(location) => {
                write!(out, "add learner {} on store {}", location.peer, location.store)
            }
            Self::PromoteLearner(location) => {
                write!(out, "promote peer {} on store {}", location.peer, location.store)
            }
            Self::EnterJoint { promote, demote } => {
                let promote = stores(promote);
                let demote = stores(demote);
                write!(out, "enter joint membership: promote on {promote}; demote on {demote}")
            }
            Self::LeaveJoint => write!(out, "leave joint membership"),
            Self::RemovePeer(location) => {
                write!(out, "remove peer {} from store {}", location.peer, location.store)
            }
            Self::TransferLeader { to, .. } => write!(out, "transfer leader to store {to}"),
            Self::SplitRegion { keys, .. } if keys.is_empty() => write!(out, "split in halves"),
            Self::SplitRegion { keys, .. } => write!(out, "split at {} keys", keys.len()),
            Self::MergeRegion { target } => write!(out, "merge into region {target}"),
        }
    }
}

impl Step {
    pub(super) fn timeout_ms(&self) -> u64 {
        match self {
            Self::AddLearner(_) => CATCH_UP_TIMEOUT_MS,
            Self::MergeRegion { .. } => MERGE_TIMEOUT_MS,
            Self::TransferLeader { .. } => TRANSFER_TIMEOUT_MS,
            _ => CHANGE_TIMEOUT_MS,
        }
    }

    /// By how much the step increases the region's `conf_ver`.
    pub(super) fn conf_changes(&self) -> u64 {
        match self {
            Self::AddLearner(_)
            | Self::PromoteLearner(_)
            | Self::EnterJoint { .. }
            | Self::LeaveJoint
            | Self::RemovePeer(_) => 1,
            Self::TransferLeader { .. } | Self::SplitRegion { .. } | Self::MergeRegion { .. } => 0,
        }
    }

    /// Whether the reported region shows the result of this step.
    pub(super) fn is_finished(&self, info: &RegionInfo) -> bool {
        let role = |location: &PeerLocation| location.find(info).map(metapb::Peer::role);
        match self {
            Self::AddLearner(location) => role(location).is_some() && is_caught_up(info, *location),
            Self::PromoteLearner(location) => role(location) == Some(PeerRole::Voter),
            Self::EnterJoint { promote, demote } => {
                let is_new_voter = |location: &PeerLocation| {
                    matches!(role(location), Some(PeerRole::Voter | PeerRole::IncomingVoter))
                };
                promote.iter().all(is_new_voter) && !demote.iter().any(is_new_voter)
            }
            Self::LeaveJoint => !is_joint(info),
            Self::RemovePeer(location) => role(location).is_none(),
            Self::TransferLeader { to, leave } => info.leader.is_some_and(|leader| {
                let leads = StoreId::new(leader.store_id);
                leads == *to || leave.is_some_and(|leave| leads != leave)
            }),
            Self::SplitRegion { version, .. } => info.epoch().version > *version,
            // The region ceases to exist, which the operator detects.
            Self::MergeRegion { .. } => false,
        }
    }

    /// The stores that must be alive for this step.
    pub(crate) fn required_stores(&self) -> Vec<StoreId> {
        match self {
            Self::AddLearner(location) | Self::PromoteLearner(location) => vec![location.store],
            Self::EnterJoint { promote, .. } => {
                promote.iter().map(|location| location.store).collect()
            }
            Self::TransferLeader { to, leave: None } => vec![*to],
            _ => Vec::new(),
        }
    }

    /// Whether the step demotes or removes this peer.
    fn removes_voter(&self, peer: &metapb::Peer) -> bool {
        match self {
            Self::EnterJoint { demote, .. } => demote.iter().any(|old| old.peer.get() == peer.id),
            Self::RemovePeer(old) => old.peer.get() == peer.id,
            _ => false,
        }
    }

    /// Learners that the step promotes.
    fn promoted_learners(&self) -> &[PeerLocation] {
        match self {
            Self::PromoteLearner(location) => std::slice::from_ref(location),
            Self::EnterJoint { promote, .. } => promote,
            _ => &[],
        }
    }

    /// Why the step can no longer succeed: a peer that it promotes or demotes is gone (repeating
    /// the change would add it again), or the store already holds another peer of the region.
    pub(crate) fn conflict(&self, info: &RegionInfo) -> Option<String> {
        let is_gone = |location: &&PeerLocation| location.find(info).is_none();
        let gone = match self {
            Self::AddLearner(location) => {
                let taken = |peer: &&metapb::Peer| {
                    peer.store_id == location.store.get() && peer.id != location.peer.get()
                };
                let there = info.meta.peers.iter().find(taken)?;
                return Some(format!("store {} holds peer {}", location.store, there.id));
            }
            Self::PromoteLearner(location) => std::iter::once(location).find(is_gone),
            Self::EnterJoint { promote, demote } => promote.iter().chain(demote).find(is_gone),
            _ => None,
        };
        gone.map(|location| format!("peer {} is gone", location.peer))
    }

    /// The instruction for the leader; `None` while it has nothing to do.
    pub(crate) fn instruction(
        &self,
        info: &RegionInfo,
        tree: &RegionTree,
    ) -> Option<pdpb::RegionHeartbeatResponse> {
        let leader = info.leader?;
        let mut instruction = pdpb::RegionHeartbeatResponse {
            region_id: info.meta.id,
            region_epoch: info.meta.region_epoch,
            target_peer: Some(leader),
            ..Default::default()
        };
        // A leader cannot demote or remove itself: it transfers the leadership first.
        if self.removes_voter(&leader) {
            let mut staying = info.meta.peers.iter().filter(|peer| !self.removes_voter(peer));
            let candidate = staying.find(|peer| can_lead(info, peer))?;
            instruction.transfer_leader =
                Some(pdpb::TransferLeader { peer: Some(*candidate), ..Default::default() });
            return Some(instruction);
        }
        // The leader would refuse to promote a peer without the data, for example a learner that
        // somebody else added.
        if !self.promoted_learners().iter().all(|location| is_caught_up(info, *location)) {
            return None;
        }
        let changes = match self {
            // The learner exists and receives its data.
            Self::AddLearner(location) if location.find(info).is_some() => return None,
            Self::AddLearner(location) => vec![location.change(ConfChangeType::AddLearnerNode)],
            Self::PromoteLearner(location) => vec![location.change(ConfChangeType::AddNode)],
            Self::EnterJoint { promote, demote } => {
                let promoted =
                    promote.iter().map(|location| location.change(ConfChangeType::AddNode));
                let demoted =
                    demote.iter().map(|location| location.change(ConfChangeType::AddLearnerNode));
                promoted.chain(demoted).collect()
            }
            Self::LeaveJoint => Vec::new(),
            Self::RemovePeer(location) => vec![location.change(ConfChangeType::RemoveNode)],
            Self::TransferLeader { to, .. } => {
                let candidate = info.meta.peers.iter().find(|peer| peer.store_id == to.get())?;
                let peer = Some(*candidate);
                instruction.transfer_leader =
                    Some(pdpb::TransferLeader { peer, ..Default::default() });
                return Some(instruction);
            }
            Self::SplitRegion { keys, .. } => {
                instruction.split_region =
                    Some(pdpb::SplitRegion { keys: keys.clone(), ..Default::default() });
                return Some(instruction);
            }
            Self::MergeRegion { target } => {
                let target = Some(tree.by_id(*target)?.meta.clone());
                instruction.merge = Some(pdpb::Merge { target });
                return Some(instruction);
            }
        };
        instruction.change_peer_v2 = Some(pdpb::ChangePeerV2 { changes });
        Some(instruction)
    }
}

/// Whether a peer has the data and responds, as reported by the leader. Nothing is known about a
/// new region of a split before its first heartbeat.
fn is_caught_up(info: &RegionInfo, location: PeerLocation) -> bool {
    let peer = location.peer.get();
    let known = info.last_heartbeat_ms > 0;
    known && !is_pending(info, peer) && !is_down(info, peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer that was removed before its promotion must not be added again by it.
    #[test]
    fn a_step_whose_peers_were_changed_by_others_has_conflict() {
        let location = |id: u64, store: u64| PeerLocation { peer: id.into(), store: store.into() };
        let peers =
            vec![location(1, 1).peer(PeerRole::Voter), location(2, 2).peer(PeerRole::Learner)];
        let meta = metapb::Region { peers, ..Default::default() };
        let info = RegionInfo { meta, ..RegionInfo::default() };
        let has_conflict = |step: Step| step.conflict(&info).is_some();
        assert!(!has_conflict(Step::PromoteLearner(location(2, 2))));
        assert!(has_conflict(Step::PromoteLearner(location(3, 3))));
        let enter =
            |promote, demote| Step::EnterJoint { promote: vec![promote], demote: vec![demote] };
        assert!(!has_conflict(enter(location(2, 2), location(1, 1))));
        assert!(has_conflict(enter(location(2, 2), location(4, 4))));
        assert!(!has_conflict(Step::AddLearner(location(5, 5))));
        assert!(!has_conflict(Step::AddLearner(location(2, 2))), "it is there");
        assert!(has_conflict(Step::AddLearner(location(5, 2))), "another one is there");
        assert!(!has_conflict(Step::RemovePeer(location(3, 3))), "that is what it wants");
    }

    /// A region whose second peer is a learner. `reported`: its leader has sent a heartbeat;
    /// `pending`: the learner is pending in it.
    fn with_learner(reported: bool, pending: bool) -> RegionInfo {
        let location = |id: u64, store: u64| PeerLocation { peer: id.into(), store: store.into() };
        let peers =
            vec![location(1, 1).peer(PeerRole::Voter), location(2, 2).peer(PeerRole::Learner)];
        RegionInfo {
            leader: Some(peers[0]),
            pending_peers: if pending { vec![peers[1]] } else { Vec::new() },
            last_heartbeat_ms: u64::from(reported),
            meta: metapb::Region { peers, ..Default::default() },
            ..RegionInfo::default()
        }
    }

    fn has_instruction(step: &Step, info: &RegionInfo) -> bool {
        step.instruction(info, &RegionTree::default()).is_some()
    }

    /// This also holds for a learner added by somebody else, and for a new region of a split before
    /// its first heartbeat.
    #[test]
    fn a_learner_is_promoted_when_it_is_known_to_have_the_data() {
        let learner = PeerLocation { peer: 2.into(), store: 2.into() };
        let promote = Step::PromoteLearner(learner);
        let leader = PeerLocation { peer: 1.into(), store: 1.into() };
        let enter = Step::EnterJoint { promote: vec![learner], demote: vec![] };
        for step in [&promote, &enter] {
            assert!(has_instruction(step, &with_learner(true, false)));
            assert!(!has_instruction(step, &with_learner(true, true)), "pending");
            assert!(!has_instruction(step, &with_learner(false, false)), "not known");
        }
        assert!(has_instruction(
            &Step::RemovePeer(PeerLocation { peer: 2.into(), ..leader }),
            &with_learner(true, true)
        ));
    }
}
