//! Evens out the numbers of leaders, with transfers that do not raise the cost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use proto::ids::StoreId;

use super::{Balancer, Round, Search, waiting_for_limits};
use crate::core::cluster::region_info::RegionInfo;
use crate::core::operator::OperatorPlan;

/// The leaders that one round considers, on all stores together.
const ROUND_LEADERS: usize = 1024;
/// No further round of a tick begins once this many leaders were considered.
const SEARCH_LEADERS: usize = 3 * ROUND_LEADERS / 2;

/// For pairs of stores, a region whose leader could move from the first to the second.
type Transfers<'a> = BTreeMap<(StoreId, StoreId), &'a RegionInfo>;

impl<'a> Balancer<'a> {
    pub(super) fn even_out_leaders(&self, search: &mut Search) -> Round {
        if !self.may_transfer() || search.considered_leaders >= SEARCH_LEADERS {
            return waiting_for_limits();
        }
        let plans = self.plan_leader_transfers(search).unwrap_or_default();
        let view = self.show("leader counts", |burden| burden.leaders);
        Round { plans, view, ..Round::default() }
    }

    /// The transfers that make the leader counts more even; `None` if they are even already.
    fn plan_leader_transfers(&self, search: &mut Search) -> Option<Vec<OperatorPlan>> {
        let count = |store: StoreId| self.costs.burdens[&store].leaders;
        let mut sources: Vec<StoreId> = self.costs.burdens.keys().copied().collect();
        sources.retain(|&store| self.view.tree.peer_count(store) > 0);
        sources.sort_by_key(|&store| Reverse((count(store), store)));
        let (&most, &fewest) = sources.first().zip(sources.last())?;
        if count(most) - count(fewest) < 2 {
            return None;
        }
        let best_target = *sources.iter().find(|&&store| count(store) == count(fewest))?;
        let mut edges = Transfers::new();
        let mut best_direct = None;
        for from in sources {
            // Once no transfer from this store could be better, none from the later ones could.
            let best_possible = (count(from) - count(fewest), from);
            if best_direct.is_some_and(|(gap, source, _)| (gap, source) > best_possible) {
                break;
            }
            self.add_transfers(&mut edges, from, best_target, search);
            let direct = targets_of(&edges, from).map(|to| (count(from) - count(to), from, to));
            best_direct = best_direct.max(direct.filter(|(gap, ..)| *gap >= 2).max());
        }
        let path = match best_direct {
            Some((_, from, to)) => vec![(from, to)],
            // If no direct transfer helps, leaders move along a path of stores, all at once.
            None => shortest_path(&edges, most, fewest),
        };
        let mut plans: Vec<OperatorPlan> = Vec::new();
        for (from, to) in path {
            let info = edges[&(from, to)];
            if plans.iter().any(|plan| plan.region == info.id()) {
                break;
            }
            plans.push(self.transfer_plan(info, to));
        }
        Some(plans)
    }

    /// Adds, for each other store, one region whose leader could move there from `from`. It looks
    /// no further once it has a transfer to `best_target` that helps.
    fn add_transfers(
        &self,
        found: &mut Transfers<'a>,
        from: StoreId,
        best_target: StoreId,
        search: &mut Search,
    ) {
        let Some(load) = self.view.tree.load(from) else { return };
        let length = ROUND_LEADERS / self.view.member_count();
        let gap = self.costs.burdens[&from].leaders - self.costs.burdens[&best_target].leaders;
        for info in self.view.free_regions(search.slices.of(from, &load.led, length)) {
            if gap >= 2 && found.contains_key(&(from, best_target)) {
                break;
            }
            search.considered_leaders += 1;
            for shift in self.transfers_of(info, from) {
                if !found.contains_key(&(from, shift.to))
                    && self.costs.gain(shift).total() >= 0.0
                    && !self.costs.overloads_by_recent_work(shift)
                    && self.view.why_unreachable(info).is_none()
                {
                    found.insert((from, shift.to), info);
                }
            }
        }
    }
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
