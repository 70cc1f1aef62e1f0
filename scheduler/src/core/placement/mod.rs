//! Decides where peers and leaders belong. [`ClusterView`] judges regions and chooses stores for
//! new peers, by store state, free space, limits and location labels.
//!
//! - [`checkers`] repair a region's peers, [`size_checkers`] split and merge regions, and
//!   [`balance`] and [`scatter`] spread them. All of them return plans of operators.
//! - [`schedule`] decides when they run, and starts the operators. Repairs that find no free slot
//!   wait in [`repair_queue`].
//! - [`stuck_work`] and [`blocked_moves`] report what does not get done.
//!
//! A region without a leader sends no heartbeats and an idle one few, so its last report is
//! combined with the heartbeats of its stores.
//!
//! A new peer goes to the store that spreads its region best, then to one with a free slot for
//! operators, and then to the one with the least data for its capacity. `isolation_label` only
//! forbids a move that makes more peers of a region share a value. With three stores on host A and
//! one on host B, peers move freely among the stores of A, and a drain of the store on B waits. A
//! missing copy is created on a shared host if there is no other.
//!
//! Up to `store_operator_limit` moves are under way for each store, so that its slots for snapshots
//! stay busy. The snapshot of a repair has no priority over those that wait already.

mod balance;
mod blocked_moves;
mod capacity;
mod checkers;
mod load_splits;
mod repair_queue;
pub(super) mod scatter;
pub(super) mod schedule;
pub(super) mod size_checkers;
mod stuck_work;

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use proto::ids::{RegionId, StoreId};
use proto::metapb::{self, PeerRole};
use proto::{codec, pdpb};

use self::capacity::{Capacities, KeepFree};
use self::load_splits::LoadSplits;
use super::cluster::hosts::{HOST_LABEL, share_host};
use super::cluster::region_info::{RegionInfo, can_lead, is_down, region_stores};
use super::cluster::regions::RegionTree;
use super::cluster::store::{StoreCondition, StoreInfo, condition_name};
use super::cluster::stores::Stores;
use super::operator::OperatorPlan;
use super::operator::controller::OperatorController;
use super::operator::step::Step;
use super::settings::Settings;

/// Replicas of each region unless `max_replicas` is set.
const REPLICAS: usize = 3;

/// The bits of an isolation score for each level of labels. A region has at most 64 peers, and so
/// fewer than 2^11 pairs: pairs that differ at a lower level never outweigh one at a higher level.
const BITS_PER_LEVEL: usize = 11;
/// The last location label has level 0. Labels above this level count like it.
const LOCATION_LEVEL_MAX: usize = 4;
const ISOLATION_LABEL_LEVEL: usize = LOCATION_LEVEL_MAX + 1;

/// How well a store suits a new peer. The fields are compared in this order, and greater is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    isolation: u128,
    /// The store's score with the new peer, in relation to its capacity.
    share: Reverse<i128>,
    store: Reverse<StoreId>,
}

/// Why a region needs a new peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// A copy is missing or lost: one with poor isolation is better than none.
    Copy,
    /// The peer on this store works, but has to leave.
    Drain(StoreId),
    /// The peer on this store may stay.
    Spread(StoreId),
}

/// Why a repair is not possible now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Blocked {
    /// The repair waits until other operators have ended.
    #[error("waiting for limits")]
    Limits,
    #[error("{0}")]
    Reason(String),
}

/// The state on which a scheduling decision is based.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterView<'a> {
    pub(super) settings: &'a Settings,
    pub(super) stores: &'a Stores,
    pub(super) tree: &'a RegionTree,
    pub(super) operators: &'a OperatorController,
    pub(super) load_splits: &'a LoadSplits,
    /// Replicas of the first regions; if there are more than three, that many are kept.
    pub(super) first_replicas: usize,
    pub(super) now_ms: u64,
}

/// Why a store cannot receive a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TargetRejection {
    Unknown,
    Condition(StoreCondition),
    /// Percentage of free space.
    LowSpace(u64),
    /// The isolation label and the value that another peer's store has, too.
    SharedLabel(String, String),
}

impl std::fmt::Display for TargetRejection {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown => write!(out, "is not registered"),
            Self::Condition(condition) => write!(out, "is {}", condition_name(*condition)),
            Self::LowSpace(percent) => write!(out, "has only {percent} % of its space free"),
            Self::SharedLabel(label, value) if value.is_empty() => {
                write!(out, "shares its {label} with another peer")
            }
            Self::SharedLabel(label, value) => {
                write!(out, "shares {label} {value} with another peer")
            }
        }
    }
}

