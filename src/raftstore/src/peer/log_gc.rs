//! Log compaction: when it is proposed, and what follows when it is applied.
//!
//! The leader checks its log now and then.
//! - Entries that every member has are compacted as soon as there are a few, or fewer large
//!   ones: so most of them are deleted while they are still in the engine's memory, and are never
//!   written to a file. Large entries would fill that memory between two checks, so growth of the
//!   log causes a check too.
//! - Entries that a member lacks are kept while they cost less than the snapshot that it would
//!   need without them.
//!
//! | the member | its entries are kept up to | while the store's logs are below |
//! |---|---|---|
//! | is absent, or has a full disk | the size of the region | half of `log_gc_total_bytes` |
//! | is live, and lags | `log_gc_lag_factor` times that | `log_gc_total_bytes` |
//! | has not caught up since a snapshot | any size | `log_gc_total_bytes` |
//!
//! `log_gc_count` limits the first two rows in the same way. While the disk of any member is low,
//! the total counts as used up.
//!
//! The command goes through the log, so all peers truncate at the same entry. Each applier records
//! the truncated position with its data, and only then are the entries deleted.

use engine::{Cf, Engine};
use raft::{LogIndex, ProgressState, ProgressStatus, Term};

use super::{Context, Peer};
use crate::command::Command;
use crate::config::Config;
use crate::keys;
use crate::ready::ReadyBuilder;
use crate::records::ReadError;
use crate::store_reports::DiskUsage;

/// A smaller region counts as this large, because every snapshot costs files and syncs.
const REGION_BYTES_MIN: u64 = 4 << 20;

/// For a live follower it counts as this large: a healthy one lags by megabytes under load.
const LAG_BYTES_MIN: u64 = 32 << 20;

/// A follower that lacks more than this would delay commits noticeably, if they needed it.
const FAR_BEHIND_BYTES: u64 = 8 << 20;
const FAR_BEHIND_ENTRIES: u64 = 16 << 10;

/// The state of log compaction: how much log there is, what was proposed, and what may be deleted.
///
/// Entries are deleted only after the applier has recorded the truncated position with its data;
/// after a crash the peer would otherwise look for entries that are gone.
#[derive(Debug, Default)]
pub(super) struct LogGc {
    /// Estimated bytes appended since the start of the log.
    log_bytes: u64,
    /// Bytes appended since growth last caused a check.
    grown_bytes: u32,
    /// Whether entries were appended since the last check for an idle region.
    active: bool,
    /// Whether this leader has sent a snapshot, and its followers have lagged ever since.
    is_after_snapshot: bool,
    /// Whether the region was split since the last truncation.
    has_split: bool,
    /// The position last proposed, which is not proposed again.
    proposed: LogIndex,
    /// The position that the applier has recorded as truncated. The next log write deletes the
    /// entries up to it.
    compacted: Option<(LogIndex, Term)>,
}

impl LogGc {
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    pub(super) fn on_appended(&mut self, bytes: u64) {
        self.log_bytes += bytes;
        self.grown_bytes = u32::try_from(u64::from(self.grown_bytes) + bytes).unwrap_or(u32::MAX);
        self.active = true;
    }

    pub(super) fn on_compacted(&mut self, index: LogIndex, term: Term) {
        if self.compacted.is_none_or(|(old, _)| old < index) {
            self.compacted = Some((index, term));
        }
    }

    pub(super) fn on_leadership_lost(&mut self) {
        self.proposed = LogIndex(0);
        self.is_after_snapshot = false;
    }

    pub(super) fn on_snapshot_sent(&mut self) {
        self.is_after_snapshot = true;
    }

    pub(super) fn on_split(&mut self) {
        self.has_split = true;
    }

    /// A snapshot has replaced the log.
    pub(super) fn on_replaced(&mut self) {
        self.log_bytes = 0;
    }

    pub(super) fn has_compacted(&self) -> bool {
        self.compacted.is_some()
    }

    /// The log was truncated: of `before` entries `after` are left.
    fn on_truncated(&mut self, before: u64, after: u64) {
        self.log_bytes = self.log_bytes.saturating_mul(after) / before.max(1);
        self.has_split = false;
    }

