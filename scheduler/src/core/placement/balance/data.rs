//! Moves peers away from stores that lack space, or that are fuller than others in relation to
//! their capacity.

use proto::ids::StoreId;

use super::cost::Shift;
use super::{Balancer, Round, Search, Slices, move_of, waiting_for_limits};
use crate::core::cluster::region_info::RegionInfo;
use crate::core::placement::ClusterView;
use crate::core::placement::capacity::KeepFree;
use crate::core::placement::checkers::AllocPeerId;

impl<'a> Balancer<'a> {
    pub(super) fn even_out_data(&self, search: &mut Search, alloc_peer: AllocPeerId<'_>) -> Round {
        if !self.may_move() {
            return waiting_for_limits();
        }
        let mut round = Round { view: self.show_regions(), ..Round::default() };
        let mut stores: Vec<StoreId> = self.costs.burdens.keys().copied().collect();
        stores.retain(|&store| !self.view.is_at_limit(store));
        stores.sort_by_cached_key(|&store| {
            let share = self.costs.capacities.share(store, self.costs.burdens[&store].data);
            (self.lacks_space(store), share, store)
        });
        // The fullest store comes first, and its targets are the stores that remain.
        while let Some(from) = stores.pop() {
            if search.exhausted.contains(&from) {
                continue;
            }
            let Some((info, shift)) = self.find_move(from, &stores, &mut search.slices) else {
                search.exhausted.insert(from);
                continue;
            };
            round.plans.extend(self.move_plan(info, shift, alloc_peer));
            break;
        }
        round
    }

    /// Whether a store stays below its reserve of free space when the running operators are done.
    fn lacks_space(&self, store: StoreId) -> bool {
        let leaving = -self.view.operators.influence(store).score;
        let spare = self.view.spare_bytes(store, KeepFree::Reserve);
        spare.is_some_and(|spare| spare + i128::from(leaving.max(0)) < 0)
    }

    /// A region whose peer should leave `from` for the first of `targets` that can take one.
    fn find_move(
        &self,
        from: StoreId,
        targets: &[StoreId],
        slices: &mut Slices,
    ) -> Option<(&'a RegionInfo, Shift)> {
        let must_leave = self.lacks_space(from);
        let helps = |shift| {
            let gain = self.costs.gain(shift);
            let gains = gain.data >= 0.0 && gain.total() >= 0.0;
            must_leave || (gains && !self.costs.overloads_by_recent_work(shift))
        };
        // The regions are listed only if there is a target for a region of the least score.
        let may_help = |to: &StoreId| must_leave || self.costs.data_surplus(0, from, *to) >= 0.0;
        let mut targets = targets.iter().copied().filter(may_help).peekable();
        targets.peek()?;
        let movable = self.view.movable(from, slices, self.movable_slice_length());
        for to in targets {
            for &info in &movable {
                let shift = move_of(info, from, to);
                if helps(shift) && self.can_move(info, from, to) {
                    return Some((info, shift));
                }
            }
        }
        None
    }

    fn show_regions(&self) -> String {
        let load = |store: &StoreId| match self.view.tree.load(*store) {
            Some(load) => format!("{} ({} MiB)", load.regions.len(), load.region_bytes >> 20),
            None => "0".into(),
        };
        format!("peers {}", self.costs.burdens.keys().map(load).collect::<Vec<_>>().join(", "))
    }
}

impl<'a> ClusterView<'a> {
    /// A slice of a store's regions that have no operator: pending peers first, leaders last.
    pub(in crate::core::placement) fn movable(
        &self,
        from: StoreId,
        slices: &mut Slices,
        length: usize,
    ) -> Vec<&'a RegionInfo> {
        let Some(load) = self.tree.load(from) else { return Vec::new() };
        let mut found = Vec::from_iter(self.free_regions(slices.of(from, &load.regions, length)));
        found.sort_by_cached_key(|info| {
            let has_data = info.pending_peers.iter().all(|peer| peer.store_id != from.get());
            let leads = info.leader_store() == Some(from);
            (has_data, leads)
        });
        found
    }
}