impl ClusterView<'_> {
    /// A store's condition; an unknown store is a tombstone.
    pub(super) fn condition(&self, store: StoreId) -> StoreCondition {
        let known = self.stores.get(store);
        known.map_or(StoreCondition::Tombstone, |store| store.condition(self.settings, self.now_ms))
    }

    /// Whether a store is not expected to return, even if it is draining.
    pub(super) fn is_dead(&self, store: StoreId) -> bool {
        match self.condition(store) {
            StoreCondition::Down | StoreCondition::Offline | StoreCondition::Tombstone => true,
            StoreCondition::Draining => self.stores.get(store).is_none_or(|store| {
                store.heartbeat_age_ms(self.now_ms) >= self.settings.max_store_down_ms
            }),
            StoreCondition::Up | StoreCondition::Disconnected => false,
        }
    }

    /// The number of replicas that a region should have.
    pub(super) fn target_replicas(&self) -> usize {
        if self.settings.max_replicas > 0 {
            return self.settings.max_replicas as usize;
        }
        // A store that is down may come back, so it still counts.
        let counts = |store: &&StoreInfo| {
            matches!(
                store.condition(self.settings, self.now_ms),
                StoreCondition::Up | StoreCondition::Disconnected | StoreCondition::Down
            )
        };
        let most = REPLICAS.max(self.first_replicas).max(self.settings.auto_replicas_max as usize);
        self.stores.iter().filter(counts).take(most).count().max(1)
    }

    /// Checks whether a store may receive a peer, whatever its running operators.
    pub(super) fn check_target(&self, store: StoreId) -> Result<(), TargetRejection> {
        let info = self.stores.get(store).ok_or(TargetRejection::Unknown)?;
        let condition = self.condition(store);
        if condition != StoreCondition::Up {
            return Err(TargetRejection::Condition(condition));
        }
        if let Some(percent) = info.free_percent()
            && percent < self.settings.low_space_percent
        {
            return Err(TargetRejection::LowSpace(percent));
        }
        Ok(())
    }

    /// Whether a store may receive a peer, and is below its limit of operators.
    fn accepts_peer_now(&self, store: StoreId) -> bool {
        self.check_target(store).is_ok() && !self.is_at_limit(store)
    }

    /// Whether no further peer may join or leave a store now.
    pub(super) fn is_at_limit(&self, store: StoreId) -> bool {
        self.operators.count_on(store) >= self.settings.store_operator_limit
    }

    /// The bytes that a store can take, beyond the peers on their way to it.
    pub(super) fn room_bytes(&self, store: StoreId, keep: KeepFree) -> i128 {
        let spare = self.spare_bytes(store, keep);
        spare.map_or(i128::MAX, |spare| spare - self.operators.incoming_bytes(store))
    }

    pub(super) fn spare_bytes(&self, store: StoreId, keep: KeepFree) -> Option<i128> {
        self.stores.get(store)?.spare_bytes(self.settings, keep)
    }

    pub(super) fn is_below_reserve(&self, store: StoreId) -> bool {
        self.spare_bytes(store, KeepFree::Reserve).is_some_and(|spare| spare < 0)
    }

    /// Whether a store is below its reserve while most stores of the region are not. The region's
    /// leader may refuse a transfer to it.
    fn lacks_space_to_lead(&self, info: &RegionInfo, store: StoreId) -> bool {
        let is_low = |store: StoreId| self.is_below_reserve(store);
        let low = info.meta.peers.iter().filter(|peer| is_low(peer.store_id.into()));
        is_low(store) && 2 * low.count() < info.meta.peers.len()
    }

    /// The stores that are eligible to lead the region, which may include the one that does.
    fn leader_targets(&self, info: &RegionInfo) -> impl Iterator<Item = StoreId> {
        let eligible = info.meta.peers.iter().filter(move |peer| can_lead(info, peer));
        let stores = eligible.map(|peer| StoreId::new(peer.store_id));
        stores.filter(move |&store| !self.lacks_space_to_lead(info, store))
    }

    /// Replaces the successor of a leaving leader if its store lacks space.
    pub(super) fn choose_successor_with_space(&self, plan: &mut OperatorPlan) {
        let Some(info) = self.tree.by_id(plan.region) else { return };
        let staying = self.leader_targets(info).find(|&store| !plan.removes_peer_from(store));
        let Some(successor) = staying else { return };
        for step in &mut plan.steps {
            if let Step::TransferLeader { to, leave: Some(leave) } = step
                && self.lacks_space_to_lead(info, *to)
                && successor != *leave
            {
                *to = successor;
            }
        }
    }

    pub(super) fn capacities(&self) -> Capacities {
        Capacities::new(self.stores, self.settings)
    }

    /// Whether two stores have the same value of the isolation label.
    fn share_label(&self, one: &StoreInfo, other: &StoreInfo) -> bool {
        let Some(name) = self.settings.isolation_label.first() else { return false };
        let is_known = name == HOST_LABEL || !one.label(name).is_empty();
        is_known && !differ_in(name, one, other)
    }

    /// How many of `others` have the same value of the isolation label as `store`.
    fn count_sharing(&self, store: &StoreInfo, others: &BTreeSet<StoreId>) -> usize {
        let known = others.iter().filter_map(|other| self.stores.get(*other));
        known.filter(|other| self.share_label(store, other)).count()
    }

    /// Checks the isolation label for a move: `to` may not share its value with more stores of
    /// `others` than `from` does.
    pub(super) fn isolation_conflict(
        &self,
        from: StoreId,
        to: &StoreInfo,
        others: &BTreeSet<StoreId>,
    ) -> Option<TargetRejection> {
        let label = self.settings.isolation_label.first()?;
        let before = self.stores.get(from).map_or(0, |from| self.count_sharing(from, others));
        if self.count_sharing(to, others) <= before {
            return None;
        }
        Some(TargetRejection::SharedLabel(label.clone(), to.label(label).to_owned()))
    }

    /// Isolation of a set of stores: every pair scores by the isolation label, then by the highest
    /// location label in which it differs.
    pub(super) fn isolation_score(&self, stores: &BTreeSet<StoreId>) -> u128 {
        let known: Vec<&StoreInfo> = stores.iter().filter_map(|&id| self.stores.get(id)).collect();
        let mut sum = 0;
        for (at, one) in known.iter().enumerate() {
            for other in &known[at + 1..] {
                sum += self.pair_isolation(one, other);
            }
        }
        sum
    }

    /// What `store` adds to the isolation score of `others`.
    pub(super) fn added_isolation(&self, store: &StoreInfo, others: &[&StoreInfo]) -> u128 {
        others.iter().map(|other| self.pair_isolation(store, other)).sum()
    }

    /// The stores of a region's peers, apart from one.
    pub(super) fn stores_beside(&self, info: &RegionInfo, store: StoreId) -> Vec<&StoreInfo> {
        let others = info.meta.peers.iter().filter(|peer| peer.store_id != store.get());
        others.filter_map(|peer| self.stores.get(peer.store_id.into())).collect()
    }

    fn pair_isolation(&self, one: &StoreInfo, other: &StoreInfo) -> u128 {
        let weight = |level: usize| 1u128 << (BITS_PER_LEVEL * level);
        let labels = &self.settings.location_labels;
        let mut score = 0;
        if !self.share_label(one, other) {
            score += weight(ISOLATION_LABEL_LEVEL);
        }
        if let Some(index) = labels.iter().position(|name| differ_in(name, one, other)) {
            let level = labels.len() - 1 - index;
            score += weight(level.min(LOCATION_LEVEL_MAX));
        }
        score
    }

    /// A store's region score, including unfinished operators.
    pub(super) fn region_score(&self, store: StoreId) -> i64 {
        let now = self.tree.load(store).map_or(0, |load| load.score as i64);
        now + self.operators.influence(store).score
    }

    /// The best store for another peer beside those on `others`, or the reason why there is none.
    /// A store at its limit of operators is waited for only if it would isolate the peers better.
    pub(super) fn best_target(
        &self,
        info: &RegionInfo,
        others: &BTreeSet<StoreId>,
        need: Need,
    ) -> Result<StoreId, Blocked> {
        let held = &region_stores(&info.meta) | others;
        let candidates = || self.stores.iter().filter(|store| !held.contains(&store.id()));
        let rejection = |store: &StoreInfo| self.why_no_target(store, info, others, need);
        let beside: Vec<_> = others.iter().filter_map(|&other| self.stores.get(other)).collect();
        let capacities = LazyCell::new(|| self.capacities());
        let rank = |store: &StoreInfo| {
            let score = self.region_score(store.id()) + info.score() as i64;
            Rank {
                isolation: self.added_isolation(store, &beside),
                share: Reverse(capacities.share(store.id(), score)),
                store: Reverse(store.id()),
            }
        };
        // During a large repair most stores are at their limit, so those are not ranked.
        let (busy, free): (Vec<_>, Vec<_>) =
            candidates().partition(|store| self.is_at_limit(store.id()));
        let best = free.into_iter().filter(|store| rejection(store).is_none()).map(rank).max();
        let isolates_better = |store: &StoreInfo| {
            best.as_ref().is_none_or(|best| self.added_isolation(store, &beside) > best.isolation)
        };
        if busy.into_iter().any(|store| isolates_better(store) && rejection(store).is_none()) {
            return Err(Blocked::Limits);
        }
        let explain = || explain_rejections(&Vec::from_iter(candidates().filter_map(rejection)));
        best.map(|best| best.store.0).ok_or_else(|| Blocked::Reason(explain()))
    }

    /// Why a store cannot get a peer of the region, whatever its limit of operators.
    fn why_no_target(
        &self,
        store: &StoreInfo,
        info: &RegionInfo,
        others: &BTreeSet<StoreId>,
        need: Need,
    ) -> Option<TargetRejection> {
        let (from, keep) = match need {
            Need::Copy => (None, KeepFree::Reserve),
            Need::Drain(from) => (Some(from), KeepFree::Reserve),
            Need::Spread(from) => (Some(from), KeepFree::ReserveAndHeadroom),
        };
        let lack_of_room = || {
            let is_short = self.room_bytes(store.id(), keep) < info.approximate_size.into();
            is_short.then(|| TargetRejection::LowSpace(store.free_percent().unwrap_or(0)))
        };
        (self.check_target(store.id()).err())
            .or_else(|| self.isolation_conflict(from?, store, others))
            .or_else(lack_of_room)
    }

    /// Whether a peer may move from `from` to `store` without worse isolation.
    pub(super) fn can_replace(&self, info: &RegionInfo, from: StoreId, store: StoreId) -> bool {
        let held = info.meta.peers.iter().map(|peer| StoreId::new(peer.store_id));
        held.clone().all(|holder| holder != store) && self.keeps_isolation(held, from, store)
    }

    /// Whether the stores of a region are isolated no worse with `to` in the place of `from`.
    fn keeps_isolation(
        &self,
        stores: impl Iterator<Item = StoreId>,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        let staying = stores.filter(|&store| store != from);
        let others = Vec::from_iter(staying.filter_map(|store| self.stores.get(store)));
        let added = |id| self.stores.get(id).map_or(0, |own| self.added_isolation(own, &others));
        added(to) >= added(from)
    }
}

