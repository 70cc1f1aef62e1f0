//! Relieves the store with the most work: by a transfer, which copies nothing, else by a move, else
//! by a split whose parts can then be shifted.

use std::cmp::Reverse;

use bytes::Bytes;
use proto::ids::StoreId;

use super::cost::Shift;
use super::{Balancer, Round, Search, move_of};
use crate::core::cluster::region_info::RegionInfo;
use crate::core::operator::step::Step;
use crate::core::operator::{OperatorKind, OperatorPlan};
use crate::core::placement::checkers::AllocPeerId;
use crate::core::placement::{edges_of_gateway, is_among_keys_of_gateway};

/// The least and the most of a store's busiest regions that are considered. At most ten can have
/// more than the surplus of an overloaded store, so the others are small enough to be shifted.
const BUSIEST_REGIONS_MIN: usize = 16;
const BUSIEST_REGIONS_MAX: usize = 64;
/// A region with less than this fraction (1/n) of the work of its store's average region is not
/// worth a step. All of them together have less than that fraction of the store's work.
const NEGLIGIBLE_SHARE: u64 = 32;

/// A step that lowers the work of a store, and the cost.
struct Relief<'a> {
    info: &'a RegionInfo,
    shift: Shift,
    gain: f64,
}

impl<'a> Balancer<'a> {
    pub(super) fn relieve_work(&self, search: &mut Search, alloc_peer: AllocPeerId<'_>) -> Round {
        let mut round = Round { view: self.show_work(), ..Round::default() };
        let mut stores: Vec<StoreId> = self.costs.burdens.keys().copied().collect();
        stores.sort_by_key(|store| (self.costs.burdens[store].work, *store));
        // The busiest store comes first, and its targets are the stores that remain.
        while round.plans.is_empty()
            && let Some(from) = stores.pop()
        {
            if !self.costs.needs_relief(from) || search.exhausted.contains(&from) {
                continue;
            }
            round.relieved = Some(from);
            let mut regions = self.busiest_regions(from);
            let prefixes = &search.gateway_prefixes;
            let to_split =
                regions.iter().copied().find(|info| self.may_become_smaller(info, prefixes));
            regions.retain(|info| self.is_ready(info) && !self.is_negligible(info, from));
            if let Some(Relief { info, shift, .. }) = self.best_transfer(&regions, from) {
                if !self.may_transfer() {
                    break;
                }
                round.plans.push(self.transfer_plan(info, shift.to));
            } else if let Some(Relief { info, shift, .. }) = self.best_move(&regions, from, &stores)
            {
                round.plans.extend(self.move_plan(info, shift, alloc_peer));
            } else {
                let split = to_split.and_then(|info| self.split(info, prefixes, from, &stores));
                round.plans.extend(split);
                search.exhausted.insert(from);
            }
        }
        round
    }

    fn show_work(&self) -> String {
        let mut view = self.show("work per second", |burden| burden.work);
        for (store, burden) in &self.costs.burdens {
            if burden.machine.is_full(self.view.now_ms) {
                view += &format!("; the machine of store {store} is full");
            }
        }
        view
    }