    /// The limit in entries for a log of `count` applied entries. The limit in bytes counts with
    /// the average entry size.
    fn count_limit(&self, count: u64, count_max: u64, bytes_max: u64) -> u64 {
        let average_bytes = (self.log_bytes / count.max(1)).max(1);
        count_max.min(bytes_max / average_bytes)
    }
}

/// Where to compact the log to, or `None` if it is short. `needed` is the lowest index that a live
/// follower still has to be sent; for a slow one no more than `lag_limit` entries are kept.
fn compact_index(
    truncated: LogIndex,
    applied: LogIndex,
    needed: LogIndex,
    limit: u64,
    lag_limit: u64,
) -> Option<LogIndex> {
    let count = applied.distance_from(truncated);
    if count <= limit {
        return None;
    }
    let least = LogIndex(applied.0.saturating_sub(lag_limit));
    let index = applied.min(LogIndex(needed.0.saturating_sub(1))).max(least);
    (index > truncated).then_some(index)
}

/// Larger entries count as several against `log_gc_settled_limit`. Otherwise each idle region could
/// keep many megabytes on the disk.
const SETTLED_ENTRY_BYTES: u64 = 8 << 10;

fn settled_bytes(context: &Context<'_>) -> u64 {
    context.config.log_gc_settled_limit.saturating_mul(SETTLED_ENTRY_BYTES)
}

impl Peer {
    /// Takes the size that the log from before a restart has on the disk.
    pub(super) fn estimate_stored_log(&mut self, engine: &dyn Engine) -> Result<(), ReadError> {
        let first = self.raft.storage().truncated_index().next();
        let end = self.raft.last_index().next();
        let range = keys::log_range(self.region.id(), first, end);
        let upper = range.upper.unwrap_or_default();
        self.log_gc.log_bytes = engine.approximate_size_bytes(Cf::Raft, &range.lower, &upper)?;
        Ok(())
    }

    /// The size of the log beyond what a region keeps even if no member lags.
    pub(crate) fn kept_log_bytes(&self, context: &Context<'_>) -> u64 {
        self.log_gc.log_bytes.saturating_sub(settled_bytes(context))
    }

    /// Whether a follower lacks so much of the log that nothing should depend on it yet.
    pub(super) fn is_far_behind(&self, follower: &ProgressStatus) -> bool {
        let truncated = self.raft.storage().truncated_index();
        let count = self.raft.last_index().distance_from(truncated);
        let lag_max = self.log_gc.count_limit(count, FAR_BEHIND_ENTRIES, FAR_BEHIND_BYTES);
        self.raft.commit_index().distance_from(follower.matched.max(truncated)) > lag_max.max(1)
    }

    /// Compacts what all members have, if this leader's log has grown much since the last time.
    pub(super) fn compact_grown_log(&mut self, context: &Context<'_>) {
        // The newest entries are still on their way, so twice the limit is needed for a compaction.
        let has_grown = u64::from(self.log_gc.grown_bytes) / 2 >= settled_bytes(context);
        if !has_grown || self.must_keep_log() {
            return;
        }
        self.log_gc.grown_bytes = 0;
        if let Some(index) = self.settled_index(context) {
            self.propose_compaction_to(index, context);
        }
    }

    /// Limits the entries in memory. A region in which nothing happens keeps none.
    pub(super) fn trim_unused_entry_cache(&mut self, context: &Context<'_>) {
        let idle = !std::mem::take(&mut self.log_gc.active);
        self.trim_entry_cache(if idle { 0 } else { context.entry_cache_bytes });
    }

    /// Drops entries that are written and applied, until no more than `keep_bytes` are cached.
    pub(super) fn trim_entry_cache(&mut self, keep_bytes: u64) {
        let written = self.raft.persisted_index();
        let done = self.apply.applied_index().min(written);
        self.raft.storage_mut().trim_cache(done, keep_bytes);
    }

    /// Whether the entry at `index` is neither compacted nor proposed for compaction here.
    pub(super) fn keeps_entry(&self, index: LogIndex) -> bool {
        index > self.raft.storage().truncated_index() && index > self.log_gc.proposed
    }

