//! Finds automatic moves that are not started for lack of disk space; `stuck_work.rs` reports them.
//!
//! A move is blocked if the scheduler would plan it without `low_space_percent`, and its target
//! has no room; or if a store is below its reserve, and no other store can take its peers. One
//! region stands for each kind of move. While all stores have room, no region is looked at.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::flotillapb::StuckWork;
use proto::flotillapb::stuck_work::Kind;
use proto::ids::{RegionId, StoreId};

use super::ClusterView;
use super::balance::{Motive, Overloads, SLICE_REGIONS_MAX, Search, Slices};
use super::capacity::KeepFree;
use super::checkers::{AllocPeerId, unused_peer_id};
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
    obstacle: Obstacle,
    /// Every search since this time has found such a move, of any region.
    since_ms: u64,
}

/// A region that cannot move, and why.
#[derive(Debug)]
struct Obstacle {
    region: RegionId,
    reason: String,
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
            room_bytes < view.settings.region_bytes_limit().into()
        };
        if !view.balanced_stores().iter().any(lacks_room) {
            return;
        }
        let settings = Settings {
            low_space_percent: 0,
            region_schedule_limit: u64::MAX,
            ..view.settings.clone()
        };
        let without_reserve = ClusterView { settings: &settings, ..view };
        let mut record = |origin, kind, found: Option<Obstacle>| {
            if let Some(obstacle) = found
                && !is_paused(origin)
            {
                let since_ms = before.get(origin).map_or(view.now_ms, |earlier| earlier.since_ms);
                self.found.insert(origin, BlockedMove { kind, obstacle, since_ms });
            }
        };

        let balancing = view.blocked_departure().or_else(|| {
            let overloads = &Overloads::default();
            let search = &mut Search::default();
            let round =
                without_reserve.balance(Motive::Data, overloads, search, &mut unused_peer_id);
            view.blocked_arrival(round.plans.first()?)
        });
        record("balance-region", Kind::Move, balancing);

        let slice: Vec<_> = view.tree.entries_from(&self.next_key, SLICE_REGIONS).collect();
        for (origin, kind, check) in CHECKERS {
            let earlier =
                before.get(origin).and_then(|earlier| view.tree.by_id(earlier.obstacle.region));
            let mut regions = earlier.into_iter().chain(slice.iter().copied());
            let found = regions.find_map(|info| view.blocked_check(check, info, without_reserve));
            record(origin, kind, found);
        }
        self.next_key = slice.last().map(|info| info.meta.end_key.clone()).unwrap_or_default();
    }

    pub(crate) fn stuck_work(&self, now_ms: u64) -> impl Iterator<Item = StuckWork> {
        self.found.values().map(move |blocked| StuckWork {
            kind: blocked.kind.into(),
            region_id: blocked.obstacle.region.get(),
            reason: blocked.obstacle.reason.clone(),
            age_ms: now_ms.saturating_sub(blocked.since_ms),
            ..StuckWork::default()
        })
    }
}

impl ClusterView<'_> {
    fn has_room_for(&self, store: StoreId, info: &RegionInfo) -> bool {
        self.room_bytes(store, KeepFree::ReserveAndHeadroom) >= info.approximate_size.into()
    }

    /// The obstacle of a move that a checker would plan only without the reserve of free space.
    fn blocked_check(
        &self,
        check: Checker,
        info: &RegionInfo,
        without_reserve: ClusterView<'_>,
    ) -> Option<Obstacle> {
        let plan = check(without_reserve, info, &mut unused_peer_id)?;
        let is_busy = self.operators.of_region(info.id()).is_some();
        if is_busy || check(*self, info, &mut unused_peer_id).is_some() {
            return None;
        }
        self.blocked_arrival(&plan)
    }

    /// The obstacle of a plan, if a store that would get a peer has no room for it.
    fn blocked_arrival(&self, plan: &OperatorPlan) -> Option<Obstacle> {
        let info = self.tree.by_id(plan.region)?;
        let store = plan.steps.iter().find_map(|step| match step {
            Step::AddLearner(new) if !self.has_room_for(new.store, info) => Some(new.store),
            _ => None,
        })?;
        let space = self.describe_space(store, KeepFree::ReserveAndHeadroom)?;
        let reason = format!("no room to {}: {space}", plan.description);
        Some(Obstacle { region: plan.region, reason })
    }

    /// An obstacle, if peers have to leave a store and the other stores take none.
    fn blocked_departure(&self) -> Option<Obstacle> {
        let stores = self.balanced_stores();
        stores.iter().find_map(|&from| self.blocked_departure_from(from, &stores))
    }

    fn blocked_departure_from(&self, from: StoreId, stores: &[StoreId]) -> Option<Obstacle> {
        if !self.is_below_reserve(from) || self.operators.count_on(from) > 0 {
            return None;
        }
        let regions = self.movable(from, &mut Slices::default(), SLICE_REGIONS_MAX);
        for info in &regions {
            let accepts =
                |&to: &StoreId| self.has_room_for(to, info) && self.can_replace(info, from, to);
            if stores.iter().any(accepts) {
                return None;
            }
        }
        for info in regions {
            let held = region_stores(&info.meta);
            let mut others = stores.iter().filter(|store| !held.contains(store)).peekable();
            // A region with a peer on every store has no move to make.
            if others.peek().is_none() {
                continue;
            }
            let cause = if others.any(|&to| self.has_room_for(to, info)) {
                "the stores with room would make its spread worse"
            } else {
                "no other store has room"
            };
            let space = self.describe_space(from, KeepFree::Reserve)?;
            let reason = format!("it has to leave, but {cause}: {space}");
            return Some(Obstacle { region: info.id(), reason });
        }
        None
    }

    fn describe_space(&self, store: StoreId, keep: KeepFree) -> Option<String> {
        let free_bytes = i128::from(self.stores.get(store)?.disk()?.available);
        let kept_bytes = free_bytes - self.spare_bytes(store, keep)?;
        let free_mib = free_bytes >> 20;
        let kept_mib = kept_bytes >> 20;
        let percent = self.settings.low_space_percent;
        Some(format!(
            "store {store} has {free_mib} MiB free, and low_space_percent={percent} keeps \
             {kept_mib} MiB free"
        ))
    }
}
