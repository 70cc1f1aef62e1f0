//! Distributes the peers and leaders of a set of regions over the stores, counted within the set:
//! peers in proportion to capacity, leaders evenly.
//!
//! Empty regions are about to be filled, often in key order. So each counts only from its turn on,
//! and the stores have even shares of the first regions too, however many of them are taken.
//!
//! For ten minutes, each scattered empty region counts as half full. Otherwise the balancer would
//! undo the scatter while the regions are filled.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::ids::StoreId;
use proto::metapb::PeerRole;

use super::ClusterView;
use super::capacity::{Capacities, KeepFree};
use super::checkers::AllocPeerId;
use crate::core::cluster::region_info::{ExpectedData, RegionInfo, region_stores};
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::{OperatorKind, OperatorPlan};

/// The origin of the operators of a scatter.
pub(crate) const SCATTER_ORIGIN: &str = "scatter";
/// The time in which the data of a scattered region are expected.
const FILL_MS: u64 = 600_000;

/// How the regions of the set are spread over the stores, with the moves planned so far.
#[derive(Default)]
struct Distribution {
    peers: BTreeMap<StoreId, i64>,
    leaders: BTreeMap<StoreId, i64>,
    /// The room that is left on each store that may receive peers.
    room_bytes: BTreeMap<StoreId, i128>,
}

impl ClusterView<'_> {
    /// One plan for each region that has to change; `set` is in key order, and each has a leader.
    pub(crate) fn scatter(
        &self,
        set: &[RegionInfo],
        alloc_peer: AllocPeerId<'_>,
    ) -> Vec<OperatorPlan> {
        let mut planned = self.distribution_of(set);
        let capacities = self.capacities();
        let mut goals = Vec::with_capacity(set.len());
        for info in set {
            goals.push(self.scattered(info, &capacities, &mut planned));
        }
        while self.even_out(&mut goals, &mut planned.leaders) {}

        let mut plans = Vec::new();
        for (info, goal) in set.iter().zip(goals) {
            let steps = builder::steps(info, &goal, alloc_peer).unwrap_or_default();
            if steps.is_empty() {
                continue;
            }
            let description = format!("scatter to stores {}", show(&goal.stores));
            plans.push(OperatorPlan::new(
                info.id(),
                OperatorKind::Admin,
                SCATTER_ORIGIN,
                description,
                steps,
            ));
        }
        plans
    }

    /// What an empty region is expected to get after a scatter: half of what a store splits.
    pub(crate) fn expected_data(&self) -> ExpectedData {
        let stores_limit = self.lowest_split_limit(|limits| limits.bytes);
        let bytes = stores_limit.min(self.settings.region_bytes_limit()) / 2;
        ExpectedData { bytes, until_ms: self.now_ms + FILL_MS }
    }

    /// Counts the peers that have data. All leaders are assigned anew, so their counts begin at 0.
    fn distribution_of(&self, set: &[RegionInfo]) -> Distribution {
        let mut current = Distribution::default();
        for store in self.stores.iter().map(|store| store.id()) {
            if self.check_target(store).is_ok() {
                let room_bytes = self.room_bytes(store, KeepFree::ReserveAndHeadroom);
                current.room_bytes.insert(store, room_bytes);
                current.peers.insert(store, 0);
            }
        }
        for info in set {
            for store in region_stores(&info.meta) {
                *current.peers.entry(store).or_default() += i64::from(!info.is_empty());
            }
        }
        current.leaders = current.peers.keys().map(|&store| (store, 0)).collect();
        current
    }

    /// Chooses the stores and the leader of one region, and counts them in `planned`.
    fn scattered(
        &self,
        info: &RegionInfo,
        capacities: &Capacities,
        planned: &mut Distribution,
    ) -> Goal {
        let mut goal = Goal::of(info);
        for &store in &goal.stores {
            *planned.peers.entry(store).or_default() += i64::from(info.is_empty());
        }
        while let Some((from, to)) = self.scattering_move(info, &goal, capacities, planned) {
            *planned.room_bytes.entry(to).or_default() -= i128::from(info.approximate_size);
            *planned.peers.entry(from).or_default() -= 1;
            *planned.peers.entry(to).or_default() += 1;
            goal = goal.without(from).with(to);
        }
        goal.leader = self.store_with_fewest_leaders(&goal, &planned.leaders);
        if let Some(leader) = goal.leader {
            *planned.leaders.entry(leader).or_default() += 1;
        }
        goal
    }

    /// The source and the target of a further move that spreads the peers more evenly, if there is
    /// one. Each peer moves once at most.
    fn scattering_move(
        &self,
        info: &RegionInfo,
        goal: &Goal,
        capacities: &Capacities,
        planned: &Distribution,
    ) -> Option<(StoreId, StoreId)> {
        if info.meta.peers.iter().any(|peer| peer.role() != PeerRole::Voter) {
            return None;
        }
        // The shares count quarters of a peer, with a margin of three quarters on each side. So
        // stores of equal capacity must differ by two peers.
        let source_share = |store| capacities.share(store, 4 * planned.peers[&store] - 3);
        let target_share = |store| capacities.share(store, 4 * planned.peers[&store] + 3);

        let held = region_stores(&info.meta);
        let mut sources = Vec::from_iter(goal.stores.intersection(&held).copied());
        sources.sort_by_key(|&store| Reverse((source_share(store), store)));
        let has_room = |store: &StoreId| planned.room_bytes[store] >= info.approximate_size.into();
        let mut targets = Vec::from_iter(planned.room_bytes.keys().copied().filter(has_room));
        targets.retain(|store| !held.contains(store) && !goal.stores.contains(store));
        targets.sort_by_cached_key(|&store| {
            (target_share(store), capacities.share(store, self.region_score(store)), store)
        });

        sources.into_iter().find_map(|from| {
            let mut better =
                targets.iter().take_while(|&&to| source_share(from) > target_share(to));
            let to =
                better.find(|&&to| self.keeps_isolation(goal.stores.iter().copied(), from, to))?;
            Some((from, *to))
        })
    }

    /// Chooses among the stores of the goal that are up and have space.
    fn store_with_fewest_leaders(
        &self,
        goal: &Goal,
        leaders: &BTreeMap<StoreId, i64>,
    ) -> Option<StoreId> {
        let usable = goal.stores.iter().copied().filter(|&store| self.check_target(store).is_ok());
        usable.min_by_key(|store| (leaders[store], *store))
    }

    /// Moves one leader to a store with at least two fewer leaders; false if there is none.
    fn even_out(&self, goals: &mut [Goal], leaders: &mut BTreeMap<StoreId, i64>) -> bool {
        for goal in goals {
            let Some(from) = goal.leader else { continue };
            let Some(to) = self.store_with_fewest_leaders(goal, leaders) else { continue };
            if leaders[&from] - leaders[&to] >= 2 {
                *leaders.entry(from).or_default() -= 1;
                *leaders.entry(to).or_default() += 1;
                goal.leader = Some(to);
                return true;
            }
        }
        false
    }
}

fn show(stores: &BTreeSet<StoreId>) -> String {
    stores.iter().map(StoreId::to_string).collect::<Vec<_>>().join(", ")
}
