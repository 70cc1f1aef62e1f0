//! Log compaction: when it is proposed, and what follows when it is applied.
//!
//! The leader checks its log now and then.
//! - Entries that every member has are compacted as soon as there are a few, or fewer large
//!   ones: so most of them are deleted while they are still in the engine's memory, and are never
//!   written to a file.
//! - When more than the limit has been applied since the start of the log, it is compacted up to
//!   what every live follower has. For a slow follower no more than `log_gc_lag_factor` times the
//!   limit are kept; it gets a snapshot.
//!
//! The command goes through the log, so all peers truncate at the same entry. Each applier records
//! the truncated position with its data, and only then are the entries deleted.

use raft::{LogIndex, ProgressState};

use super::state::{Context, Peer, compact_index};
use crate::command::Command;
use crate::ready::ReadyBuilder;

/// Larger entries count as several against `log_gc_settled_limit`. Otherwise each idle region could
/// keep `log_gc_bytes_limit` on the disk.
const SETTLED_ENTRY_BYTES: u64 = 8 << 10;

impl Peer {
    /// A tick has passed at the leader.
    pub(super) fn tick_log_gc(&mut self, context: &Context<'_>) {
        let period = u64::from(context.config.log_gc_ticks);
        if context.tick.wrapping_add(self.region.id().get()).is_multiple_of(period) {
            self.propose_compaction(context);
        }
    }

    /// Limits the entries in memory. A region in which nothing happens keeps none.
    pub(super) fn trim_entry_cache(&mut self, context: &Context<'_>) {
        let check = context.tick.is_multiple_of(u64::from(context.config.log_gc_ticks));
        let idle = check && !self.log.gc.take_active();
        let keep_bytes = if idle { 0 } else { context.entry_cache_bytes };
        let written = self.raft.persisted_index();
        let done = self.apply.applied_index().min(written);
        self.raft.storage_mut().trim_cache(done, keep_bytes);
    }

    /// Whether the entry at `index` is neither compacted nor proposed for compaction here.
    pub(super) fn keeps_entry(&self, index: LogIndex) -> bool {
        index > self.raft.storage().truncated_index() && !self.log.gc.is_proposed(index)
    }

    fn propose_compaction(&mut self, context: &Context<'_>) {
        // The snapshots of a frozen region end at the entry that has frozen it, so its log must go
        // on from there. A proposed boundary change may be the freeze.
        if self.is_merging() || self.is_changing_boundaries() {
            return;
        }
        let truncated = self.raft.storage().truncated_index();
        let applied = self.apply.applied_index();
        let count = applied.distance_from(truncated);
        let config = context.config;
        let settled = config.log_gc_settled_limit;
        let settled =
            self.log.gc.count_limit(count, settled, settled.saturating_mul(SETTLED_ENTRY_BYTES));
        if count > settled {
            let common = self.index_on_all_members();
            if common.distance_from(truncated) > settled {
                return self.propose_compaction_to(common, context);
            }
        }
        let limit =
            self.log.gc.count_limit(count, config.log_gc_count_limit, config.log_gc_bytes_limit);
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
        if self.log.gc.is_proposed(index) {
            return;
        }
        let Ok(term) = raft::Storage::term(self.raft.storage(), index) else { return };
        // If it cannot be proposed now, the next check tries again.
        if self.propose_command(Command::CompactLog { index, term }, context).is_ok() {
            self.log.gc.on_proposed(index);
        }
    }

    /// The highest applied index that every member has, live or not.
    fn index_on_all_members(&self) -> LogIndex {
        let (me, applied) = (self.region.me().id, self.apply.applied_index());
        let progress = self.raft.status().progress;
        let others = progress.iter().filter(|p| p.id.0 != me).map(|p| p.matched);
        others.min().unwrap_or(applied).min(applied)
    }

    /// The lowest index that a live follower still has to be sent.
    fn index_needed_by_followers(&self) -> LogIndex {
        let me = self.region.me().id;
        let progress = self.raft.status().progress;
        let live = progress.iter().filter(|p| p.id.0 != me && p.recent_active);
        // One without disk space would make the log take that of the others.
        let live = live.filter(|p| !self.raft.is_suspended(p.id));
        let needed = live.map(|p| match p.state {
            ProgressState::Snapshot => p.pending_snapshot.next(),
            ProgressState::Probe | ProgressState::Replicate => p.matched.next(),
        });
        needed.min().unwrap_or(self.apply.applied_index().next())
    }

    /// Deletes the entries that the applier has recorded as truncated.
    pub(super) fn delete_compacted(&mut self, out: &mut ReadyBuilder) {
        let Some((index, term)) = self.log.gc.take_compacted() else { return };
        let applied = self.apply.applied_index();
        let storage = self.raft.storage_mut();
        let before = applied.distance_from(storage.truncated_index());
        storage.truncate(index, term, &mut out.batch);
        self.log.gc.on_truncated(before, applied.distance_from(index));
    }
}
