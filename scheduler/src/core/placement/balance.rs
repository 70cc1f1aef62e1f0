//! Balancers: `balance-leader` by number of leaders, `balance-region` by number and size of
//! regions in relation to capacity, `balance-hot` by the load on leaders.
//!
//! **No oscillation.** A move is made only if it lowers the sum of squares of the balanced quantity
//! by more than estimates may be off, with unfinished operators included. Hot leaders are swapped
//! for cold ones, so that the number of leaders stays even and the balancers do not revert each
//! other's moves.
//!
//! Each round considers a bounded number of regions of each store, starting where the last one
//! ended.

use std::collections::BTreeMap;

use proto::ids::{RegionId, StoreId};

use super::ClusterView;
use super::capacity::{Capacities, KeepFree};
use super::checkers::AllocPeerId;
use crate::core::cluster::region_info::RegionInfo;
use crate::core::cluster::store::StoreCondition;
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::step::Step;
use crate::core::operator::{OperatorKind, OperatorPlan, StoreInfluence};

/// Regions of one store that one round considers.
const CANDIDATES: usize = 256;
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

type Sums = BTreeMap<StoreId, i64>;

/// The region scores of the balanced stores, including unfinished operators.
struct Scores {
    sums: Sums,
    capacities: Capacities,
    /// The score of an average region.
    average: i64,
}

impl Scores {
    /// Whether moving a region of this score gains more than the estimates may be off. With a
    /// margin of half the region on each side the move would gain nothing.
    fn is_worth_moving(&self, score: i64, from: StoreId, to: StoreId) -> bool {
        let Self { sums, capacities, average } = self;
        let margin = |store, other| {
            let half_gap = capacities.scale_down(average * GAP_REGIONS / 2, store, other);
            half_gap.max(score * 3 / 4).max(sums[&store] / ERROR_SHARE)
        };
        capacities.share(from, sums[&from] - margin(from, to))
            >= capacities.share(to, sums[&to] + margin(to, from))
    }
}

impl<'a> ClusterView<'a> {
    /// The stores that take part in balancing.
    pub(super) fn balanced_stores(&self) -> Vec<StoreId> {
        let up = |id: &StoreId| self.condition(*id) == StoreCondition::Up && self.can_serve(*id);
        self.stores.iter().map(|store| store.id()).filter(up).collect()
    }

    fn sums(&self, now: impl Fn(StoreId) -> i64, more: impl Fn(&StoreInfluence) -> i64) -> Sums {
        let influence = self.operators.influence(self.tree);
        let sum = |store: StoreId| now(store) + influence.get(&store).map_or(0, &more);
        self.balanced_stores().into_iter().map(|store| (store, sum(store))).collect()
    }

