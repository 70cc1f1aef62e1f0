//! The cost of a placement, and what a step of the balancer gains.
//!
//! A store's cost is the sum of two squares: that of its data in relation to its capacity, and that
//! of its work above the *level*. Work below the level costs nothing, so an even or a nearly idle
//! cluster is balanced by its data alone. Between placements of equal cost, the numbers of leaders
//! decide.
//!
//! Work that goes to another store of the same full machine relieves nobody, so it gains nothing.
//!
//! A load may only have paused. So a step for data or leaders is also judged by the *recent* work,
//! which includes a fading memory of the last minutes: it must not cause an overload by that.
//!
//! Sizes and work are estimates. So a gain is computed with the source a little emptier and the
//! target a little fuller than reported, and with all running operators counted as finished.

use std::collections::BTreeMap;

use proto::ids::StoreId;

use super::rest::{Overloads, TargetMargin, WORK_ERROR};
use crate::core::cluster::machine_use::MachineUse;
use crate::core::placement::ClusterView;
use crate::core::placement::capacity::Capacities;

/// Difference between two stores, in average regions, below which no peer moves for its data.
const GAP_REGIONS: i64 = 3;
/// A store's data may be off by this fraction (1/n).
const DATA_ERROR_SHARE: i64 = 100;
/// The level in relation to the mean work of the stores.
const LEVEL_OVER_MEAN: f64 = 1.05;
/// The grain is this fraction (1/n) of the mean.
const GRAIN_SHARE: u64 = 8;
/// Data count in relation to those of an average store, but at least to these. So uneven data do
/// not outweigh uneven work while there are too few of them to matter.
const DATA_UNIT_MIN: i64 = 4 << 30;

/// What a store carries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Burden {
    pub(super) work: i64,
    recent_work: i64,
    /// The sum of the scores of its regions.
    pub(super) data: i64,
    pub(super) leaders: i64,
    pub(super) machine: MachineUse,
}

/// How much work is much in this cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkScale {
    /// A store's work above this has a cost.
    pub(crate) level: f64,
    /// A region is split for load only above this work, and a merged one has at most half of it.
    pub(crate) grain: u64,
}

impl WorkScale {
    fn cost(self, work: f64) -> f64 {
        let excess = (work / self.level - 1.0).max(0.0);
        excess * excess / 2.0
    }

    pub(super) fn is_overload(self, work: i64, error: f64) -> bool {
        work as f64 * (1.0 - error) > self.level
    }
}

/// What a step takes from one store to another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shift {
    pub(super) from: StoreId,
    pub(super) to: StoreId,
    pub(super) work: u64,
    pub(super) recent_work: u64,
    pub(super) data: u64,
}

/// By how much a step surely lowers each part of the cost. A negative gain is a possible loss.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gain {
    pub(super) work: f64,
    pub(super) data: f64,
}

impl Gain {
    pub(super) fn total(self) -> f64 {
        self.work + self.data
    }
}

/// The costs of the stores that take part in balancing.
pub(super) struct Costs<'a> {
    pub(super) burdens: BTreeMap<StoreId, Burden>,
    pub(super) capacities: Capacities,
    pub(super) scale: WorkScale,
    recent_scale: WorkScale,
    overloads: &'a Overloads,
    margin: TargetMargin,
    now_ms: u64,
    /// The score of an average region.
    average_region: i64,
    data_unit: f64,
}

impl<'a> Costs<'a> {
    pub(super) fn new(
        view: ClusterView<'_>,
        overloads: &'a Overloads,
        margin: TargetMargin,
    ) -> Self {
        let stores = view.balanced_stores();
        let loads = stores.iter().filter_map(|&store| view.tree.load(store));
        let data: i64 = loads.map(|load| load.score as i64).sum();
        let peers: usize = stores.iter().map(|&store| view.tree.peer_count(store)).sum();
        Costs {
            burdens: stores.iter().map(|&store| (store, view.burden(store))).collect(),
            capacities: view.capacities(),
            scale: view.work_scale(),
            recent_scale: view.scale_of(|burden| burden.recent_work),
            overloads,
            margin,
            now_ms: view.now_ms,
            average_region: data / peers.max(1) as i64,
            data_unit: (data / stores.len().max(1) as i64).max(DATA_UNIT_MIN) as f64,
        }
    }

