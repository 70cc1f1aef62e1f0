//! The balancer. It lowers one [`cost`] step by step, and has three motives for a step:
//!
//! | motive | name | steps | module |
//! |---|---|---|---|
//! | a store has too much work | `balance-hot` | a transfer, else a move, else a split | [`work`] |
//! | a store has too many data | `balance-region` | a move | [`data`] |
//! | a store has too many leaders | `balance-leader` | transfers | [`leaders`] |
//!
//! **No oscillation.** Whatever its motive, no step raises the cost, so none undoes another. Splits
//! end at the grain of [`cost::WorkScale`], and merges stay below half of it. [`rest`] keeps the
//! noise of the reports from causing steps.
//!
//! Each round considers a slice of the regions of a store. The more stores there are, the shorter
//! are the slices, so that a round takes a bounded time.
//!
//! While the store of one of its peers is disconnected, a region is moved or split only for a
//! relief. That does not wait, because the other stores then have more work than usual.
//!
//! With unequal disks, data and work cannot both be even. A percent of excess work then weighs
//! about as much as a percent of data.

mod cost;
mod data;
mod leaders;
mod rest;
mod slices;
mod work;

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::ids::{RegionId, StoreId};
use proto::metapb::{Peer, PeerRole};

use self::cost::{Burden, Costs, Shift};
use self::rest::TargetMargin;
pub(crate) use self::rest::{Changes, Overloads};
pub(crate) use self::slices::{SLICE_REGIONS_MAX, Slices};
use super::ClusterView;
use super::capacity::KeepFree;
use super::checkers::AllocPeerId;
use crate::core::cluster::region_info::{RegionInfo, is_down, is_pending};
use crate::core::cluster::store::StoreCondition;
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::step::Step;
use crate::core::operator::{OperatorKind, OperatorPlan};

/// The combinations of a source, a region and a target that one round considers.
const ROUND_MOVES: usize = 32_768;

/// Why the balancer looks for a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Motive {
    Work,
    Leaders,
    Data,
}

impl Motive {
    /// The order in which the motives get the free slots.
    pub(super) const ALL: [Motive; 3] = [Motive::Work, Motive::Leaders, Motive::Data];

    /// The name by which it is paused, and the origin of its operators.
    pub(super) fn name(self) -> &'static str {
        match self {
            Motive::Work => "balance-hot",
            Motive::Leaders => "balance-leader",
            Motive::Data => "balance-region",
        }
    }
}

/// What the rounds of one tick share.
#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) slices: Slices,
    /// The stores for which no step was found, so that later rounds do not search them again.
    pub(super) exhausted: BTreeSet<StoreId>,
    /// The leaders whose transfers the rounds have considered to even out their numbers.
    pub(super) considered_leaders: usize,
    /// Whether the placement has not changed for a while.
    pub(super) is_at_rest: bool,
    /// The prefixes of the gateways.
    pub(super) gateway_prefixes: Vec<Bytes>,
}

/// The result of one round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) plans: Vec<OperatorPlan>,
    /// The store that the plans relieve of work, if that is their motive.
    pub(super) relieved: Option<StoreId>,
    /// The values that were compared, as text for administrators.
    pub(super) view: String,
}

/// One round of the balancer.
struct Balancer<'a> {
    view: ClusterView<'a>,
    costs: Costs<'a>,
    motive: Motive,
}

impl ClusterView<'_> {
    /// Plans the next step for a motive.
    pub(super) fn balance(
        &self,
        motive: Motive,
        overloads: &Overloads,
        search: &mut Search,
        alloc_peer: AllocPeerId<'_>,
    ) -> Round {
        let margin = match motive {
            Motive::Work => TargetMargin::Narrow,
            Motive::Leaders | Motive::Data if search.is_at_rest => TargetMargin::Wide,
            Motive::Leaders | Motive::Data => TargetMargin::ByWork,
        };
        let costs = Costs::new(*self, overloads, margin);
        let balancer = Balancer { view: *self, costs, motive };
        match motive {
            Motive::Work => balancer.relieve_work(search, alloc_peer),
            Motive::Leaders => balancer.even_out_leaders(search),
            Motive::Data => balancer.even_out_data(search, alloc_peer),
        }
    }

    /// The stores that take part in balancing.
    pub(super) fn balanced_stores(&self) -> Vec<StoreId> {
        self.up_stores().filter(|&store| self.can_serve(store)).collect()
    }

    /// The stores whose work counts. An overloaded store is often late with its heartbeats, so
    /// that must not hide it.
    fn up_stores(&self) -> impl Iterator<Item = StoreId> {
        let ids = self.stores.iter().map(|store| store.id());
        ids.filter(|&store| self.condition(store) == StoreCondition::Up)
    }
}

impl<'a> ClusterView<'a> {
    /// The regions of a slice that have no operator.
    fn free_regions(&self, slice: Vec<RegionId>) -> impl Iterator<Item = &'a RegionInfo> {
        let free = slice.into_iter().filter(|&region| self.operators.of_region(region).is_none());
        free.filter_map(|region| self.tree.by_id(region))
    }

    /// The number of stores that are no tombstones, but at least 1.
    fn member_count(&self) -> usize {
        self.stores.iter().filter(|store| !store.is_tombstone()).count().max(1)
    }
}

