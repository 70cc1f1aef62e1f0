//! Finds automatic moves that are not started for lack of disk space; `stuck_work.rs` reports them.
//!
//! A move is blocked if the scheduler would plan it without `low_space_percent`, and its target
//! has no room; or if a store is below its reserve, and no other store can take its peers. One
//! region stands for each kind of move. While all stores have room, no region is looked at.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::flotillapb::StuckWork;
use proto::flotillapb::stuck_work::Kind;
use proto::ids::{PeerId, RegionId, StoreId};

use super::ClusterView;
use super::capacity::KeepFree;
use super::checkers::AllocPeerId;
use crate::core::cluster::region_info::{RegionInfo, region_stores};
use crate::core::operator::OperatorPlan;
use crate::core::operator::step::Step;
use crate::core::settings::Settings;

const INTERVAL_MS: u64 = 1000;
/// Regions that one search checks for a better spread or a merge, besides those found before.
const SLICE_REGIONS: usize = 64;

/// Plans a move of one region.
type Checker = fn(ClusterView<'_>, &RegionInfo, AllocPeerId<'_>) -> Option<OperatorPlan>;

const CHECKERS: [(&str, Kind, Checker); 2] = [
    ("spread", Kind::Move, |view, info, alloc_peer| view.check_isolation(info, alloc_peer)),
    ("merge-small", Kind::Merge, |view, info, alloc_peer| view.check_merge(info, alloc_peer)),
];

#[derive(Debug, Default)]
pub(super) struct BlockedMoves {
    /// The blocked moves, by the name of the balancer or checker that would make them.
    found: BTreeMap<&'static str, BlockedMove>,
    next_ms: u64,
    /// Where the next slice of regions starts.
    next_key: Bytes,
}

#[derive(Debug)]
struct BlockedMove {
    kind: Kind,
    region: RegionId,
    reason: String,
    /// Every search since this time has found such a move, of any region.
    since_ms: u64,
}

/// These plans are never started, so they use no ids.
fn unused_peer_id() -> Option<PeerId> {
    Some(PeerId::new(u64::MAX))
}

impl BlockedMoves {
    /// Searches again if that is due.
    pub(super) fn refresh(&mut self, view: ClusterView<'_>, is_paused: impl Fn(&str) -> bool) {
        if view.now_ms < self.next_ms {
            return;
        }
        self.next_ms = view.now_ms + INTERVAL_MS;
        let before = std::mem::take(&mut self.found);
        let lacks_room = |store: &StoreId| {
            let room_bytes = view.room_bytes(*store, KeepFree::ReserveAndHeadroom);
            room_bytes < view.settings.region_max_bytes.into()
        };
        if !view.balanced_stores().iter().any(lacks_room) {
            return;
        }
        let settings = Settings { low_space_percent: 0, ..view.settings.clone() };
        let without_reserve = ClusterView { settings: &settings, ..view };
        let mut record = |origin, kind, found: Option<(RegionId, String)>| {
            let since_ms = before.get(origin).map_or(view.now_ms, |earlier| earlier.since_ms);
            if let Some((region, reason)) = found.filter(|_| !is_paused(origin)) {
                self.found.insert(origin, BlockedMove { kind, region, reason, since_ms });
            }
        };
        let balancing = view.blocked_departure().or_else(|| {
            let round = without_reserve.balance_regions(0, &mut unused_peer_id);
            view.blocked_arrival(round.plans.first()?)
        });
        record("balance-region", Kind::Move, balancing);
        let slice: Vec<_> = view.tree.entries_from(&self.next_key, SLICE_REGIONS).collect();
        for (origin, kind, check) in CHECKERS {
            let earlier = before.get(origin).and_then(|earlier| view.tree.by_id(earlier.region));
            let blocked = |info: &RegionInfo| {
                let plan = check(without_reserve, info, &mut unused_peer_id)?;
                let is_blocked = view.operators.of_region(info.id()).is_none()
                    && check(view, info, &mut unused_peer_id).is_none();
                is_blocked.then(|| view.blocked_arrival(&plan))?
            };
            let mut regions = earlier.into_iter().chain(slice.iter().copied());
            record(origin, kind, regions.find_map(blocked));
        }
        self.next_key = slice.last().map(|info| info.meta.end_key.clone()).unwrap_or_default();
    }

    pub(crate) fn stuck_work(&self, now_ms: u64) -> impl Iterator<Item = StuckWork> {
        self.found.values().map(move |blocked| StuckWork {
            kind: blocked.kind.into(),
            region_id: blocked.region.get(),
            reason: blocked.reason.clone(),
            age_ms: now_ms.saturating_sub(blocked.since_ms),
            ..StuckWork::default()
        })
    }
}

impl ClusterView<'_> {
    fn has_room_for(&self, store: StoreId, info: &RegionInfo) -> bool {
        self.room_bytes(store, KeepFree::ReserveAndHeadroom) >= info.approximate_size.into()
    }

    /// The region of a plan and the reason, if a store that would get a peer has no room for it.
    fn blocked_arrival(&self, plan: &OperatorPlan) -> Option<(RegionId, String)> {
        let info = self.tree.by_id(plan.region)?;
        let store = plan.steps.iter().find_map(|step| match step {
            Step::AddLearner(new) if !self.has_room_for(new.store, info) => Some(new.store),
            _ => None,
        })?;
        let space = self.describe_space(store, KeepFree::ReserveAndHeadroom)?;
        Some((plan.region, format!("no room to {}: {space}", plan.description)))
    }

    /// A region and the reason, if peers have to leave a store and the other stores take none. A
    /// region with a peer on every store has no move to make.
    fn blocked_departure(&self) -> Option<(RegionId, String)> {
        let stores = self.balanced_stores();
        let is_stalled = |store: &&StoreId| {
            self.is_below_reserve(**store) && self.operators.count_on(**store) == 0
        };
        stores.iter().filter(is_stalled).find_map(|&from| {
            let regions = self.movable(from, 0);
            let accepts =
                |info, to| self.has_room_for(to, info) && self.can_replace(info, from, to);
            if regions.iter().any(|info| stores.iter().any(|&to| accepts(info, to))) {
                return None;
            }
            regions.iter().find_map(|info| {
                let held = region_stores(&info.meta);
                let mut others = stores.iter().filter(|store| !held.contains(store)).peekable();
                others.peek()?;
                let obstacle = match others.any(|&to| self.has_room_for(to, info)) {
                    true => "the stores with room would make its spread worse",
                    false => "no other store has room",
                };
                let space = self.describe_space(from, KeepFree::Reserve)?;
                Some((info.id(), format!("it has to leave, but {obstacle}: {space}")))
            })
        })
    }

    fn describe_space(&self, store: StoreId, keep: KeepFree) -> Option<String> {
        let free = i128::from(self.stores.get(store)?.disk()?.available);
        let kept = free - self.spare_bytes(store, keep)?;
        let free = free >> 20;
        let kept = kept >> 20;
        let percent = self.settings.low_space_percent;
        Some(format!(
            "store {store} has {free} MiB free, and low_space_percent={percent} keeps {kept} MiB free"
        ))
    }
}