    /// Up to [`CANDIDATES`] of the given regions that have no operator; `round_number` selects the
    /// slice.
    fn free_regions(
        &self,
        regions: impl Iterator<Item = RegionId> + Clone,
        count: usize,
        round_number: u64,
    ) -> Vec<&'a RegionInfo> {
        let skip = if count > CANDIDATES {
            (round_number as usize).wrapping_mul(CANDIDATES) % count
        } else {
            0
        };
        let tree = self.tree;
        let in_turn = regions.clone().skip(skip).chain(regions.take(skip)).take(CANDIDATES);
        in_turn
            .filter(|region| self.operators.of_region(*region).is_none())
            .filter_map(|region| tree.by_id(region))
            .collect()
    }

    fn led_by(&self, store: StoreId, round_number: u64) -> Vec<&'a RegionInfo> {
        let Some(load) = self.tree.load(store) else { return Vec::new() };
        self.free_regions(load.led.iter().copied(), load.led.len(), round_number)
    }

    /// For each pair of stores, one region whose leader could move from the first to the second.
    fn transfers(
        &self,
        sums: &Sums,
        round_number: u64,
    ) -> BTreeMap<(StoreId, StoreId), &'a RegionInfo> {
        let mut found = BTreeMap::new();
        for &from in sums.keys() {
            for info in self.led_by(from, round_number) {
                for peer in info.meta.peers.iter().filter(|peer| self.is_leader_target(info, peer))
                {
                    let to = StoreId::new(peer.store_id);
                    let is_new = to != from && !found.contains_key(&(from, to));
                    if is_new && sums.contains_key(&to) && self.why_unreachable(info).is_none() {
                        found.insert((from, to), info);
                    }
                }
            }
        }
        found
    }

    /// Balances the number of leaders.
    pub(super) fn balance_leaders(&self, round_number: u64) -> Round {
        let leads = |store| self.tree.load(store).map_or(0, |load| load.led.len() as i64);
        let sums = self.sums(leads, |more| more.leaders);
        let mut round = Round { view: show("leader counts", &sums), ..Round::default() };
        let (Some((&most, high)), Some((&least, low))) =
            (sums.iter().max_by_key(|(_, sum)| **sum), sums.iter().min_by_key(|(_, sum)| **sum))
        else {
            return round;
        };
        if high - low < 2 {
            return round;
        }
        let edges = self.transfers(&sums, round_number);
        // If no direct transfer helps, leaders move along a path of stores, all at once.
        let direct = edges.keys().filter(|(from, to)| sums[from] - sums[to] >= 2);
        let best = direct.max_by_key(|(from, to)| (sums[from] - sums[to], *from, *to));
        let path = match best {
            Some(&edge) => vec![edge],
            None => path(&edges, most, least),
        };
        let mut used = Vec::new();
        for edge in path {
            let info = edges[&edge];
            if used.contains(&info.id()) {
                return round;
            }
            used.push(info.id());
            round.plans.push(transfer(info, edge.1, "balance-leader"));
        }
        round
    }

    fn scores(&self) -> Scores {
        let score = |store| self.tree.load(store).map_or(0, |load| load.score as i64);
        let sums = self.sums(score, |more| more.score);
        let total: i64 = sums.keys().map(|&store| score(store)).sum();
        let peers: usize = sums.keys().map(|&store| self.tree.counts(store).1).sum();
        Scores { sums, capacities: self.capacities(), average: total / peers.max(1) as i64 }
    }

    /// Whether a store stays below its reserve of free space when its score has become `planned`.
    fn lacks_space(&self, store: StoreId, planned: i64) -> bool {
        let leaving = self.tree.load(store).map_or(0, |load| load.score as i64) - planned;
        let spare = self.spare_bytes(store, KeepFree::Reserve);
        spare.is_some_and(|spare| spare + i128::from(leaving.max(0)) < 0)
    }

    /// Regions of a store that have no operator: pending peers first, leaders last.
    pub(super) fn movable(&self, from: StoreId, round_number: u64) -> Vec<&'a RegionInfo> {
        let Some(load) = self.tree.load(from) else { return Vec::new() };
        let mut found =
            self.free_regions(load.regions.iter().copied(), load.regions.len(), round_number);
        found.sort_by_cached_key(|info| {
            let pending = info.pending_peers.iter().any(|peer| peer.store_id == from.get());
            (!pending, info.leader.is_some_and(|leader| leader.store_id == from.get()))
        });
        found
    }

    /// Moves a peer away from a store that lacks space, or else balances the scores of stores in
    /// relation to their capacities.
    pub(super) fn balance_regions(&self, round_number: u64, alloc_peer: AllocPeerId<'_>) -> Round {
        let scores = self.scores();
        let mut stores = self.balanced_stores();
        let mut round = Round { view: self.show_regions(&stores), ..Round::default() };
        let lacks_space = |store| self.lacks_space(store, scores.sums[&store]);
        stores.retain(|&store| !self.is_at_limit(store));
        stores.sort_by_cached_key(|&store| {
            let share = scores.capacities.share(store, scores.sums[&store]);
            (lacks_space(store), share, store)
        });
        for &from in stores.iter().rev() {
            let must_leave = lacks_space(from);
            let helps = |score, to| must_leave || scores.is_worth_moving(score, from, to);
            let mut movable = None;
            for &to in stores.iter().take_while(|&&to| to != from).filter(|&&to| helps(0, to)) {
                let room_bytes = self.room_bytes(to, KeepFree::ReserveAndHeadroom);
                let fits = |info: &&&RegionInfo| {
                    i128::from(info.approximate_size) <= room_bytes
                        && helps(info.score() as i64, to)
                        && self.can_replace(info, from, to)
                        && self.can_move(info, from)
                };
                let movable = movable.get_or_insert_with(|| self.movable(from, round_number));
                let Some(info) = movable.iter().find(fits) else { continue };
                let goal = Goal::of(info).without(from).with(to);
                let Some(steps) = builder::steps(info, &goal, alloc_peer) else { return round };
                let kind = OperatorKind::Region;
                let origin = "balance-region";
                let description = format!("move peer from store {from} to store {to}");
                round.plans.push(OperatorPlan::new(info.id(), kind, origin, description, steps));
                return round;
            }
        }
        round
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
        let flow = |store| self.tree.load(store).map_or(0, |load| load.flow as i64);
        let sums = self.sums(flow, |more| more.flow);
        let leads = |store| self.tree.load(store).map_or(0, |load| load.led.len() as i64);
        let counts = self.sums(leads, |more| more.leaders);
        let mut round = Round { view: show("bytes per second", &sums), ..Round::default() };
        let free = |region: &RegionId| self.operators.of_region(*region).is_none();
        for info in hot.filter(free).filter_map(|region| self.tree.by_id(region)) {
            let rate = info.flow.bytes() as i64;
            let Some(from) = info.leader.map(|leader| StoreId::new(leader.store_id)) else {
                continue;
            };
            let Some(&here) = sums.get(&from) else { continue };
            let candidates =
                info.meta.peers.iter().filter(|peer| self.is_leader_target(info, peer));
            let candidates =
                candidates.filter_map(|peer| sums.get_key_value(&peer.store_id.into()));
            let Some((&to, &there)) = candidates.min_by_key(|(store, sum)| (**sum, **store)) else {
                continue;
            };
            // Rates are rough estimates: the gain must be at least half of the region's rate.
            if to == from || 2 * (here - there) <= 3 * rate || self.why_unreachable(info).is_some()
            {
                continue;
            }
            if counts[&from] <= counts[&to] {
                let cold = self.led_by(to, round_number).into_iter().find(|cold| {
                    let back = |peer: &proto::metapb::Peer| {
                        peer.store_id == from.get() && self.is_leader_target(cold, peer)
                    };
                    cold.flow.bytes() as i64 * 8 < rate
                        && cold.meta.peers.iter().any(back)
                        && self.why_unreachable(cold).is_none()
                });
                let Some(cold) = cold else { continue };
                round.plans.push(transfer(cold, from, "balance-hot"));
            }
            round.plans.push(transfer(info, to, "balance-hot"));
            return round;
        }
        round
    }
}

fn transfer(info: &RegionInfo, to: StoreId, origin: &'static str) -> OperatorPlan {
    let description = format!("transfer leader to store {to}");
    let steps = vec![Step::TransferLeader { to, leave: None }];
    OperatorPlan::new(info.id(), OperatorKind::Leader, origin, description, steps)
}

/// The shortest path from one store to another; empty if there is none.
fn path(
    edges: &BTreeMap<(StoreId, StoreId), &RegionInfo>,
    from: StoreId,
    to: StoreId,
) -> Vec<(StoreId, StoreId)> {
    let mut came_from: BTreeMap<StoreId, StoreId> = BTreeMap::new();
    let mut reached = vec![from];
    let mut next = 0;
    while let Some(&here) = reached.get(next) {
        next += 1;
        for &(_, there) in edges.keys().filter(|(start, _)| *start == here) {
            if there != from && !came_from.contains_key(&there) {
                came_from.insert(there, here);
                reached.push(there);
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