/// Whether two stores are in different places, at the level of one label.
fn differ_in(label: &str, one: &StoreInfo, other: &StoreInfo) -> bool {
    match label {
        HOST_LABEL => !share_host(&one.meta, &other.meta),
        _ => one.label(label) != other.label(label),
    }
}

/// Whether a boundary would divide the keys of a gateway. Their writes take one round trip only as
/// long as one region has them all.
pub(super) fn is_among_keys_of_gateway(boundary: &[u8], prefixes: &[Bytes]) -> bool {
    prefixes.iter().any(|prefix| {
        let mut edges = edges_of_gateway(prefix);
        edges.next().is_some_and(|start| start < boundary) && edges.all(|end| end > boundary)
    })
}

/// The boundary at which the keys of a gateway begin and, if other keys can follow, at which they
/// end.
fn edges_of_gateway(prefix: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
    let end = Some(proto::keys::prefix_end(prefix)).filter(|end| !end.is_empty());
    std::iter::once(codec::encode(prefix)).chain(end.map(|end| codec::encode(&end)))
}

/// Sums up why no store can receive a peer.
fn explain_rejections(rejections: &[TargetRejection]) -> String {
    for rejection in rejections {
        if let TargetRejection::SharedLabel(label, _) = rejection {
            return format!("no store satisfies {label} isolation");
        }
    }
    if rejections.iter().any(|rejection| matches!(rejection, TargetRejection::LowSpace(_))) {
        return "no other store has enough free space".into();
    }
    "no other store is up".into()
}

