//! Distributes the peers and leaders of a set of regions over the stores, counted within the set:
//! peers in proportion to capacity, leaders evenly. At most one peer of each region moves.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::StoreId;
use proto::metapb::PeerRole;

use super::ClusterView;
use super::capacity::KeepFree;
use super::checkers::AllocPeerId;
use crate::core::cluster::region_info::{RegionInfo, is_joint, region_stores};
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::{OperatorKind, OperatorPlan};

impl ClusterView<'_> {
    /// One plan for each region that has to change; every region of `set` has a leader.
    pub(crate) fn scatter(
        &self,
        set: &[&RegionInfo],
        alloc_peer: AllocPeerId<'_>,
    ) -> Vec<OperatorPlan> {
        let mut peers: BTreeMap<StoreId, i64> = BTreeMap::new();
        for store in self.stores.iter().filter(|store| self.check_target(store.id(), false).is_ok())
        {
            peers.insert(store.id(), 0);
        }
        let keep = KeepFree::ReserveAndHeadroom;
        let mut room_bytes: BTreeMap<StoreId, i128> =
            peers.keys().map(|&store| (store, self.room_bytes(store, keep))).collect();
        for store in set.iter().flat_map(|info| region_stores(&info.meta)) {
            *peers.entry(store).or_default() += 1;
        }
        let mut leaders: BTreeMap<StoreId, i64> = peers.keys().map(|&store| (store, 0)).collect();
        let mut goals: Vec<Goal> = set
            .iter()
            .map(|info| self.scattered(info, &mut peers, &mut leaders, &mut room_bytes))
            .collect();
        while self.even_out(&mut goals, &mut leaders) {}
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
                "scatter",
                description,
                steps,
            ));
        }
        plans
    }

    fn scattered(
        &self,
        info: &RegionInfo,
        peers: &mut BTreeMap<StoreId, i64>,
        leaders: &mut BTreeMap<StoreId, i64>,
        room_bytes: &mut BTreeMap<StoreId, i128>,
    ) -> Goal {
        let mut goal = Goal::of(info);
        let settled =
            !is_joint(info) && info.meta.peers.iter().all(|peer| peer.role() == PeerRole::Voter);
        if settled {
            let capacities = self.capacities();
            let bytes = i128::from(info.approximate_size);
            // In quarters of a peer: equal stores must differ by two peers.
            let share = |store, quarters| capacities.share(store, 4 * peers[&store] + quarters);
            let most = goal.stores.iter().copied().max_by_key(|&store| (share(store, -3), store));
            let least = room_bytes
                .iter()
                .filter_map(|(&store, &room)| (room >= bytes).then_some(store))
                .filter(|&store| most.is_some_and(|from| self.can_replace(info, from, store)))
                .min_by_key(|&store| (share(store, 3), store));
            if let (Some(from), Some(to)) = (most, least)
                && share(from, -3) > share(to, 3)
            {
                *room_bytes.entry(to).or_default() -= bytes;
                *peers.entry(from).or_default() -= 1;
                *peers.entry(to).or_default() += 1;
                goal = goal.without(from).with(to);
            }
        }
        let leader =
            goal.stores.iter().copied().filter(|&store| self.check_target(store, false).is_ok());
        goal.leader = leader.min_by_key(|store| (leaders[store], *store));
        if let Some(leads) = goal.leader {
            *leaders.entry(leads).or_default() += 1;
        }
        goal
    }

    /// Moves one leader to a store with at least two fewer leaders; false if there is none.
    fn even_out(&self, goals: &mut [Goal], leaders: &mut BTreeMap<StoreId, i64>) -> bool {
        for goal in goals {
            let Some(from) = goal.leader else { continue };
            let Some(&to) = goal
                .stores
                .iter()
                .filter(|store| self.check_target(**store, false).is_ok())
                .min_by_key(|store| (leaders[store], **store))
            else {
                continue;
            };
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