    /// The snapshots of a frozen region end at the entry that has frozen it, so its log must go on
    /// from there. A proposed boundary change may be the freeze.
    fn must_keep_log(&self) -> bool {
        self.is_merging() || self.is_changing_boundaries()
    }

    /// The last entry that every member has, if the entries up to it are enough for a compaction.
    fn settled_index(&self, context: &Context<'_>) -> Option<LogIndex> {
        let truncated = self.raft.storage().truncated_index();
        let count = self.apply.applied_index().distance_from(truncated);
        let count_max = context.config.log_gc_settled_limit;
        let limit = self.log_gc.count_limit(count, count_max, settled_bytes(context));
        if count <= limit {
            return None;
        }
        let common = self.index_on_all_members(context);
        (common.distance_from(truncated) > limit).then_some(common)
    }

    /// Proposes to compact what no member needs, or what costs more than it saves.
    pub(super) fn propose_compaction(&mut self, context: &Context<'_>) {
        if self.must_keep_log() {
            return;
        }
        if self.log_gc.is_after_snapshot && self.have_followers_caught_up(context) {
            self.log_gc.is_after_snapshot = false;
        }
        if let Some(index) = self.settled_index(context) {
            return self.propose_compaction_to(index, context);
        }
        let truncated = self.raft.storage().truncated_index();
        let applied = self.apply.applied_index();
        let limit = self.limit_for_absent(context);
        if applied.distance_from(truncated) <= limit {
            return;
        }
        let needed = self.index_needed_by_followers(context);
        let keeps_all = self.log_gc.is_after_snapshot
            && self.has_log_space(context.config.log_gc_total_bytes, context);
        let lag_limit = if keeps_all { u64::MAX } else { self.limit_for_lagging(context) };
        if let Some(index) = compact_index(truncated, applied, needed, limit, lag_limit) {
            self.propose_compaction_to(index, context);
        }
    }

    /// The number of entries that are kept for a member that receives none.
    fn limit_for_absent(&self, context: &Context<'_>) -> u64 {
        let bytes = match self.has_log_space(context.config.log_gc_total_bytes / 2, context) {
            true => self.snapshot_bytes(context.config).max(REGION_BYTES_MIN),
            false => settled_bytes(context),
        };
        // The entry that compacts the log must not call for the next compaction.
        self.entries_within(bytes, context.config).max(1)
    }

    /// The number of entries that are kept for a live follower.
    fn limit_for_lagging(&self, context: &Context<'_>) -> u64 {
        let config = context.config;
        let bytes = match self.has_log_space(config.log_gc_total_bytes, context) {
            true => self.snapshot_bytes(config).max(LAG_BYTES_MIN),
            false => REGION_BYTES_MIN,
        };
        self.entries_within(bytes, config).max(1).saturating_mul(config.log_gc_lag_factor)
    }

    fn entries_within(&self, bytes: u64, config: &Config) -> u64 {
        let count = self.apply.applied_index().distance_from(self.raft.storage().truncated_index());
        self.log_gc.count_limit(count, config.log_gc_count_limit, bytes)
    }

    /// A new leader has not measured its region yet, and its predecessor is often the absent one.
    /// A log with a split saves the snapshots of all parts.
    fn snapshot_bytes(&self, config: &Config) -> u64 {
        match self.size.is_unknown(config) || self.log_gc.has_split {
            true => config.region_max_bytes,
            false => self.size.approximate().bytes,
        }
    }

    /// Whether the store's logs are within `total_bytes`, and the disks of all members have space.
    fn has_log_space(&self, total_bytes: u64, context: &Context<'_>) -> bool {
        let others = self.region.others().map(|peer| context.reports.of(peer.store_id).disk);
        context.kept_log_bytes <= total_bytes
            && others.chain([context.disk]).all(|disk| disk == DiskUsage::Normal)
    }

