//! Checks whether a region needs a repair; runs with each of its heartbeats and in the patrol.
//!
//! In this order: leave an abandoned joint membership; replace or remove peers on dead or draining
//! stores; promote or remove abandoned learners; add missing peers; remove surplus ones; improve
//! the isolation. A region that could not execute an operator gets none.
//!
//! Only the patrol checks the isolation: that looks at all stores, and no heartbeat changes it.

use std::collections::BTreeSet;

use proto::ids::{PeerId, StoreId};
use proto::metapb::{self, PeerRole};
use proto::pdpb;

use super::{Blocked, ClusterView, Need};
use crate::core::cluster::region_info::{RegionInfo, is_down, is_joint, is_pending, region_stores};
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::step::Step;
use crate::core::operator::{OperatorKind, OperatorPlan};

/// Allocates the id of a new peer; returns `None` if the persisted window has none left.
pub(super) type AllocPeerId<'a> = &'a mut dyn FnMut() -> Option<PeerId>;

/// The [`AllocPeerId`] for plans that are only examined and never started. It uses up no ids.
pub(super) fn unused_peer_id() -> Option<PeerId> {
    Some(PeerId::new(u64::MAX))
}

impl ClusterView<'_> {
    /// The most urgent repair that the region needs, apart from its isolation.
    pub(super) fn check_peers(
        &self,
        info: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Result<Option<OperatorPlan>, Blocked> {
        if let Some(reason) = self.why_unreachable(info) {
            return Err(Blocked::Reason(reason.into()));
        }
        if is_joint(info) {
            let description = "leave the joint membership".into();
            let steps = vec![Step::LeaveJoint];
            let kind = OperatorKind::Replica;
            return Ok(Some(OperatorPlan::new(info.id(), kind, "leave-joint", description, steps)));
        }
        if let Some(plan) = self.check_lost_peers(info, alloc_peer)? {
            return Ok(Some(plan));
        }
        if let Some(plan) = self.check_learners(info, alloc_peer) {
            return Ok(Some(plan));
        }
        self.check_replica_count(info, alloc_peer)
    }

    /// The description of the repair that [`Self::check_peers`] would plan; uses no ids.
    pub(crate) fn needed_repair(&self, info: &RegionInfo) -> Result<Option<String>, Blocked> {
        let plan = self.check_peers(info, &mut unused_peer_id)?;
        Ok(plan.map(|plan| plan.description))
    }

    /// Whether [`Self::check_peers`] may find work. It finds none in a region that only waits for a
    /// disconnected store.
    pub(super) fn may_need_repair(&self, info: &RegionInfo) -> bool {
        let is_settled = |peer: &metapb::Peer| {
            peer.role() == PeerRole::Voter && !self.is_lost(info, peer) && !self.is_leaving(peer)
        };
        info.meta.peers.len() != self.target_replicas() || !info.meta.peers.iter().all(is_settled)
    }

    /// Whether a peer of the region has to be replaced because it is dead.
    pub(super) fn has_lost_peer(&self, info: &RegionInfo) -> bool {
        info.meta.peers.iter().any(|peer| self.is_lost(info, peer))
    }

    pub(crate) fn is_lost(&self, info: &RegionInfo, peer: &metapb::Peer) -> bool {
        self.is_dead(peer.store_id.into())
            || down_seconds(info, peer).saturating_mul(1000) >= self.settings.max_store_down_ms
    }

    /// Whether a peer has been down for long although its store is alive. If no other store is
    /// available, it is removed to make room for a new peer on the same store, provided the others
    /// have a quorum.
    fn is_only_peer_broken(&self, info: &RegionInfo, peer: &metapb::Peer) -> bool {
        let down_s = down_seconds(info, peer);
        let peers = info.meta.peers.len();
        let healthy = peers.saturating_sub(info.down_peers.len());
        self.accepts_peer_now(peer.store_id.into())
            && down_s.saturating_mul(1000) / 3 >= self.settings.max_store_down_ms
            && peers >= 3
            && 2 * healthy > peers - 1
    }

    fn is_leaving(&self, peer: &metapb::Peer) -> bool {
        self.stores.get(peer.store_id.into()).is_some_and(|store| store.is_leaving())
    }

    /// Replaces or removes peers whose store is dead or draining.
    fn check_lost_peers(
        &self,
        info: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Result<Option<OperatorPlan>, Blocked> {
        // A learner on a silent store cannot catch up, and would delay every other repair.
        let stuck = info.learners().find(|peer| self.is_disconnected(peer.store_id.into()));
        let dead = info.meta.peers.iter().find(|peer| self.is_lost(info, peer));
        let lost = stuck.or(dead);
        let leaving = info.meta.peers.iter().find(|peer| self.is_leaving(peer));
        let (peer, origin) = match (lost, leaving) {
            (Some(peer), _) => (peer, "replace-down-peer"),
            (None, Some(peer)) => (peer, "drain-store"),
            (None, None) => return Ok(None),
        };
        let from = StoreId::new(peer.store_id);

        // A learner that stays can replace the peer.
        let useful: Vec<StoreId> = info
            .learners()
            .filter(|learner| !self.is_lost(info, learner) && !self.is_leaving(learner))
            .map(|learner| learner.store_id.into())
            .collect();
        let voters = info.meta.peers.len() - useful.len();
        if peer.role() == PeerRole::Learner || voters > self.target_replicas() {
            let description = format!("remove the peer on store {from}");
            let goal = self.goal_without_learners(info, from);
            return Ok(build_plan(info, origin, description, &goal, alloc_peer));
        }

        let mut others = region_stores(&info.meta);
        others.remove(&from);
        let need = if lost.is_some() { Need::Copy } else { Need::Drain(from) };
        let to = match useful.first() {
            Some(&store) => store,
            None => match self.best_target(info, &others, need) {
                Ok(store) => store,
                Err(_) if self.is_only_peer_broken(info, peer) => {
                    let description = format!("remove the broken peer on store {from}");
                    let goal = Goal::of(info).without(from);
                    return Ok(build_plan(info, origin, description, &goal, alloc_peer));
                }
                Err(blocked) => return Err(blocked),
            },
        };
        let description = format!("replace the peer on store {from} by one on store {to}");
        let goal = Goal::of(info).without(from).with(to);
        Ok(build_plan(info, origin, description, &goal, alloc_peer))
    }

    /// The stores of the voters without `from`; learners are handled separately.
    fn goal_without_learners(&self, info: &RegionInfo, from: StoreId) -> Goal {
        let stores: BTreeSet<StoreId> =
            info.voters().map(|peer| peer.store_id.into()).filter(|&store| store != from).collect();
        if stores.is_empty() { Goal::of(info).without(from) } else { Goal { stores, leader: None } }
    }

    /// Promotes or removes learners whose operator ended too early.
    fn check_learners(
        &self,
        info: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<OperatorPlan> {
        let learner = info.learners().next()?;
        let store = StoreId::new(learner.store_id);
        if info.voters().count() >= self.target_replicas() {
            let goal = Goal::of(info).without(store);
            let description = format!("remove the learner left behind on store {store}");
            return build_plan(info, "remove-learner", description, &goal, alloc_peer);
        }
        let would_be_pair = info.meta.peers.len() == 2 && self.is_newcomer(store);
        if would_be_pair || is_pending(info, learner.id) || is_down(info, learner.id) {
            return None;
        }
        let description = format!("promote the learner left behind on store {store}");
        build_plan(info, "promote-learner", description, &Goal::of(info), alloc_peer)
    }

    fn check_replica_count(
        &self,
        info: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Result<Option<OperatorPlan>, Blocked> {
        let have = info.meta.peers.len();
        let wanted = self.target_replicas();
        if have < wanted {
            let to = self.best_target(info, &region_stores(&info.meta), Need::Copy)?;
            let mut description = format!("add a peer on store {to}: {have} of {wanted}");
            let mut goal = Goal::of(info).with(to);
            if have == 1 && self.is_newcomer(to) {
                let third = self.third_store(info, &goal, to)?;
                description = format!("add peers on stores {to} and {third}: {have} of {wanted}");
                goal = goal.with(third);
            }
            return Ok(build_plan(info, "add-replica", description, &goal, alloc_peer));
        }
        if have > wanted {
            let Some(worst) = self.peer_to_remove(info) else { return Ok(None) };
            let description = format!("remove the peer on store {worst}: {have}, {wanted} wanted");
            let goal = Goal::of(info).without(worst);
            return Ok(build_plan(info, "remove-replica", description, &goal, alloc_peer));
        }
        Ok(None)
    }

    /// Whether a store has started so recently that it may be a mistake, and stop again at once.
    pub(crate) fn is_newcomer(&self, store: StoreId) -> bool {
        self.stores.get(store).is_some_and(|store| {
            let started_ms = store.known_since_ms.max(store.registered_ms);
            self.now_ms < started_ms + self.settings.second_copy_delay_ms
        })
    }

    /// Two voters stop when either does. So a newcomer gets the second copy of a region only
    /// together with a third store, and both begin to vote in one change.
    fn third_store(
        &self,
        info: &RegionInfo,
        pair: &Goal,
        second: StoreId,
    ) -> Result<StoreId, Blocked> {
        match self.best_target(info, &pair.stores, Need::Copy) {
            Ok(third) if self.target_replicas() > 2 => Ok(third),
            Err(Blocked::Limits) => Err(Blocked::Limits),
            _ => Err(Blocked::Reason(format!(
                "the second copy waits for a third store, or until store {second} has run for {} s",
                self.settings.second_copy_delay_ms / 1000
            ))),
        }
    }

    /// Whether any store has a location label or the isolation label.
    fn has_location_labels(&self) -> bool {
        let mut labels = self.settings.location_labels.iter().chain(&self.settings.isolation_label);
        labels.any(|label| self.stores.iter().any(|store| !store.label(label).is_empty()))
    }

    /// The store of the peer to remove: one that is down or pending, else the one whose removal
    /// keeps the best isolation, else not the leader, else the one on the fullest store.
    fn peer_to_remove(&self, info: &RegionInfo) -> Option<StoreId> {
        let capacities = self.capacities();
        let held = region_stores(&info.meta);
        let leader = info.leader.map(|leader| leader.id);
        let rank = |peer: &&metapb::Peer| {
            let store = StoreId::new(peer.store_id);
            let mut rest = held.clone();
            rest.remove(&store);
            let broken = is_down(info, peer.id) || is_pending(info, peer.id);
            let score = capacities.share(store, self.region_score(store));
            (broken, self.isolation_score(&rest), Some(peer.id) != leader, score, peer.id)
        };
        info.meta.peers.iter().max_by_key(rank).map(|peer| peer.store_id.into())
    }

    /// Whether any store would spread the region better than `from` does. This costs far less than
    /// the choice of a target.
    fn has_better_isolated_store(&self, info: &RegionInfo, from: StoreId) -> bool {
        let others = self.stores_beside(info, from);
        let current = self.stores.get(from).map_or(0, |own| self.added_isolation(own, &others));
        self.stores.iter().any(|store| {
            let is_other = others.iter().any(|other| other.id() == store.id());
            !is_other
                && self.added_isolation(store, &others) > current
                && self.check_target(store.id()).is_ok()
        })
    }

    /// Moves a peer if that improves the isolation.
    pub(super) fn check_isolation(
        &self,
        info: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<OperatorPlan> {
        let healthy = info.down_peers.is_empty() && info.pending_peers.is_empty();
        if !healthy || !self.has_location_labels() {
            return None;
        }
        let held = region_stores(&info.meta);
        let mut best_score = self.isolation_score(&held);
        let mut best_move = None;
        for &from in held.iter().filter(|&&from| self.has_better_isolated_store(info, from)) {
            let mut others = held.clone();
            others.remove(&from);
            let Ok(to) = self.best_target(info, &others, Need::Spread(from)) else { continue };
            let mut after = others;
            after.insert(to);
            let score = self.isolation_score(&after);
            if score > best_score {
                best_score = score;
                best_move = Some((from, to));
            }
        }
        let (from, to) = best_move?;
        let description = format!("move the peer on store {from} to store {to}: better spread");
        let goal = Goal::of(info).without(from).with(to);
        build_plan(info, "spread", description, &goal, alloc_peer)
    }
}

/// How long the leader has had no contact with a peer.
fn down_seconds(info: &RegionInfo, peer: &metapb::Peer) -> u64 {
    let same =
        |down: &&pdpb::PeerStats| down.peer.as_ref().is_some_and(|known| known.id == peer.id);
    info.down_peers.iter().find(same).map_or(0, |down| down.down_seconds)
}

fn build_plan(
    info: &RegionInfo,
    origin: &'static str,
    description: String,
    goal: &Goal,
    alloc_peer: AllocPeerId<'_>,
) -> Option<OperatorPlan> {
    if goal.stores.is_empty() {
        return None;
    }
    let steps = builder::steps(info, goal, alloc_peer).filter(|steps| !steps.is_empty())?;
    Some(OperatorPlan::new(info.id(), OperatorKind::Replica, origin, description, steps))
}
