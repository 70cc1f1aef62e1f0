//! The reports of the surviving stores by region, and whether a region can elect a leader.

use std::collections::{BTreeMap, BTreeSet};

use proto::flotillapb::{RegionPeer, SurvivingPeer, SurvivorReport};
use proto::metapb::{Peer, Region};

use crate::membership::{has_majority, is_voter};

pub(super) fn version(region: &Region) -> u64 {
    region.region_epoch.unwrap_or_default().version
}

fn conf_ver(region: &Region) -> u64 {
    region.region_epoch.unwrap_or_default().conf_ver
}

/// A peer on a surviving store.
#[derive(Clone, Copy)]
pub(super) struct Survivor<'a> {
    pub(super) store: u64,
    pub(super) region: &'a Region,
    pub(super) peer: &'a SurvivingPeer,
}

impl<'a> Survivor<'a> {
    pub(super) fn id(self) -> RegionPeer {
        RegionPeer { region_id: self.region.id, peer_id: self.peer.peer_id }
    }

    pub(super) fn has_data(self) -> bool {
        !self.region.peers.is_empty()
    }

    /// The versions of the region of which it has the data, applied or in its log. All of them were
    /// committed.
    pub(super) fn versions(self) -> impl Iterator<Item = &'a Region> {
        self.has_data().then_some(self.region).into_iter().chain(&self.peer.later)
    }

    /// Orders the logs of one region as an election does.
    pub(super) fn log_end(self) -> (u64, u64) {
        (self.peer.last_term, self.peer.last_index)
    }

    /// Whether `known` is its region after its removal.
    pub(super) fn is_removed_in(self, known: &Region) -> bool {
        known.id == self.region.id
            && conf_ver(known) >= conf_ver(self.region)
            && known.peers.iter().all(|member| member.id != self.peer.peer_id)
    }
}

#[derive(Default)]
pub(super) struct Survivors<'a> {
    pub(super) stores: BTreeSet<u64>,
    /// The peers, by region id and store id.
    peers: BTreeMap<(u64, u64), Survivor<'a>>,
    /// The id of the last destroyed peer, by region id and store id.
    tombstones: BTreeMap<(u64, u64), u64>,
}

impl<'a> Survivors<'a> {
    pub(super) fn of(reports: &'a [SurvivorReport]) -> Self {
        let mut all = Survivors::default();
        for report in reports {
            let store = report.store_id;
            all.stores.insert(store);
            for peer in &report.peers {
                let Some(region) = &peer.region else { continue };
                all.peers.insert((region.id, store), Survivor { store, region, peer });
            }
            let tombstones = report.tombstones.iter();
            all.tombstones.extend(tombstones.map(|last| ((last.region_id, store), last.peer_id)));
        }
        all
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Survivor<'a>> {
        self.peers.values().copied()
    }

    /// The peers of a region that have data.
    pub(super) fn of_region(&self, id: u64) -> impl Iterator<Item = Survivor<'a>> {
        let peers = self.peers.range((id, 0)..=(id, u64::MAX));
        peers.map(|(_, survivor)| *survivor).filter(|survivor| survivor.has_data())
    }

    /// For each region the peer that has applied the most, by start key.
    pub(super) fn newest(&self) -> Vec<Survivor<'a>> {
        let ids: BTreeSet<u64> = self.iter().map(|survivor| survivor.region.id).collect();
        let epoch = |survivor: &Survivor<'_>| (version(survivor.region), conf_ver(survivor.region));
        let mut newest: Vec<_> =
            ids.into_iter().filter_map(|id| self.of_region(id).max_by_key(epoch)).collect();
        newest.sort_by_key(|survivor| &survivor.region.start_key);
        newest
    }

    /// Whether a peer of the region can win an election and commit. Each campaigns with the
    /// membership that it has applied itself.
    pub(super) fn can_elect(&self, id: u64) -> bool {
        let wins = |candidate: Survivor<'_>| {
            let mut members = candidate.region.peers.iter();
            members.any(|member| member.id == candidate.peer.peer_id && is_voter(member))
                && !candidate.peer.has_lost_entries
                && has_majority(candidate.region, |voter| {
                    self.would_vote(voter, candidate) && self.can_follow(voter, candidate)
                })
        };
        self.of_region(id).any(wins) && self.of_region(id).any(|survivor| !survivor.peer.is_damaged)
    }

    /// A frozen region makes no snapshots, so a voter that is still behind stays there.
    fn can_follow(&self, voter: &Peer, leader: Survivor<'_>) -> bool {
        let there = self.peers.get(&(leader.region.id, voter.store_id));
        leader.peer.merge_target.is_none()
            || there.is_some_and(|there| there.peer.last_index >= leader.peer.applied_index)
    }

    fn would_vote(&self, voter: &Peer, candidate: Survivor<'_>) -> bool {
        let place = (candidate.region.id, voter.store_id);
        match self.peers.get(&place) {
            Some(there) if there.peer.peer_id == voter.id => {
                !there.peer.has_lost_entries && there.log_end() <= candidate.log_end()
            }
            // The vote request creates the peer, unless it was removed.
            Some(there) => there.peer.peer_id < voter.id,
            None => {
                self.stores.contains(&voter.store_id)
                    && self.tombstones.get(&place).is_none_or(|last| *last < voter.id)
            }
        }
    }
}
