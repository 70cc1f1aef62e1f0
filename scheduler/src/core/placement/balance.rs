//! Balancers: `balance-leader` by number of leaders, `balance-region` by number and size of
//! regions in relation to capacity, `balance-hot` by the load on leaders.
//!
//! **No oscillation.** A move is made only if it lowers the sum of squares of the balanced quantity
//! by more than estimates may be off, with unfinished operators included. Hot leaders are swapped
//! for cold ones, so that the number of leaders stays even and the balancers do not revert each
//! other's moves.
//!
//! Each round considers a slice of the regions of each store, starting where the last one ended.
//! The more stores there are, the shorter are the slices, so that a round takes a bounded time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::ids::{RegionId, StoreId};

use super::ClusterView;
use super::capacity::{Capacities, KeepFree};
use super::checkers::AllocPeerId;
use crate::core::cluster::region_info::RegionInfo;
use crate::core::cluster::regions::StoreLoad;
use crate::core::cluster::store::StoreCondition;
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::step::Step;
use crate::core::operator::{OperatorKind, OperatorPlan, StoreInfluence};

/// The least and the most regions of one store that one round considers.
const SLICE_REGIONS_MIN: usize = 8;
pub(super) const SLICE_REGIONS_MAX: usize = 256;
/// The leaders that one round considers, on all stores together.
const ROUND_LEADERS: usize = 2048;
/// The combinations of a source, a region and a target that one round considers.
const ROUND_MOVES: usize = 32_768;
/// Difference between two stores, in average regions, below which no peer moves.
const GAP_REGIONS: i64 = 3;
/// A store's score may be off by this fraction (1/n).
const ERROR_SHARE: i64 = 100;

/// The result of one round of a balancer.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(crate) plans: Vec<OperatorPlan>,
    /// The values that the balancer has compared, as text for administrators.
    pub(crate) view: String,
}

/// The balanced quantity of each store.
type Sums = BTreeMap<StoreId, i64>;

/// For pairs of stores, a region whose leader could move from the first to the second.
type Transfers<'a> = BTreeMap<(StoreId, StoreId), &'a RegionInfo>;

/// The region scores of the balanced stores, including unfinished operators.
struct Scores {
    sums: Sums,
    capacities: Capacities,
    /// The score of an average region.
    average: i64,
}

impl Scores {
    /// Whether moving a region of this score gains more than the estimates may be off.
    fn is_worth_moving(&self, score: i64, from: StoreId, to: StoreId) -> bool {
        let source = self.sums[&from] - self.margin(score, from, to);
        let target = self.sums[&to] + self.margin(score, to, from);
        self.capacities.share(from, source) >= self.capacities.share(to, target)
    }

    /// The part of the required difference between two stores that falls on `store`. It is at
    /// least three quarters of the moved region: with half of it the move would gain nothing.
    fn margin(&self, score: i64, store: StoreId, other: StoreId) -> i64 {
        let half_gap = self.capacities.scale_down(self.average * GAP_REGIONS / 2, store, other);
        let estimate_error = self.sums[&store] / ERROR_SHARE;
        half_gap.max(score * 3 / 4).max(estimate_error)
    }
}

impl<'a> ClusterView<'a> {
    /// The stores that take part in balancing.
    pub(super) fn balanced_stores(&self) -> Vec<StoreId> {
        let up = |id: &StoreId| self.condition(*id) == StoreCondition::Up && self.can_serve(*id);
        self.stores.iter().map(|store| store.id()).filter(up).collect()
    }

    /// For each balanced store, a quantity of its load plus what running operators will add to it.
    fn sums(&self, current: fn(&StoreLoad) -> i64, pending: fn(&StoreInfluence) -> i64) -> Sums {
        let mut sums = Sums::new();
        for store in self.balanced_stores() {
            let now = self.tree.load(store).map_or(0, current);
            sums.insert(store, now + pending(&self.operators.influence(store)));
        }
        sums
    }

    fn leader_counts(&self) -> Sums {
        self.sums(|load| load.led.len() as i64, |influence| influence.leaders)
    }