    /// Whether no snapshot is under way, and the usual limit is ample for all live followers.
    fn have_followers_caught_up(&self, context: &Context<'_>) -> bool {
        let lag_max = self.limit_for_lagging(context) / 2;
        let truncated = self.raft.storage().truncated_index();
        self.followers().filter(|follower| self.is_receiving(follower, context)).all(|follower| {
            follower.state != ProgressState::Snapshot
                && follower.matched >= truncated
                && self.raft.last_index().distance_from(follower.matched) <= lag_max
        })
    }

    fn followers(&self) -> impl Iterator<Item = ProgressStatus> {
        let me = self.me().id;
        self.raft.status().progress.into_iter().filter(move |progress| progress.id.0 != me)
    }

    /// Whether a follower takes entries or a snapshot. One without disk space does not: the log
    /// that is kept for it would fill the disks of the others.
    fn is_receiving(&self, follower: &ProgressStatus, context: &Context<'_>) -> bool {
        let is_live = follower.state == ProgressState::Snapshot
            || self.is_live(follower.id.0.into(), context);
        is_live && !self.raft.is_suspended(follower.id)
    }

    fn propose_compaction_to(&mut self, index: LogIndex, context: &Context<'_>) {
        if index <= self.log_gc.proposed {
            return;
        }
        let Ok(term) = raft::Storage::term(self.raft.storage(), index) else { return };
        // If it cannot be proposed now, the next check tries again.
        if self.propose_command(Command::CompactLog { index, term }, context).is_ok() {
            self.log_gc.proposed = index;
        }
    }

    /// The highest applied index that every member has, except for the absent ones whose entries
    /// this leader has given up.
    fn index_on_all_members(&self, context: &Context<'_>) -> LogIndex {
        let applied = self.apply.applied_index();
        let counts = |follower: &ProgressStatus| {
            follower.matched >= self.log_gc.proposed || self.is_receiving(follower, context)
        };
        let others = self.followers().filter(counts).map(|follower| follower.matched);
        others.min().unwrap_or(applied).min(applied)
    }

    /// The lowest index that a live follower still has to be sent.
    fn index_needed_by_followers(&self, context: &Context<'_>) -> LogIndex {
        let live = self.followers().filter(|follower| self.is_receiving(follower, context));
        let needed = live.map(|p| match p.state {
            ProgressState::Snapshot => p.pending_snapshot.next(),
            ProgressState::Probe | ProgressState::Replicate => p.matched.next(),
        });
        needed.min().unwrap_or(self.apply.applied_index().next())
    }

    /// Deletes the entries that the applier has recorded as truncated.
    pub(super) fn delete_compacted(&mut self, out: &mut ReadyBuilder) {
        let Some((index, term)) = self.log_gc.compacted.take() else { return };
        let applied = self.apply.applied_index();
        let storage = self.raft.storage_mut();
        let before = applied.distance_from(storage.truncated_index());
        storage.truncate(index, term, &mut out.batch);
        self.log_gc.on_truncated(before, applied.distance_from(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compact(truncated: u64, applied: u64, needed: u64) -> Option<u64> {
        let [truncated, applied, needed] = [truncated, applied, needed].map(LogIndex);
        compact_index(truncated, applied, needed, 100, 400).map(|index| index.0)
    }

    #[test]
    fn a_short_log_is_left_alone() {
        assert_eq!(compact(5, 105, 106), None);
        assert_eq!(compact(5, 106, 107), Some(106));
    }

    #[test]
    fn entries_for_a_live_follower_are_kept_within_bounds() {
        assert_eq!(compact(5, 300, 51), Some(50));
        assert_eq!(compact(5, 300, 6), None, "it needs everything");
        assert_eq!(compact(5, 1000, 6), Some(600), "too far behind: a snapshot is cheaper");
    }

    #[test]
    fn large_entries_lower_the_limit() {
        let mut gc = LogGc::default();
        gc.on_appended(1000);
        assert_eq!(gc.count_limit(10, 4096, 5000), 50);
        gc.on_truncated(10, 5);
        assert_eq!(gc.count_limit(5, 4096, 5000), 50, "the average stays");
        assert_eq!(gc.count_limit(5, 20, 5000), 20);
    }
}