impl Balancer<'_> {
    fn is_below_limit(&self, kind: OperatorKind, limit: u64) -> bool {
        self.view.operators.count(kind) < limit
    }

    fn may_transfer(&self) -> bool {
        self.is_below_limit(OperatorKind::Leader, self.view.settings.leader_schedule_limit)
    }

    fn may_move(&self) -> bool {
        self.is_below_limit(OperatorKind::Region, self.view.settings.region_schedule_limit)
    }

    /// The number of a store's regions that are considered for a move.
    fn movable_slice_length(&self) -> usize {
        ROUND_MOVES / self.view.member_count().pow(2)
    }

    /// The transfers of a region's leader that are possible now.
    fn transfers_of(&self, info: &RegionInfo, from: StoreId) -> impl Iterator<Item = Shift> {
        let is_balanced = |to: &StoreId| self.costs.burdens.contains_key(to);
        let targets = self.view.leader_targets(info).filter(move |&to| to != from);
        let work = info.work.of_leader;
        let recent_work = info.work.recent().of_leader;
        targets.filter(is_balanced).map(move |to| Shift { from, to, work, recent_work, data: 0 })
    }

    /// Whether the peer of a region on `from` can move to `to`. The other peers must have the data
    /// and respond, unless they are [excused](Self::is_excused). A repair comes first.
    fn can_move(&self, info: &RegionInfo, from: StoreId, to: StoreId) -> bool {
        let view = self.view;
        let is_ready = |peer: &Peer| {
            let may_be_pending = peer.store_id == from.get();
            self.responds(info, peer) && (may_be_pending || !is_pending(info, peer.id))
        };
        let peers = &info.meta.peers;
        i128::from(info.approximate_size) <= view.room_bytes(to, KeepFree::ReserveAndHeadroom)
            && view.can_replace(info, from, to)
            && view.why_unreachable(info).is_none()
            && info.is_measured()
            && peers.iter().all(|peer| is_ready(peer) || self.is_excused(peer))
            && !view.has_lost_peer(info)
            && peers.iter().all(|peer| peer.role() == PeerRole::Voter)
            && peers.len() == view.target_replicas()
    }

    /// Whether all peers of a region are voters that have the data and respond, unless they are
    /// [excused](Self::is_excused).
    fn can_split(&self, info: &RegionInfo) -> bool {
        let is_ready = |peer: &Peer| {
            self.responds(info, peer)
                && !is_pending(info, peer.id)
                && !self.view.is_dead(peer.store_id.into())
        };
        let peers = &info.meta.peers;
        self.view.why_unreachable(info).is_none()
            && peers.iter().all(|peer| is_ready(peer) || self.is_excused(peer))
            && peers.iter().all(|peer| peer.role() == PeerRole::Voter)
    }

    fn responds(&self, info: &RegionInfo, peer: &Peer) -> bool {
        !self.view.is_disconnected(peer.store_id.into()) && !is_down(info, peer.id)
    }

    /// Whether a step goes on without this peer: a relief does not wait for a disconnected store.
    fn is_excused(&self, peer: &Peer) -> bool {
        self.motive == Motive::Work && self.view.is_disconnected(peer.store_id.into())
    }

    fn transfer_plan(&self, info: &RegionInfo, to: StoreId) -> OperatorPlan {
        let description = format!("transfer leader to store {to}");
        let steps = vec![Step::TransferLeader { to, leave: None }];
        OperatorPlan::new(info.id(), OperatorKind::Leader, self.motive.name(), description, steps)
    }

    /// The plan of a [`move_of`]. Returns `None` if there is no id for the new peer.
    fn move_plan(
        &self,
        info: &RegionInfo,
        Shift { from, to, .. }: Shift,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<OperatorPlan> {
        let mut goal = Goal::of(info).without(from).with(to);
        if info.leader_store() == Some(from) && info.work.of_leader > 0 {
            goal.leader = Some(to);
        }
        let steps = builder::steps(info, &goal, alloc_peer)?;
        let description = format!("move peer from store {from} to store {to}");
        let origin = self.motive.name();
        Some(OperatorPlan::new(info.id(), OperatorKind::Region, origin, description, steps))
    }

    fn show(&self, what: &str, quantity: fn(&Burden) -> i64) -> String {
        let values = self.costs.burdens.values().map(|burden| quantity(burden).to_string());
        format!("{what} {}", values.collect::<Vec<_>>().join(", "))
    }
}

/// What the move of a peer shifts. A busy leader stays the leader, so no third store gets work.
fn move_of(info: &RegionInfo, from: StoreId, to: StoreId) -> Shift {
    let recent_work = info.recent_work_on(from);
    Shift { from, to, work: info.work_on(from), recent_work, data: info.score() }
}

/// The round of a motive whose kind of operator is at its limit.
fn waiting_for_limits() -> Round {
    Round { view: super::Blocked::Limits.to_string(), ..Round::default() }
}
