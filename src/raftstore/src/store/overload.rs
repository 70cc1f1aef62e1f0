//! What a store does when its disk or its applier cannot keep up.
//!
//! # Log writes that do not complete
//! A leader whose disk does not respond still sends heartbeats, and the others may even commit its
//! entries, but it applies nothing and answers nobody. So when a log write has been under way for
//! an election timeout and none was completed, the store does not campaign until one is, and
//! transfers the leadership of every region whose entries the others have committed without this
//! store. Where they have not, because their disks hang too or one of them is down, they could not
//! elect a leader either, and a transfer would only interrupt reads. Leaders that wait for no write
//! serve reads, and follow with their next entry. Time counts in ticks: ticks missed during a pause
//! of the process do not count.
//!
//! # An applier that hangs
//! If the applier has entries and reports nothing for an election timeout, the store does not
//! campaign either, and tells the other stores. After a second timeout the leaders that wait for it
//! transfer their leadership. By then they know which other stores hang on the same entries.
//! A store that was stalled a moment ago is probably as busy as this one, and is passed over unless
//! the stall here lasts much longer: else overload would move leaderships in a circle.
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

use super::state::{Drain, Store};
use crate::planted::{Bug, planted};
use crate::status::DropReason;
use crate::store_reports::DiskUsage;

/// Election timeouts after the end of its stall in which a store counts as busy.
const BUSY_TIMEOUTS: u64 = 4;

/// Election timeouts without a result of the applier after which a busy store is the better leader.
const LONG_STALL_TIMEOUTS: u64 = 16;

impl Store {
    /// Whether leaders have to leave this store, all or those that wait for the disk.
    pub(super) fn gives_leaders_up(&self) -> bool {
        let stalled = self.env.log_stalled || self.apply_stalled_ticks() >= self.apply_ticks_max();
        self.drain != Drain::No || (stalled && !planted(Bug::StalledStoreLeads))
    }

    /// Notices whether log writes complete in time. To be called before peers are ticked.
    pub(super) fn check_log_writes(&mut self) {
        let stalled_ticks = self.log_writes.stalled_ticks(self.env.clock.count());
        let stalled = stalled_ticks >= u64::from(self.env.config.election_timeout_ticks);
        let was_stalled = std::mem::replace(&mut self.env.log_stalled, stalled);
        if stalled && !was_stalled {
            self.visit_awake_peers();
        }
    }

    /// Notices whether the applier makes progress. To be called before peers are ticked.
    pub(super) fn check_applier(&mut self) {
        if self.peers.unapplied_bytes() == 0 {
            self.apply_awaited_since = None;
        }
        let ticks = self.apply_stalled_ticks();
        self.env.apply_stalled = ticks >= u64::from(self.env.config.election_timeout_ticks);
        if ticks == self.apply_ticks_max() {
            self.visit_awake_peers();
        }
    }

    fn apply_stalled_ticks(&self) -> u64 {
        self.apply_awaited_since.map_or(0, |since| self.env.clock.count() - since)
    }

    /// Stores that were stalled after this tick do not take over from a stalled applier.
    pub(super) fn busy_after_tick(&self) -> u64 {
        let timeout = u64::from(self.env.config.election_timeout_ticks);
        let is_long = self.apply_stalled_ticks() >= LONG_STALL_TIMEOUTS * timeout;
        self.env.clock.count().saturating_sub(if is_long { 0 } else { BUSY_TIMEOUTS * timeout })
    }

    /// For how long leaders wait for the applier.
    fn apply_ticks_max(&self) -> u64 {
        2 * u64::from(self.env.config.election_timeout_ticks)
    }

    /// Where many regions are active, their next visits may be far away.
    fn visit_awake_peers(&mut self) {
        let awake: Vec<RegionId> = self.activity.awake().collect();
        awake.into_iter().for_each(|region| self.activity.visit_next_tick(region));
    }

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
