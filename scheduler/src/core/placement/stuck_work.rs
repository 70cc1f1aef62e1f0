//! Finds the splits, merges and moves that do not get done, and the reasons. No decision depends on
//! this, and a new leader starts without any.
//!
//! - A region stays above the limit at which its leader's store splits. That ends with its next
//!   version, or below the limit.
//! - The last automatic operators of a region have all failed. That ends with one that finishes, or
//!   when no other follows.
//! - A move is not started for lack of disk space: see `blocked_moves.rs`.
//!
//! A repair without a target store starts no operator; `admin/listings.rs` reports it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::flotillapb::stuck_work::Kind;
use proto::flotillapb::{OperatorState, StuckWork};
use proto::ids::RegionId;
use proto::pdpb::SplitId;

use super::ClusterView;
use super::size_checkers::DueSplit;
use crate::core::Scheduler;
use crate::core::cluster::region_info::RegionInfo;
use crate::core::operator::{Operator, OperatorKind};

/// Failures in a row from which a region is listed. Fewer happen when leaders change.
const FAILURES_MIN: usize = 3;
/// Work that is not tried again within this time is no longer wanted.
const RETRY_MS_MAX: u64 = 120_000;
const LISTED_MAX: usize = 1000;

/// The automatic operators of a region that have failed since its last success.
struct Failures<'a> {
    count: usize,
    /// When the first and the last of them ended.
    first_ms: u64,
    last_ms: u64,
    last: &'a Operator,
}

impl Failures<'_> {
    fn describe(&self, now_ms: u64) -> StuckWork {
        let Operator { plan, reason, .. } = self.last;
        let kind = match plan.kind {
            OperatorKind::Split => Kind::Split,
            OperatorKind::Merge => Kind::Merge,
            _ => Kind::Move,
        };
        let count = self.count;
        let description = &plan.description;
        StuckWork {
            kind: kind.into(),
            region_id: plan.region.get(),
            reason: format!("{count} operators in a row have failed ({description}): {reason}"),
            age_ms: now_ms.saturating_sub(self.first_ms),
            ..StuckWork::default()
        }
    }
}

impl ClusterView<'_> {
    /// The size of a region and the limit of its leader's store, if that is exceeded. The number of
    /// keys includes overwrites since the last measurement, so it gets a margin.
    fn excess(&self, info: &RegionInfo) -> Option<String> {
        let limits = self.split_limits(info.leader?.store_id.into())?;
        let bytes = info.approximate_size.saturating_sub(info.unmeasured_size);
        let (size, limit, unit) = if bytes > limits.bytes {
            (bytes, limits.bytes, "bytes")
        } else if info.approximate_keys / 2 > limits.keys {
            (info.approximate_keys, limits.keys, "keys")
        } else {
            return None;
        };
        (limit > 0).then(|| format!("it has {size} {unit}, the limit is {limit}"))
    }
}

impl Scheduler {
    /// Notes that a region's leader gets the ids for a split.
    pub(crate) fn note_split_ids(&mut self, region: RegionId, ids: &[SplitId]) {
        let Some(info) = self.regions.by_id(region) else { return };
        self.schedule.due_splits.entry(info).has_ids = true;
        if let [new] = ids
            && self.cluster_view(self.time.now_ms()).splits_for_load(info)
        {
            self.schedule.load_splits.add(new.new_region_id.into());
        }
    }

    /// Notes whether a heartbeat shows its region above a limit.
    pub(super) fn watch_size(&mut self, region: RegionId, now_ms: u64) {
        let Some(info) = self.regions.by_id(region).filter(|info| info.is_measured()) else {
            return;
        };
        if self.cluster_view(now_ms).excess(info).is_none() {
            return self.schedule.due_splits.forget(region);
        }
        let due = self.schedule.due_splits.entry(info);
        due.oversized_ms.get_or_insert(now_ms);
    }

    /// Lists the work that does not get done, the oldest first.
    pub(crate) fn stuck_work(&self, now_ms: u64) -> Vec<StuckWork> {
        let mut by_region = self.failing_operators(now_ms);
        let mut due_splits = Vec::from_iter(self.schedule.due_splits.iter());
        due_splits.sort_by_key(|(_, due)| due.oversized_ms);
        let stuck_splits = due_splits
            .into_iter()
            .filter_map(|(&region, due)| Some((region, self.stuck_split(region, due, now_ms)?)));
        by_region.extend(stuck_splits.take(LISTED_MAX));
        let mut stuck: Vec<_> = by_region.into_values().collect();
        stuck.extend(self.schedule.blocked_moves.stuck_work(now_ms));
        stuck.sort_by_key(|work| Reverse(work.age_ms));
        stuck.truncate(LISTED_MAX);
        stuck
    }

    fn stuck_split(&self, region: RegionId, due: &DueSplit, now_ms: u64) -> Option<StuckWork> {
        let view = self.cluster_view(now_ms);
        let info = self.regions.by_id(region).filter(|info| info.epoch().version == due.version)?;
        // A region without a leader has a larger problem.
        if view.why_leaderless(info).is_some() {
            return None;
        }
        let excess = view.excess(info)?;
        let cause = match due.has_ids {
            true => "its leader has split keys and ids, but the split is not applied",
            false => "its leader finds no key to split at: one key, or its versions, fill it",
        };
        Some(StuckWork {
            kind: Kind::Split.into(),
            region_id: region.get(),
            reason: format!("{excess}; {cause}"),
            age_ms: now_ms.saturating_sub(due.oversized_ms?),
            ..StuckWork::default()
        })
    }

    /// The regions whose operators keep failing, and are still being retried.
    fn failing_operators(&self, now_ms: u64) -> BTreeMap<RegionId, StuckWork> {
        let mut stuck = BTreeMap::new();
        for (region, failures) in self.failures_by_region() {
            let exists = self.regions.by_id(region).is_some();
            let is_retried = self.schedule.operators.of_region(region).is_some()
                || now_ms.saturating_sub(failures.last_ms) < RETRY_MS_MAX;
            if exists && is_retried && failures.count >= FAILURES_MIN {
                stuck.insert(region, failures.describe(now_ms));
            }
        }
        stuck
    }

    fn failures_by_region(&self) -> BTreeMap<RegionId, Failures<'_>> {
        let mut by_region: BTreeMap<RegionId, Failures<'_>> = BTreeMap::new();
        let oldest_first = self.schedule.operators.ended().rev();
        for (ended_ms, operator) in oldest_first {
            let region = operator.plan.region;
            if operator.state == OperatorState::Finished {
                by_region.remove(&region);
            } else if operator.has_failed() && operator.plan.kind != OperatorKind::Admin {
                let earlier = by_region.get(&region);
                let failures = Failures {
                    count: earlier.map_or(1, |earlier| earlier.count + 1),
                    first_ms: earlier.map_or(*ended_ms, |earlier| earlier.first_ms),
                    last_ms: *ended_ms,
                    last: operator,
                };
                by_region.insert(region, failures);
            }
        }
        by_region
    }
}