/// Whether a majority of the voters is live; in a joint membership, of the old and of the new ones.
pub(super) fn has_majority(info: &RegionInfo, is_live: impl Fn(&metapb::Peer) -> bool) -> bool {
    for joint_role in [PeerRole::IncomingVoter, PeerRole::DemotingVoter] {
        let roles = [PeerRole::Voter, joint_role];
        let voters = info.meta.peers.iter().filter(|peer| roles.contains(&peer.role()));
        let live = voters.clone().filter(|peer| is_live(peer)).count();
        if 2 * live <= voters.count() {
            return false;
        }
    }
    true
}

impl ClusterView<'_> {
    /// Whether a store is unknown or has stopped sending heartbeats.
    pub(super) fn is_disconnected(&self, store: StoreId) -> bool {
        self.stores.get(store).is_none_or(|store| store.is_disconnected(self.settings, self.now_ms))
    }

    /// Whether a store sends its heartbeats on time, and reports no impairment.
    pub(super) fn can_serve(&self, store: StoreId) -> bool {
        self.stores.get(store).is_some_and(|store| {
            let impairment = store.stats.as_ref().map(pdpb::StoreStats::impairment);
            store.overdue_in_ms(self.settings, self.now_ms, 0) > 0
                && impairment.unwrap_or_default() == metapb::Impairment::None
        })
    }

    /// Why the region cannot have the leader that reported last; `None` if it can.
    pub(super) fn why_leaderless(&self, info: &RegionInfo) -> Option<&'static str> {
        if !has_majority(info, |peer| !self.is_disconnected(peer.store_id.into())) {
            Some("the region has no live majority")
        } else if info.leader.is_none_or(|leader| self.is_disconnected(leader.store_id.into())) {
            Some("the region has no leader")
        } else {
            None
        }
    }

    /// Why the region gets no automatic operator; `None` if it could execute one.
    pub(super) fn why_unreachable(&self, info: &RegionInfo) -> Option<&'static str> {
        let unanswered = self.operators.is_unanswered(info.id());
        self.why_leaderless(info).or(unanswered.then_some("the region's leader does not answer"))
    }

    /// Whether the stores of all peers send heartbeats, and the leader answers.
    pub(super) fn is_fully_reachable(&self, info: &RegionInfo) -> bool {
        info.leader.is_some()
            && !self.operators.is_unanswered(info.id())
            && !info.meta.peers.iter().any(|peer| self.is_disconnected(peer.store_id.into()))
    }

    /// The region's report, with damaged peers and those on disconnected stores counted as down.
    pub(super) fn with_store_reports(&self, info: &RegionInfo) -> RegionInfo {
        let mut known = info.clone();
        for peer in &info.meta.peers {
            if self.is_disconnected(peer.store_id.into()) && !is_down(info, peer.id) {
                known.down_peers.push(pdpb::PeerStats { peer: Some(*peer), down_seconds: 0 });
            }
        }
        self.stores.damaged_peers(&info.meta).for_each(|damaged| known.count_as_down(&damaged));
        known
    }

    /// The first `limit` regions from this id on that may lack copies or have to leave a store.
    /// The cost follows their number, and not that of all regions.
    pub(super) fn doubtful_regions(&self, from: RegionId, limit: usize) -> Vec<RegionId> {
        let mut found = BTreeSet::new();
        let mut add_first_of = |regions: &BTreeSet<RegionId>| {
            let end = found.last().copied().filter(|_| found.len() == limit);
            let is_early = |region: &&RegionId| end.is_none_or(|end| **region < end);
            found.extend(regions.range(from..).take(limit).take_while(is_early));
            while found.len() > limit {
                found.pop_last();
            }
        };
        self.tree.with_fewer_working_voters(self.target_replicas()).for_each(&mut add_first_of);
        for store in self.tree.stores_with_peers().filter(|&store| self.is_doubtful(store)) {
            self.tree.load(store).into_iter().for_each(|load| add_first_of(&load.regions));
        }
        found.into_iter().collect()
    }

    /// Whether a store is not simply up, or reports damaged peers.
    fn is_doubtful(&self, store: StoreId) -> bool {
        let stats = self.stores.get(store).and_then(|store| store.stats.as_ref());
        self.condition(store) != StoreCondition::Up
            || stats.is_some_and(|stats| !stats.damaged_peers.is_empty())
    }

    /// The number of voters that are neither lost nor on a disconnected store.
    pub(super) fn live_copies(&self, info: &RegionInfo) -> usize {
        info.voters()
            .filter(|peer| !self.is_disconnected(peer.store_id.into()) && !self.is_lost(info, peer))
            .count()
    }
}
