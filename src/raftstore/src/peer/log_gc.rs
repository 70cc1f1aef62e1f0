//! Log compaction: when it is proposed, and what follows when it is applied.
//!
//! The leader checks its log now and then.
//! - Entries that every member has are compacted as soon as there are a few, or fewer large
//!   ones: so most of them are deleted while they are still in the engine's memory, and are never
//!   written to a file. Large entries would fill that memory between two checks, so growth of the
//!   log causes a check too.
//! - When more than the limit has been applied since the start of the log, it is compacted up to
//!   what every live follower has. For a slow follower no more than `log_gc_lag_factor` times the
//!   limit are kept; it gets a snapshot.
//!
//! The command goes through the log, so all peers truncate at the same entry. Each applier records
//! the truncated position with its data, and only then are the entries deleted.

use raft::{LogIndex, ProgressState, Term};

use super::{Context, Peer};
use crate::command::Command;
use crate::config::LOG_GC_BYTES_LIMIT;
use crate::ready::ReadyBuilder;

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
    /// The position last proposed, which is not proposed again.
    proposed: LogIndex,
    /// The position that the applier has recorded as truncated. The next log write deletes the
    /// entries up to it.
    compacted: Option<(LogIndex, Term)>,
}

impl LogGc {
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
    }

    pub(super) fn has_compacted(&self) -> bool {
        self.compacted.is_some()
    }

    /// The log was truncated: of `before` entries `after` are left.
    fn on_truncated(&mut self, before: u64, after: u64) {
        self.log_bytes = self.log_bytes * after / before.max(1);
    }

    /// The limit in entries for a log of `count` applied entries. The limit in bytes counts with
    /// the average entry size.
    fn count_limit(&self, count: u64, count_max: u64, bytes_max: u64) -> u64 {
        let average_bytes = (self.log_bytes / count.max(1)).max(1);
        count_max.min(bytes_max / average_bytes)
    }
}

/// Where to compact the log to, or `None` if it is short. `needed` is the lowest index that a live
/// follower still has to be sent; for a slow one no more than `lag_factor` times the limit are
/// kept.
fn compact_index(
    truncated: LogIndex,
    applied: LogIndex,
    needed: LogIndex,
    limit: u64,
    lag_factor: u64,
) -> Option<LogIndex> {
    let count = applied.distance_from(truncated);
    if count <= limit {
        return None;
    }
    let least = LogIndex(applied.0.saturating_sub(limit.saturating_mul(lag_factor)));
    let index = applied.min(LogIndex(needed.0.saturating_sub(1))).max(least);
    (index > truncated).then_some(index)
}

/// Larger entries count as several against `log_gc_settled_limit`. Otherwise each idle region could
/// keep `LOG_GC_BYTES_LIMIT` on the disk.
const SETTLED_ENTRY_BYTES: u64 = 8 << 10;

fn settled_bytes(context: &Context<'_>) -> u64 {
    context.config.log_gc_settled_limit.saturating_mul(SETTLED_ENTRY_BYTES)
}

impl Peer {
    /// Checks every `log_gc_ticks` whether this leader's log can be compacted.
    pub(super) fn tick_log_gc(&mut self, context: &Context<'_>) {
        let period = u64::from(context.config.log_gc_ticks);
        if context.tick.wrapping_add(self.region.id().get()).is_multiple_of(period) {
            self.propose_compaction(context);
        }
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
    pub(super) fn tick_entry_cache(&mut self, context: &Context<'_>) {
        let check = context.tick.is_multiple_of(u64::from(context.config.log_gc_ticks));
        let idle = check && !std::mem::take(&mut self.log_gc.active);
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
        let common = self.index_on_all_members();
        (common.distance_from(truncated) > limit).then_some(common)
    }

    fn propose_compaction(&mut self, context: &Context<'_>) {
        if self.must_keep_log() {
            return;
        }
        if let Some(index) = self.settled_index(context) {
            return self.propose_compaction_to(index, context);
        }
        let truncated = self.raft.storage().truncated_index();
        let applied = self.apply.applied_index();
        let count = applied.distance_from(truncated);
        let config = context.config;
        let limit = self.log_gc.count_limit(count, config.log_gc_count_limit, LOG_GC_BYTES_LIMIT);
        if count <= limit {
            return;
        }
        let needed = self.index_needed_by_followers();
        let index = compact_index(truncated, applied, needed, limit, config.log_gc_lag_factor);
        if let Some(index) = index {
            self.propose_compaction_to(index, context);
        }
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

    /// The highest applied index that every member has, live or not.
    fn index_on_all_members(&self) -> LogIndex {
        let me = self.me().id;
        let applied = self.apply.applied_index();
        let progress = self.raft.status().progress;
        let others = progress.iter().filter(|p| p.id.0 != me).map(|p| p.matched);
        others.min().unwrap_or(applied).min(applied)
    }

    /// The lowest index that a live follower still has to be sent.
    fn index_needed_by_followers(&self) -> LogIndex {
        let me = self.me().id;
        let progress = self.raft.status().progress;
        let live = progress.iter().filter(|p| p.id.0 != me && p.recent_active);
        // A follower without disk space does not count: the log that is kept for it would fill the
        // disks of the others.
        let live = live.filter(|p| !self.raft.is_suspended(p.id));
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
        compact_index(truncated, applied, needed, 100, 4).map(|index| index.0)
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
