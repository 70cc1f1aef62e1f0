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
//! See `peer/full_disks.rs`.

use proto::ids::{RegionId, StoreId};
use raft::LogIndex;

use super::state::Store;
use crate::status::DropReason;
use crate::store_reports::DiskUsage;

impl Store {
    /// Divides the memory for applied entries among the regions that do not hibernate.
    pub(super) fn share_entry_cache(&mut self) {
        let config = &self.env.config;
        let share = config.entry_caches_bytes_max / self.activity.awake().len().max(1);
        self.env.entry_cache_bytes = share.min(config.entry_cache_bytes_max) as u64;
    }

    pub(super) fn on_disk_usage(&mut self, usage: DiskUsage) {
        if std::mem::replace(&mut self.env.disk, usage) != usage {
            self.wake_leaders_with_peer_on(self.env.config.store_id);
        }
    }

    /// The disk usage of `store` has changed. Leaders act on it with their next tick; refused
    /// writes would not wake a hibernated one.
    pub(super) fn wake_leaders_with_peer_on(&mut self, store: StoreId) {
        let affected = self.peers.iter().filter(|(_, peer)| {
            peer.is_leader() && peer.region().peers.iter().any(|p| p.store_id == store.get())
        });
        for region in affected.map(|(region, _)| region).collect::<Vec<_>>() {
            self.with_peer(region, |peer, _| peer.stay_awake());
        }
    }

    /// Keeps the last disk space for the peers that have all entries up to their leader's `commit`.
    /// These are a majority, so deletions go on.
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
