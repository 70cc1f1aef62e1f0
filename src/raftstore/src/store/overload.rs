//! What a store does when entries arrive faster than it can store and apply them.
//!
//! # Entries that are not applied
//! A follower acknowledges entries when they are durable. If it applies more slowly than others
//! commit, the entries in between stay in memory. Above `unapplied_bytes_max` the followers here
//! defer acknowledgements, which stops the leaders' appends at their limit in flight; heartbeats
//! and elections go on. An exception are merges that wait for a source region: what the applier
//! waits for has yet to arrive.
//!
//! The limit in flight is for one region, so many regions can still send more than a store can
//! hold, whether it applies or writes slowly. Above twice `unapplied_bytes_max` appends are
//! dropped, as a network may do; the leaders send them again later. Empty appends are dropped too:
//! a rejection would make the leader repeat its entries with every heartbeat.
//!
//! # A full disk
//! The leader decides what a store without space receives (`peer/full_disks.rs`).

use std::collections::VecDeque;

use proto::ids::RegionId;
use raft::{Entry, LogIndex};

use super::Store;
use crate::apply::ApplyTask;
use crate::status::DropReason;
use crate::store_reports::DiskUsage;

/// The entries of one region that the applier was given and has not reported as applied.
#[derive(Debug, Default)]
pub(super) struct UnappliedEntries {
    /// Last index and size of the entries that were given together, oldest first.
    batches: VecDeque<(LogIndex, u64)>,
}

impl UnappliedEntries {
    /// Adds the entries in tasks for the applier. Returns their size.
    pub(super) fn add(&mut self, tasks: &[ApplyTask]) -> u64 {
        let mut added = 0;
        for task in tasks {
            if let ApplyTask::Committed { entries, .. } = task
                && let Some(last) = entries.last()
            {
                let bytes = entries.iter().map(Entry::size_bytes).sum();
                self.batches.push_back((last.index, bytes));
                added += bytes;
            }
        }
        added
    }

    /// Removes what is applied with the entry at `applied`. Returns its size.
    pub(super) fn remove_to(&mut self, applied: LogIndex) -> u64 {
        let mut removed = 0;
        while let Some((last, bytes)) = self.batches.front()
            && *last <= applied
        {
            removed += bytes;
            self.batches.pop_front();
        }
        removed
    }

    pub(super) fn bytes(&self) -> u64 {
        self.batches.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl Store {
    /// Divides the memory for applied entries among the regions that are not idle.
    pub(super) fn share_entry_cache(&mut self) {
        let config = &self.env.config;
        let active = self.active_count();
        let share = config.entry_caches_bytes_max / active.max(1);
        self.env.entry_cache_bytes = share.min(config.entry_cache_bytes_max) as u64;
    }

    pub(super) fn on_disk_usage(&mut self, usage: DiskUsage) {
        if std::mem::replace(&mut self.env.disk, usage) != usage {
            self.review_leaders_with_peer_on(&[self.env.config.store_id]);
        }
    }

    /// Refuses entries for a peer that lags while the disk is exhausted. The last space is kept for
    /// the peers that have all entries up to their leader's `commit`: these are a majority, so
    /// deletions go on.
    pub(super) fn admit_catch_up(
        &self,
        region: RegionId,
        commit: LogIndex,
    ) -> Result<(), DropReason> {
        let lags = || self.peers.get(region).is_some_and(|peer| !peer.has_log_up_to(commit));
        if self.env.disk == DiskUsage::Exhausted && lags() {
            return Err(DropReason::DiskFull);
        }
        Ok(())
    }

    /// Counts the entries of an append from another store, unless too many are in memory.
    pub(super) fn admit_append(&mut self, bytes: usize) -> Result<(), DropReason> {
        let unapplied =
            if self.merges.awaited.is_empty() { self.peers.unapplied_bytes() } else { 0 };
        let held = unapplied + self.log_writes.received_bytes();
        if held / 2 > self.env.config.unapplied_bytes_max {
            return Err(DropReason::NoMemory);
        }
        self.log_writes.on_received(bytes as u64);
        Ok(())
    }

    /// Notices whether the applier keeps up.
    pub(super) fn check_unapplied(&mut self) {
        self.env.apply_full = self.peers.unapplied_bytes() > self.env.config.unapplied_bytes_max
            && self.merges.awaited.is_empty();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_count_until_all_that_came_with_them_are_applied() {
        let task = |indexes: std::ops::Range<u64>| ApplyTask::Committed {
            region: 2.into(),
            entries: indexes.map(|i| Entry { index: LogIndex(i), ..Entry::default() }).collect(),
            proposals: Vec::new(),
        };
        let mut unapplied = UnappliedEntries::default();
        let size = Entry::default().size_bytes();
        assert_eq!(unapplied.add(&[task(6..8), task(8..9)]), 3 * size);
        assert_eq!(unapplied.remove_to(LogIndex(6)), 0);
        assert_eq!(unapplied.remove_to(LogIndex(7)), 2 * size);
        assert_eq!(unapplied.bytes(), size);
        assert_eq!(unapplied.remove_to(LogIndex(20)), size, "a snapshot may skip entries");
    }
}
