//! Splits regions that are too large and merges those that are too small.
//!
//! Of two neighbours the left one is always the merge target, because a region keeps its start key
//! for life. So a small region is merged into its left neighbour, or its right neighbour is merged
//! into it. In both cases the peers of the small region are moved to the stores of the other one
//! first.
//!
//! A region that a split for load has created need not be small: it returns into its left neighbour
//! once the two have had little work for some minutes (`load_splits`).
//!
//! Stores report the limits at which they split. A merged region stays well below the lowest limit
//! of any store and of the scheduler, and below the work at which the balancer splits. So no merge
//! is undone by a split.

use std::collections::BTreeMap;

use proto::ids::{RegionId, StoreId};
use proto::metapb::PeerRole;
use proto::pdpb::SplitLimits;

use super::ClusterView;
use super::balance::Motive;
use super::capacity::KeepFree;
use super::checkers::AllocPeerId;
use crate::core::cluster::bootstrap::sentinel;
use crate::core::cluster::region_info::{RegionInfo, region_stores};
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::step::Step;
use crate::core::operator::{OperatorKind, OperatorPlan};

/// Minimum age of a region's range before an operator splits it.
const SPLIT_PAUSE_MS: u64 = 60_000;
/// Time between two merges of a region, in which its leader reports its load.
const MERGE_PAUSE_MS: u64 = 10_000;

