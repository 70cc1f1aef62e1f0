//! Checks of peers without ticks: none misses a reason to get them, and all come to rest.

use super::Cluster;
use crate::coverage::Change;
use crate::invariants::Failure;
use crate::layout::store_index;
use raft::LogIndex;
use raftstore::{DiskUsage, ReadMode, RegionStatus};
use std::collections::BTreeMap;

/// Election timeouts within which a peer must notice a reason to get ticks.
const WAKE_ELECTIONS_MAX: u64 = 8;

impl Cluster {
    /// Counts regions that have become idle or active since the last call.
    pub fn track_idle_regions(&mut self) {
        for store in 0..self.store_count {
            let Some(running) = &self.processes[store].running else { continue };
            let seen = running.store.idle_count();
            let before = std::mem::replace(&mut self.processes[store].idle_peers, seen);
            if seen != before {
                self.counts.became_idle += seen.saturating_sub(before) as u64;
                self.record_change(Change::Idle);
            }
        }
    }

    /// Whether a region's followers are bound and none of its peers gets ticks. A region that has
    /// ended counts too, and so does one that cannot bind all its followers.
    pub fn is_at_rest(&self, region: u64) -> bool {
        let Some(region) = self.regions().into_iter().find(|live| live.id == region) else {
            return true;
        };
        let stores = || Self::stores_of(&region).filter(|store| self.processes[*store].is_up());
        let Some(leader) = self.leader_of(region.id) else { return false };
        // The shortest of mixed leases end before the answer to a ping has arrived.
        let expects_lease = self.store_config.reads == ReadMode::Lease && !self.config.mixed_leases;
        let rests = |store| {
            let status = self.status(store, region.id);
            status.is_some_and(|status| !status.ticked && (status.bound || store == leader))
        };
        stores().all(rests) && (!expects_lease || self.has_lease(leader, region.id))
    }

    /// The failure of a store must start the ticks of the peers that it leads.
    pub fn check_leaderless_peers(&self) -> Result<(), Failure> {
        let timeout = self.config.election_timeout().times(WAKE_ELECTIONS_MAX);
        let now = self.now();
        let long = |store: usize| now.saturating_sub(self.processes[store].state_since) > timeout;
        for store in
            (0..self.store_count).filter(|store| !self.processes[*store].paused && long(*store))
        {
            for status in self.statuses(store) {
                let leader = status.raft.leader.filter(|_| !status.ticked);
                let peer_store = status
                    .region
                    .peers
                    .iter()
                    .find(|peer| leader.is_some_and(|id| id.0 == peer.id));
                let Some(peer_store) = peer_store.map(|peer| store_index(peer.store_id)) else {
                    continue;
                };
                if peer_store != store && !self.processes[peer_store].is_up() && long(peer_store) {
                    let what = format!(
                        "region {} still gets no ticks on store {}, though its leader's store {} \
                         is down",
                        status.region.id,
                        store + 1,
                        peer_store + 1
                    );
                    return Err(Failure::new("I14 failed stores wake regions", what));
                }
            }
        }
        Ok(())
    }

    /// A leader may get no ticks only when all reachable peers have all entries, since nothing else
    /// would send them. A store with a full disk gets none.
    pub fn check_lagging_peers(&mut self) -> Result<(), Failure> {
        let now = self.now();
        let timeout = self.config.election_timeout().times(WAKE_ELECTIONS_MAX);
        let mut behind = BTreeMap::new();
        for store in 0..self.store_count {
            let rests =
                |status: &RegionStatus| !status.ticked && status.raft.role == raft::Role::Leader;
            for status in self.statuses(store).into_iter().filter(rests) {
                let region = status.region.id;
                for peer_store in
                    Self::stores_of(&status.region).filter(|peer_store| *peer_store != store)
                {
                    // Entries are always in flight in a busy region, so the same one must be
                    // missing.
                    let known = self.lagging_since.get(&(region, peer_store)).copied();
                    let (index, since) = known.unwrap_or((status.raft.last_index, now));
                    if self.are_connected(store, peer_store)
                        && self.lacks_entries(peer_store, region, index.min(status.raft.last_index))
                        && !self.has_full_disk(peer_store)
                    {
                        behind.insert((region, peer_store), (index, since));
                    }
                }
            }
        }
        self.lagging_since = behind;
        let late =
            self.lagging_since.iter().find(|(_, (_, since))| now.saturating_sub(*since) > timeout);
        match late {
            None => Ok(()),
            Some(((region, peer_store), _)) => {
                let what = format!(
                    "region {region} gets no ticks, though its peer on store {} is running and \
                     lacks entries",
                    peer_store + 1
                );
                Err(Failure::new("I14 leaders rest only when replicated", what))
            }
        }
    }

    /// Whether two stores are running and can exchange messages.
    fn are_connected(&self, one: usize, other: usize) -> bool {
        let runs = |store: usize| self.processes[store].is_up() && !self.processes[store].paused;
        let passes = |from: usize, to: usize| {
            !self.network.is_cut(from, to) && !self.network.is_clogged(from, to, self.now())
        };
        runs(one) && runs(other) && passes(one, other) && passes(other, one)
    }

    fn has_full_disk(&self, store: usize) -> bool {
        let running = self.processes[store].running.as_ref();
        running.is_some_and(|running| running.store.status().disk >= DiskUsage::Full)
    }

    fn lacks_entries(&self, store: usize, region: u64, index: LogIndex) -> bool {
        let there = self.status(store, region).map(|status| status.raft.last_index);
        there.is_none_or(|last| last < index)
    }
}