    /// Those regions of a [`slice()`] that have no operator.
    fn free_regions(
        &self,
        regions: &BTreeSet<RegionId>,
        round_number: u64,
        length: usize,
    ) -> Vec<&'a RegionInfo> {
        let tree = self.tree;
        slice(regions, round_number, length.clamp(SLICE_REGIONS_MIN, SLICE_REGIONS_MAX))
            .into_iter()
            .filter(|region| self.operators.of_region(*region).is_none())
            .filter_map(|region| tree.by_id(region))
            .collect()
    }

    /// The number of stores that are no tombstones, but at least 1.
    fn member_count(&self) -> usize {
        self.stores.iter().filter(|store| !store.is_tombstone()).count().max(1)
    }

    fn led_by(&self, store: StoreId, round_number: u64) -> Vec<&'a RegionInfo> {
        let Some(load) = self.tree.load(store) else { return Vec::new() };
        let length = ROUND_LEADERS / self.member_count();
        self.free_regions(&load.led, round_number, length)
    }

    /// Adds, for each other store, one region whose leader could move there from `from`.
    fn add_transfers(&self, found: &mut Transfers<'a>, from: StoreId, sums: &Sums, round: u64) {
        for info in self.led_by(from, round) {
            for to in self.leader_targets(info) {
                let is_new = to != from && !found.contains_key(&(from, to));
                if is_new && sums.contains_key(&to) && self.why_unreachable(info).is_none() {
                    found.insert((from, to), info);
                }
            }
        }
    }

    /// Balances the number of leaders.
    pub(super) fn balance_leaders(&self, round_number: u64) -> Round {
        let counts = self.leader_counts();
        let plans = self.plan_leader_transfers(&counts, round_number).unwrap_or_default();
        Round { plans, view: show("leader counts", &counts) }
    }

    /// The transfers that make the leader counts more even; `None` if they are even already.
    fn plan_leader_transfers(&self, counts: &Sums, round_number: u64) -> Option<Vec<OperatorPlan>> {
        let (&busiest, highest) = counts.iter().max_by_key(|(_, count)| **count)?;
        let (&idlest, lowest) = counts.iter().min_by_key(|(_, count)| **count)?;
        if highest - lowest < 2 {
            return None;
        }
        let mut sources: Vec<StoreId> = counts.keys().copied().collect();
        sources.sort_by_key(|store| Reverse((counts[store], *store)));
        let mut edges = Transfers::new();
        let mut best_direct = None;
        for from in sources {
            // Once no transfer from this store could be better, none from the later ones could.
            let best_possible = (counts[&from] - lowest, from);
            if best_direct.is_some_and(|(gap, source, _)| (gap, source) > best_possible) {
                break;
            }
            self.add_transfers(&mut edges, from, counts, round_number);
            let direct = targets_of(&edges, from).map(|to| (counts[&from] - counts[&to], from, to));
            best_direct = best_direct.max(direct.filter(|(gap, ..)| *gap >= 2).max());
        }
        let path = match best_direct {
            Some((_, from, to)) => vec![(from, to)],
            // If no direct transfer helps, leaders move along a path of stores, all at once.
            None => shortest_path(&edges, busiest, idlest),
        };
        let mut plans: Vec<OperatorPlan> = Vec::new();
        for (from, to) in path {
            let info = edges[&(from, to)];
            if plans.iter().any(|plan| plan.region == info.id()) {
                break;
            }
            plans.push(transfer(info, to, "balance-leader"));
        }
        Some(plans)
    }

    fn scores(&self) -> Scores {
        let sums = self.sums(|load| load.score as i64, |influence| influence.score);
        let loads = sums.keys().filter_map(|&store| self.tree.load(store));
        let total: i64 = loads.map(|load| load.score as i64).sum();
        let peers: usize = sums.keys().map(|&store| self.tree.peer_count(store)).sum();
        Scores { sums, capacities: self.capacities(), average: total / peers.max(1) as i64 }
    }

    /// Whether a store stays below its reserve of free space when its score has become `planned`.
    fn lacks_space(&self, store: StoreId, planned: i64) -> bool {
        let leaving = self.tree.load(store).map_or(0, |load| load.score as i64) - planned;
        let spare = self.spare_bytes(store, KeepFree::Reserve);
        spare.is_some_and(|spare| spare + i128::from(leaving.max(0)) < 0)
    }

    /// A slice of a store's regions that have no operator: pending peers first, leaders last.
    pub(super) fn movable(
        &self,
        from: StoreId,
        round_number: u64,
        length: usize,
    ) -> Vec<&'a RegionInfo> {
        let Some(load) = self.tree.load(from) else { return Vec::new() };
        let mut found = self.free_regions(&load.regions, round_number, length);
        found.sort_by_cached_key(|info| {
            let has_data = info.pending_peers.iter().all(|peer| peer.store_id != from.get());
            let leads = info.leader_store() == Some(from);
            (has_data, leads)
        });
        found
    }

    /// Moves a peer away from a store that lacks space, or else balances the scores of stores in
    /// relation to their capacities. `exhausted` collects the stores from which nothing could move,
    /// so that the further rounds of a tick do not search them again.
    pub(super) fn balance_regions(
        &self,
        round_number: u64,
        exhausted: &mut BTreeSet<StoreId>,
        alloc_peer: AllocPeerId<'_>,
    ) -> Round {
        let scores = self.scores();
        let mut stores = self.balanced_stores();
        let mut round = Round { view: self.show_regions(&stores), ..Round::default() };
        stores.retain(|&store| !self.is_at_limit(store));
        stores.sort_by_cached_key(|&store| {
            let score = scores.sums[&store];
            (self.lacks_space(store, score), scores.capacities.share(store, score), store)
        });
        // The fullest store comes first, and its targets are the stores that remain.
        while let Some(from) = stores.pop() {
            if exhausted.contains(&from) {
                continue;
            }
            let Some((info, to)) = self.find_move(from, &stores, &scores, round_number) else {
                exhausted.insert(from);
                continue;
            };
            let goal = Goal::of(info).without(from).with(to);
            if let Some(steps) = builder::steps(info, &goal, alloc_peer) {
                let kind = OperatorKind::Region;
                let origin = "balance-region";
                let description = format!("move peer from store {from} to store {to}");
                round.plans.push(OperatorPlan::new(info.id(), kind, origin, description, steps));
            }
            break;
        }
        round
    }

    /// A region whose peer should leave `from`, and the first of `targets` that can take one.
    fn find_move(
        &self,
        from: StoreId,
        targets: &[StoreId],
        scores: &Scores,
        round_number: u64,
    ) -> Option<(&'a RegionInfo, StoreId)> {
        let must_leave = self.lacks_space(from, scores.sums[&from]);
        let helps = |score, to| must_leave || scores.is_worth_moving(score, from, to);
        // The regions are listed only if there is a target for a region of the least score.
        let mut targets = targets.iter().copied().filter(|&to| helps(0, to)).peekable();
        targets.peek()?;
        let movable = self.movable(from, round_number, ROUND_MOVES / self.member_count().pow(2));
        for to in targets {
            let room_bytes = self.room_bytes(to, KeepFree::ReserveAndHeadroom);
            for &info in &movable {
                if i128::from(info.approximate_size) <= room_bytes
                    && helps(info.score() as i64, to)
                    && self.can_replace(info, from, to)
                    && self.can_move(info, from)
                {
                    return Some((info, to));
                }
            }
        }
        None
    }

    /// Whether a region is healthy enough to move its peer on `from`; only that peer may be
    /// pending.
    fn can_move(&self, info: &RegionInfo, from: StoreId) -> bool {
        let others_follow = info.pending_peers.iter().all(|peer| peer.store_id == from.get());
        let voters =
            info.meta.peers.iter().all(|peer| peer.role() == proto::metapb::PeerRole::Voter);
        self.is_fully_reachable(info)
            && info.is_measured()
            && info.down_peers.is_empty()
            && others_follow
            && voters
            && info.meta.peers.len() == self.target_replicas()
    }

    fn show_regions(&self, stores: &[StoreId]) -> String {
        let load = |store: &StoreId| match self.tree.load(*store) {
            Some(load) => format!("{} ({} MiB)", load.regions.len(), load.region_bytes >> 20),
            None => "0".into(),
        };
        format!("peers {}", stores.iter().map(load).collect::<Vec<_>>().join(", "))
    }

    /// Balances the load on leaders, by swapping hot leaders for cold ones.
    pub(super) fn balance_hot(
        &self,
        hot: impl Iterator<Item = RegionId>,
        round_number: u64,
    ) -> Round {
        let flows = self.sums(|load| load.flow as i64, |influence| influence.flow);
        let counts = self.leader_counts();
        let plans = hot
            .filter(|region| self.operators.of_region(*region).is_none())
            .filter_map(|region| self.tree.by_id(region))
            .find_map(|info| self.plan_hot_transfer(info, &flows, &counts, round_number));
        Round { plans: plans.unwrap_or_default(), view: show("bytes per second", &flows) }
    }

    /// Moves the leader of a hot region to its store with the least load, if that gains enough.
    /// Unless that store has fewer leaders, a cold leader moves the other way.
    fn plan_hot_transfer(
        &self,
        hot: &RegionInfo,
        flows: &Sums,
        leader_counts: &Sums,
        round_number: u64,
    ) -> Option<Vec<OperatorPlan>> {
        let from = hot.leader_store()?;
        let candidates = self.leader_targets(hot).filter(|store| flows.contains_key(store));
        let to = candidates.min_by_key(|store| (flows[store], *store))?;
        let difference = flows.get(&from)? - flows[&to];
        let rate = hot.flow.bytes() as i64;
        // Rates are rough estimates: the gain must be at least half of the region's rate.
        if to == from || 2 * difference <= 3 * rate || self.why_unreachable(hot).is_some() {
            return None;
        }
        let mut plans = Vec::new();
        if leader_counts[&from] <= leader_counts[&to] {
            let mut others = self.led_by(to, round_number).into_iter();
            let cold = others.find(|other| {
                let is_cold = other.flow.bytes() as i64 * 8 < rate;
                is_cold && self.can_transfer(other, from)
            })?;
            plans.push(transfer(cold, from, "balance-hot"));
        }
        plans.push(transfer(hot, to, "balance-hot"));
        Some(plans)
    }

    /// Whether the leader of a region can move to this store now.
    fn can_transfer(&self, info: &RegionInfo, to: StoreId) -> bool {
        self.leader_targets(info).any(|store| store == to) && self.why_unreachable(info).is_none()
    }
}