    pub(super) fn needs_relief(&self, store: StoreId) -> bool {
        self.scale.is_overload(self.burdens[&store].work, WORK_ERROR)
            && self.overloads.may_relieve(store, self.now_ms)
    }

    pub(super) fn gain(&self, shift: Shift) -> Gain {
        Gain { work: self.work_gain(shift), data: self.data_gain(shift) }
    }

    /// Whether the target of a step would need a relief if the recent load returned, and would be
    /// busier than the source was.
    pub(super) fn overloads_by_recent_work(&self, shift: Shift) -> bool {
        let at_target = self.burdens[&shift.to].recent_work + shift.recent_work as i64;
        shift.recent_work > 0
            && at_target > self.burdens[&shift.from].recent_work
            && self.recent_scale.is_overload(at_target, WORK_ERROR)
    }

    fn data_gain(&self, Shift { from, to, data, .. }: Shift) -> f64 {
        // Most of the considered steps are transfers.
        if data == 0 {
            return 0.0;
        }
        (data as f64 / self.data_unit) * (self.data_surplus(data, from, to) / self.data_unit)
    }

    fn work_gain(&self, Shift { from, to, work, .. }: Shift) -> f64 {
        let fall_in_cost = |before: i64, change: f64, error: f64| {
            let cost = |work: f64| self.scale.cost(work * (1.0 + error));
            cost(before as f64) - cost(before as f64 + change)
        };
        let source = &self.burdens[&from];
        let target = &self.burdens[&to];
        let is_in_vain = source.machine.competes_with(&target.machine, self.now_ms);
        let at_source = match self.needs_relief(from) && !is_in_vain {
            true => fall_in_cost(source.work, -(work as f64), -WORK_ERROR),
            false => 0.0,
        };
        let target_error = self.margin.error(work as f64 / self.scale.level);
        at_source + fall_in_cost(target.work, work as f64, target_error)
    }

    /// By how many bytes `from` is fuller than `to`, on a disk of the mean size, beyond what the
    /// move of a region with this score needs to gain anything.
    pub(super) fn data_surplus(&self, score: u64, from: StoreId, to: StoreId) -> f64 {
        let source = self.burdens[&from].data - self.data_margin(score, from, to);
        let target = self.burdens[&to].data + self.data_margin(score, to, from);
        let difference = self.capacities.share(from, source) - self.capacities.share(to, target);
        self.capacities.bytes_of_mean(difference)
    }

    /// The part of the required difference between two stores that falls on `store`. It is at
    /// least three quarters of the moved region: with half of it the move would gain nothing.
    fn data_margin(&self, score: u64, store: StoreId, other: StoreId) -> i64 {
        let half_gap = self.average_region * GAP_REGIONS / 2;
        let half_gap = self.capacities.scale_down(half_gap, store, other);
        let estimate_error = self.burdens[&store].data / DATA_ERROR_SHARE;
        half_gap.max(score as i64 * 3 / 4).max(estimate_error)
    }
}

impl ClusterView<'_> {
    /// What a store will carry when the running operators have finished.
    pub(super) fn burden(&self, store: StoreId) -> Burden {
        let coming = self.operators.influence(store);
        let load = self.tree.load(store);
        Burden {
            work: load.map_or(0, |load| load.work as i64) + coming.work,
            recent_work: load.map_or(0, |load| load.recent_work as i64) + coming.recent_work,
            data: self.region_score(store),
            leaders: load.map_or(0, |load| load.led.len() as i64) + coming.leaders,
            machine: self.stores.get(store).map(|store| store.machine).unwrap_or_default(),
        }
    }

    pub(crate) fn work_scale(&self) -> WorkScale {
        self.scale_of(|burden| burden.work)
    }

    fn scale_of(&self, work: fn(Burden) -> i64) -> WorkScale {
        let stores = Vec::from_iter(self.up_stores());
        let total: i64 = stores.iter().map(|&store| work(self.burden(store))).sum();
        let mean = total.max(0) as u64 / stores.len().max(1) as u64;
        let nearly_idle = self.settings.hot_region_bytes_per_s;
        WorkScale {
            level: (mean as f64 * LEVEL_OVER_MEAN).max(nearly_idle as f64),
            grain: (mean / GRAIN_SHARE).max(nearly_idle / 2),
        }
    }
}
