//! Checks of hibernated regions: the loss of the leader's store wakes them, and they hibernate only
//! when all peers are up to date.

use super::Cluster;
use crate::coverage::Change;
use crate::invariants::Failure;
use crate::layout::store_index;
use raftstore::{DiskUsage, RegionStatus};
use std::collections::BTreeMap;

/// Election timeouts within which a hibernated peer must notice a reason to wake.
const WAKE_ELECTIONS_MAX: u64 = 8;

impl Cluster {
    /// Counts regions that hibernated or woke since the last call.
    pub fn track_hibernation(&mut self) {
        for store in 0..self.store_count {
            let Some(running) = &self.processes[store].running else { continue };
            let status = running.store.status();
            let seen = (status.hibernated, status.counters.wakes);
            let before = std::mem::replace(&mut self.processes[store].hibernation, seen);
            if seen != before {
                self.counts.hibernations += (seen.0.saturating_sub(before.0)) as u64;
                self.record_change(Change::Hibernate);
            }
        }
    }

    /// The failure of a store must wake the peers that it leads.
    pub fn check_hibernated_peers(&self) -> Result<(), Failure> {
        let timeout = self.config.election_timeout().times(WAKE_ELECTIONS_MAX);
        let now = self.now();
        let long = |store: usize| now.saturating_sub(self.processes[store].state_since) > timeout;
        for store in
            (0..self.store_count).filter(|store| !self.processes[*store].paused && long(*store))
        {
            for status in self.statuses(store) {
                let leader = status.raft.leader.filter(|_| status.hibernating);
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
                        "region {} is still hibernated on store {}, though its leader's store {} \
                         is down",
                        store + 1,
                        status.region.id,
                        peer_store + 1
                    );
                    return Err(Failure::new("I14 failed stores wake regions", what));
                }
            }
        }
        Ok(())
    }

    /// A leader may hibernate only when all reachable peers have all entries, since nothing else
    /// would send them. A store that restarts asks for missing entries itself, and one with a full
    /// disk gets none.
    pub fn check_lagging_peers(&mut self) -> Result<(), Failure> {
        let now = self.now();
        let timeout = self.config.election_timeout().times(WAKE_ELECTIONS_MAX);
        let mut behind = BTreeMap::new();
        for store in 0..self.store_count {
            let hibernations = |status: &RegionStatus| {
                status.hibernating && status.raft.role == raft::Role::Leader
            };
            for status in self.statuses(store).into_iter().filter(hibernations) {
                let region = status.region.id;
                for peer_store in
                    Self::stores_of(&status.region).filter(|peer_store| *peer_store != store)
                {
                    if self.are_connected(store, peer_store)
                        && self.lacks_entries(peer_store, &status)
                        && !self.has_full_disk(peer_store)
                    {
                        let since = self.lagging_since.get(&(region, peer_store)).copied();
                        behind.insert((region, peer_store), since.unwrap_or(now));
                    }
                }
            }
        }
        self.lagging_since = behind;
        let late =
            self.lagging_since.iter().find(|(_, since)| now.saturating_sub(**since) > timeout);
        match late {
            None => Ok(()),
            Some(((region, peer_store), _)) => {
                let what = format!(
                    "region {region} is hibernated, though its peer on store {} is running and \
                     lacks entries",
                    peer_store + 1
                );
                Err(Failure::new("I14 regions hibernate only when replicated", what))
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

    fn lacks_entries(&self, store: usize, leader: &RegionStatus) -> bool {
        let there = self.status(store, leader.region.id).map(|status| status.raft.last_index);
        there.is_none_or(|last| last < leader.raft.last_index)
    }
}