impl ClusterView<'_> {
    /// Splits a region that exceeds the maximum size although its store should have split it.
    pub(super) fn check_split(&self, info: &RegionInfo) -> Option<OperatorPlan> {
        let large = info.is_measured() && info.stable_size() > self.settings.region_bytes_limit();
        // Size estimates lag behind a split, and a region that cannot be split must not be asked
        // all the time.
        let settled = self.now_ms.saturating_sub(info.range_since_ms) >= SPLIT_PAUSE_MS;
        if !large || !settled || !self.is_healthy(info) {
            return None;
        }
        let description = format!("split: {} bytes", info.approximate_size);
        let steps = vec![Step::SplitRegion { keys: Vec::new(), version: info.epoch().version }];
        Some(OperatorPlan::new(info.id(), OperatorKind::Split, "split-large", description, steps))
    }

    /// Merges a small region with a neighbour, or undoes a split for load, after moving the
    /// region's peers to the same stores. If the other region is the merge source, the moves are an
    /// operator of their own.
    pub(super) fn check_merge(
        &self,
        info: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<OperatorPlan> {
        let settings = self.settings;
        let is_small = info.approximate_size <= settings.merge_max_bytes
            && info.approximate_keys <= settings.merge_max_keys;
        let is_split_for_load = self.load_splits.contains(info.id());
        if !(is_small || is_split_for_load)
            || self.operators.count(OperatorKind::Merge) >= settings.merge_schedule_limit
            || !self.can_merge(info)
        {
            return None;
        }
        let held = region_stores(&info.meta);
        let work_max = self.work_scale().grain / 2;
        let [left, right] = self.tree.neighbours(info);
        let small_limits = is_small.then(|| self.merged_limits());
        let left_limits = is_split_for_load.then(|| self.rejoined_limits()).or(small_limits);
        let neighbours = left.zip(left_limits).into_iter().chain(right.zip(small_limits));
        let fitting = neighbours.filter_map(|(other, limits)| {
            let together = other.approximate_size + info.approximate_size;
            let keys = other.approximate_keys + info.approximate_keys;
            // The merged region must not be split again at once, for its size or for its load.
            let fits = merge_direction(info, other).is_ok()
                && self.can_merge(other)
                && together <= limits.bytes
                && keys <= limits.keys
                && other.flow.keys() + info.flow.keys() <= limits.requests_per_second
                && other.work.recent().at_leader() + info.work.recent().at_leader() <= work_max;
            fits.then_some(other)
        });
        // Prefers a neighbour on the same stores, then the smaller one.
        let rank = |other: &&RegionInfo| {
            (region_stores(&other.meta) != held, other.approximate_size, other.id())
        };
        let other = fitting.min_by_key(rank)?;
        let (target, source) = merge_direction(info, other).ok()?;
        if source.id() != info.id() && region_stores(&other.meta) != held {
            return self.align_peers_plan(info, other, alloc_peer);
        }
        self.merge_plan(source, target, OperatorKind::Merge, "merge-small", alloc_peer)
    }

    pub(crate) fn split_limits(&self, store: StoreId) -> Option<SplitLimits> {
        self.stores.get(store)?.stats.as_ref()?.split_limits
    }

    /// The largest size and load of a merged region. All stores count, since it may move to any.
    fn merged_limits(&self) -> SplitLimits {
        let bytes = self.lowest_split_limit(|limits| limits.bytes);
        let keys = self.lowest_split_limit(|limits| limits.keys);
        let requests_per_second = self.lowest_split_limit(|limits| limits.requests_per_second);
        SplitLimits {
            bytes: (bytes / 2).min(self.settings.region_bytes_limit() / 4),
            keys: (keys / 2).min(self.settings.merge_max_keys * 4),
            requests_per_second: requests_per_second / 4,
        }
    }

    /// The same for the parts of a split for load. They may be as large as a split by size leaves
    /// a region by default.
    fn rejoined_limits(&self) -> SplitLimits {
        let bytes = self.lowest_split_limit(|limits| limits.bytes);
        let keys = self.lowest_split_limit(|limits| limits.keys);
        SplitLimits {
            bytes: bytes.min(self.settings.region_bytes_limit()) / 4 * 3,
            keys: keys / 4 * 3,
            ..self.merged_limits()
        }
    }

    /// Whether the reason for the split that a region is about to make is its load. A store splits
    /// by itself above its limit of requests, of which the last report may show only a part.
    pub(super) fn splits_for_load(&self, info: &RegionInfo) -> bool {
        match self.operators.of_region(info.id()) {
            Some(operator) => operator.plan.origin == Motive::Work.name(),
            None => {
                let requests_max = self.lowest_split_limit(|limits| limits.requests_per_second);
                info.flow.keys() > requests_max / 2
            }
        }
    }

    /// The lowest value of one limit among the stores that are not dead. A store reports 0 if it
    /// has no such limit.
    pub(super) fn lowest_split_limit(&self, field: fn(SplitLimits) -> u64) -> u64 {
        let stores = self.stores.iter().filter(|store| !self.is_dead(store.id()));
        let limits = stores.filter_map(|store| self.split_limits(store.id())).map(field);
        limits.filter(|limit| *limit > 0).min().unwrap_or(u64::MAX)
    }

    fn can_merge(&self, info: &RegionInfo) -> bool {
        let interval_ms = self.settings.split_merge_interval_ms;
        self.now_ms.saturating_sub(info.split_ms) >= interval_ms
            && self.now_ms.saturating_sub(info.range_since_ms) >= MERGE_PAUSE_MS.min(interval_ms)
            && info.is_measured()
            && self.is_healthy(info)
            && info.meta.peers.len() == self.target_replicas()
            && self.operators.of_region(info.id()).is_none()
    }

    /// Whether there is a leader and all peers are voters that respond and have the data.
    pub(crate) fn is_healthy(&self, info: &RegionInfo) -> bool {
        self.is_fully_reachable(info)
            && info.down_peers.is_empty()
            && info.pending_peers.is_empty()
            && info.meta.peers.iter().all(|peer| peer.role() == PeerRole::Voter)
            && !info.meta.peers.iter().any(|peer| self.is_dead(peer.store_id.into()))
    }

    /// Moves a small region's peers to the stores of its right neighbour, which will be merged into
    /// it.
    fn align_peers_plan(
        &self,
        info: &RegionInfo,
        right: &RegionInfo,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<OperatorPlan> {
        Some(OperatorPlan {
            region: info.id(),
            partner: Some(right.id()),
            kind: OperatorKind::Merge,
            origin: "merge-small",
            description: format!(
                "move region {} to the stores of region {}",
                info.id(),
                right.id()
            ),
            steps: self.align_peers_steps(info, right, OperatorKind::Merge, alloc_peer)?,
        })
    }

    /// The steps that move a region's peers to the stores of another one.
    fn align_peers_steps(
        &self,
        moved: &RegionInfo,
        other: &RegionInfo,
        kind: OperatorKind,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<Vec<Step>> {
        let goal = Goal { stores: region_stores(&other.meta), leader: None };
        // The stores of `other` hold the merged region, so the new ones among them need room.
        let accepts = |&store: &StoreId| {
            let room_bytes = self.room_bytes(store, KeepFree::ReserveAndHeadroom);
            self.accepts_peer_now(store) && room_bytes >= moved.approximate_size.into()
        };
        let accepted = goal.stores.difference(&region_stores(&moved.meta)).all(accepts);
        if !accepted && kind != OperatorKind::Admin {
            return None;
        }
        builder::steps(moved, &goal, alloc_peer)
    }

    /// Moves the peers of the merge source to the stores of the target, then merges it.
    pub(crate) fn merge_plan(
        &self,
        source: &RegionInfo,
        target: &RegionInfo,
        kind: OperatorKind,
        origin: &'static str,
        alloc_peer: AllocPeerId<'_>,
    ) -> Option<OperatorPlan> {
        let mut steps = self.align_peers_steps(source, target, kind, alloc_peer)?;
        steps.push(Step::MergeRegion { target: target.id() });
        Some(OperatorPlan {
            region: source.id(),
            partner: Some(target.id()),
            kind,
            origin,
            description: format!("merge region {} into region {}", source.id(), target.id()),
            steps,
        })
    }
}

/// Returns the merge target (the left region) and the source (the right one), or why they cannot be
/// merged.
pub(crate) fn merge_direction<'a>(
    one: &'a RegionInfo,
    other: &'a RegionInfo,
) -> Result<(&'a RegionInfo, &'a RegionInfo), String> {
    let meets = |left: &RegionInfo, right: &RegionInfo| {
        !left.meta.end_key.is_empty() && left.meta.end_key == right.meta.start_key
    };
    let (left, right) = if meets(one, other) {
        (one, other)
    } else if meets(other, one) {
        (other, one)
    } else {
        return Err(format!("regions {} and {} are not neighbours", one.id(), other.id()));
    };
    if left.meta.end_key == sentinel() {
        return Err(format!(
            "regions {} and {} are kept apart: the boundary between them ends every scan",
            left.id(),
            right.id()
        ));
    }
    Ok((left, right))
}

/// The regions that their stores should split, each at one version. `stuck_work.rs` reports
/// the splits that are overdue.
#[derive(Debug, Default)]
pub(super) struct DueSplits(BTreeMap<RegionId, DueSplit>);

#[derive(Debug, Default)]
pub(super) struct DueSplit {
    pub(crate) version: u64,
    /// All heartbeats since this time have shown the region above a limit.
    pub(super) oversized_ms: Option<u64>,
    /// Whether the leader has asked for ids, which it does once it has split keys.
    pub(crate) has_ids: bool,
}

impl DueSplits {
    /// Returns the entry of a region, which is reset if the region has another version.
    pub(crate) fn entry(&mut self, info: &RegionInfo) -> &mut DueSplit {
        let due = self.0.entry(info.id()).or_default();
        let version = info.epoch().version;
        if due.version != version {
            *due = DueSplit { version, ..DueSplit::default() };
        }
        due
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&RegionId, &DueSplit)> {
        self.0.iter()
    }

    pub(crate) fn forget(&mut self, region: RegionId) {
        self.0.remove(&region);
    }
}