    /// The regions with the most work on a store, in descending order.
    fn busiest_regions(&self, store: StoreId) -> Vec<&'a RegionInfo> {
        let tree = self.view.tree;
        let count = self.movable_slice_length().clamp(BUSIEST_REGIONS_MIN, BUSIEST_REGIONS_MAX);
        let busiest = tree.load(store).into_iter().flat_map(|load| load.by_work.iter().rev());
        busiest.take(count).filter_map(|(_, region)| tree.by_id(*region)).collect()
    }

    /// Whether a region's work is known, and it can be given an operator.
    fn is_ready(&self, info: &RegionInfo) -> bool {
        info.work.is_measured
            && self.view.operators.of_region(info.id()).is_none()
            && self.view.why_unreachable(info).is_none()
    }

    fn is_negligible(&self, info: &RegionInfo, store: StoreId) -> bool {
        let regions = self.view.tree.peer_count(store).max(1) as u64;
        let average = self.costs.burdens[&store].work.max(0) as u64 / regions;
        info.work_on(store) < average / NEGLIGIBLE_SHARE
    }

    /// Whether a region can be split for load, or has just been. Only the busiest such region of a
    /// store is split, so the store waits for the result of one split before it gets the next.
    fn may_become_smaller(&self, info: &RegionInfo, gateway_prefixes: &[Bytes]) -> bool {
        self.can_split(info)
            && (!info.work.is_measured || split_key(info, gateway_prefixes).is_some())
    }

    fn relief<'r>(&self, info: &'r RegionInfo, shift: Shift) -> Option<Relief<'r>> {
        let gain = self.costs.gain(shift);
        (gain.work > 0.0 && gain.total() > 0.0).then(|| Relief { info, shift, gain: gain.total() })
    }

    fn best_transfer<'r>(&self, regions: &[&'r RegionInfo], from: StoreId) -> Option<Relief<'r>> {
        if self.view.settings.leader_schedule_limit == 0 {
            return None;
        }
        let mut found = Vec::new();
        for &info in regions.iter().filter(|info| info.leader_store() == Some(from)) {
            found
                .extend(self.transfers_of(info, from).filter_map(|shift| self.relief(info, shift)));
        }
        self.best_of(found)
    }

    /// Each region is considered for the first of `targets` that can take it with a gain.
    fn best_move<'r>(
        &self,
        regions: &[&'r RegionInfo],
        from: StoreId,
        targets: &[StoreId],
    ) -> Option<Relief<'r>> {
        if !self.may_move() || self.view.is_at_limit(from) {
            return None;
        }
        let mut found = Vec::new();
        for &info in regions {
            let open = targets.iter().filter(|&&to| !self.view.is_at_limit(to));
            let mut reliefs = open.filter_map(|&to| self.relief(info, move_of(info, from, to)));
            found.extend(reliefs.find(|relief| self.can_move(info, from, relief.shift.to)));
        }
        self.best_of(found)
    }

    /// The step with the highest gain. Of equal ones, that to the store with less work is better.
    fn best_of<'r>(&self, reliefs: Vec<Relief<'r>>) -> Option<Relief<'r>> {
        let idleness = |relief: &Relief<'_>| Reverse(self.costs.burdens[&relief.shift.to].work);
        reliefs.into_iter().max_by(|one, other| {
            one.gain.total_cmp(&other.gain).then_with(|| idleness(one).cmp(&idleness(other)))
        })
    }

    /// Splits a region that has too much work to be shifted, if a small part of it could be.
    fn split(
        &self,
        info: &RegionInfo,
        gateway_prefixes: &[Bytes],
        from: StoreId,
        targets: &[StoreId],
    ) -> Option<OperatorPlan> {
        let key = split_key(info, gateway_prefixes)?;
        let grain = self.costs.scale.grain;
        if info.work_on(from) <= grain || !self.is_ready(info) {
            return None;
        }
        let part = &part_of(info, grain as f64 / 2.0 / info.work_on(from) as f64);
        self.best_transfer(&[part], from).or_else(|| self.best_move(&[part], from, targets))?;

        let description = format!("split to relieve store {from}");
        let step = Step::SplitRegion { keys: vec![key], version: info.epoch().version };
        let origin = self.motive.name();
        Some(OperatorPlan::new(info.id(), OperatorKind::Split, origin, description, vec![step]))
    }
}

/// Where a region is split for load. The keys of a gateway stay together, so without a halving key
/// outside of them, they are parted from their neighbours.
fn split_key(info: &RegionInfo, gateway_prefixes: &[Bytes]) -> Option<Bytes> {
    let halving_key = info.work.halving_key().cloned();
    let edges = gateway_prefixes.iter().flat_map(|prefix| edges_of_gateway(prefix));
    halving_key.into_iter().chain(edges).find(|key| {
        *key != info.meta.start_key
            && info.meta.contains(key)
            && !is_among_keys_of_gateway(key, gateway_prefixes)
    })
}

/// A region like this one, with a fraction of its work and its size.
fn part_of(info: &RegionInfo, fraction: f64) -> RegionInfo {
    let mut part = info.clone();
    for amount in [
        &mut part.work.of_each_peer,
        &mut part.work.of_leader,
        &mut part.approximate_size,
        &mut part.unmeasured_size,
    ] {
        *amount = (*amount as f64 * fraction) as u64;
    }
    part
}