fn transfer(info: &RegionInfo, to: StoreId, origin: &'static str) -> OperatorPlan {
    let description = format!("transfer leader to store {to}");
    let steps = vec![Step::TransferLeader { to, leave: None }];
    OperatorPlan::new(info.id(), OperatorKind::Leader, origin, description, steps)
}

/// Up to `length` of the regions. The slices of consecutive rounds follow each other.
pub(super) fn slice(
    regions: &BTreeSet<RegionId>,
    round_number: u64,
    length: usize,
) -> Vec<RegionId> {
    let skip = if regions.len() > length {
        (round_number as usize).wrapping_mul(length) % regions.len()
    } else {
        0
    };
    let in_turn = regions.iter().skip(skip).chain(regions.iter().take(skip));
    in_turn.take(length).copied().collect()
}

/// The stores to which a leader could move from this one.
fn targets_of(edges: &Transfers<'_>, from: StoreId) -> impl Iterator<Item = StoreId> {
    let pairs = edges.range((from, StoreId::default())..).map(|(pair, _)| *pair);
    pairs.take_while(move |(source, _)| *source == from).map(|(_, to)| to)
}

/// The edges of the shortest path between two stores, the last one first; empty if there is none.
fn shortest_path(edges: &Transfers<'_>, from: StoreId, to: StoreId) -> Vec<(StoreId, StoreId)> {
    let mut came_from: BTreeMap<StoreId, StoreId> = BTreeMap::new();
    let mut queue = VecDeque::from([from]);
    while let Some(here) = queue.pop_front() {
        for there in targets_of(edges, here) {
            if there != from && !came_from.contains_key(&there) {
                came_from.insert(there, here);
                queue.push_back(there);
            }
        }
    }
    let mut path = Vec::new();
    let mut at = to;
    while let Some(&before) = came_from.get(&at) {
        path.push((before, at));
        at = before;
    }
    path
}

fn show(what: &str, sums: &Sums) -> String {
    let sums: Vec<String> = sums.values().map(i64::to_string).collect();
    format!("{what} {}", sums.join(", "))
}
