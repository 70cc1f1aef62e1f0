//! What the stores and the scheduler say of the cluster, for `status` and `doctor`.

use std::collections::{BTreeMap, BTreeSet};

use admin::text;
use client::{ClusterStatus, StoreRow};
use proto::flotillapb::{Operator, RegionStatus, RegionView, StoreLife, StoreView};

use crate::silent_peers::{describe, lost_entries, silent_peers};

/// The cluster as the scheduler knows it.
#[derive(Debug, Default)]
pub struct SchedulerView {
    /// The schedulers.
    pub members: Vec<proto::pdpb::Member>,
    /// The stores, by id.
    pub stores: BTreeMap<u64, StoreView>,
    /// The regions, in key order.
    pub regions: Vec<RegionView>,
    /// The running operators.
    pub operators: Vec<Operator>,
    /// The splits, merges and moves that do not succeed.
    pub stuck_work: Vec<proto::flotillapb::StuckWork>,
    /// What to do if the scheduler has lost the records of the stores' cluster; otherwise empty.
    pub recovery_advice: String,
    /// Whether the cluster is closed until `init --from` has ended.
    pub awaits_restore: bool,
}

/// The servers' own answers, beside the scheduler's view of them.
pub struct Summary {
    /// What each server has answered.
    pub status: ClusterStatus,
    /// What the leading scheduler knows.
    pub scheduler: SchedulerView,
}

impl Summary {
    /// The scheduler's view of a store; empty if it does not know the store.
    pub fn view(&self, row: &StoreRow) -> StoreView {
        self.scheduler.stores.get(&row.store.id).cloned().unwrap_or_default()
    }

    pub(crate) fn damaged_peers(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let answers = self.status.stores.iter().filter_map(|row| row.answer.as_ref().ok());
        for status in answers.flat_map(|answer| &answer.regions) {
            if let (Some(damage), Some(region)) = (&status.damage, &status.region) {
                let store = status.peer.map_or(0, |peer| peer.store_id);
                let what = text::damage(damage);
                problems.push(format!("region {} on store {store}: {what}", region.id));
            }
        }
        problems
    }

    /// Regions with fewer working copies than they should have, with the scheduler's reasons.
    pub(crate) fn lacking_copies(&self) -> Vec<String> {
        let lacking = self.scheduler.regions.iter().filter(|view| view.lacks_copies);
        let problem = |view: &RegionView| {
            let id = view.region.as_ref().map_or(0, |region| region.id);
            format!("region {id} has {}", view.placement)
        };
        lacking.map(problem).collect()
    }

    /// Peers that do not follow although their stores answer: of the others, the stores are
    /// reported.
    pub(crate) fn silent_peers(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut named = BTreeSet::new();
        for view in &self.scheduler.regions {
            let region_id = view.region.as_ref().map_or(0, |region| region.id);
            for (peer, seconds) in silent_peers(view) {
                let row = self.status.stores.iter().find(|row| row.store.id == peer.store_id);
                let Some(Ok(answer)) = row.map(|row| &row.answer) else { continue };
                let of_region = |status: &&RegionStatus| {
                    status.region.as_ref().is_some_and(|region| region.id == region_id)
                };
                let status = answer.regions.iter().find(of_region);
                named.insert((region_id, peer.store_id));
                let peer = describe(&peer, seconds, status);
                found.push(format!("region {region_id}: {peer}"));
            }
        }
        // A peer knows of its lost entries before its leader reports it, and without a leader.
        for row in &self.status.stores {
            let regions = row.answer.iter().flat_map(|answer| &answer.regions);
            for status in regions.filter(|status| status.lost_index > 0 && !status.has_diverged) {
                let id = status.region.as_ref().map_or(0, |region| region.id);
                let store = row.store.id;
                if !named.contains(&(id, store)) {
                    found.push(format!("region {id} on store {store}: {}", lost_entries(status)));
                }
            }
        }
        found
    }

    /// The stores, without those that were replaced and have no copies left.
    pub fn stores_in_use(&self) -> impl Iterator<Item = &StoreRow> {
        let is_left_over = |row: &StoreRow| {
            let view = self.view(row);
            row.store.address.is_empty()
                && view.life() == StoreLife::Offline
                && view.region_count == 0
        };
        self.status.stores.iter().filter(move |row| !is_left_over(row))
    }

    /// The ids of the regions of which no store claims the leadership.
    pub fn leaderless(&self) -> Vec<u64> {
        let regions = self.status.regions.iter();
        regions.filter(|row| !row.confirmed).map(|row| row.region.id).collect()
    }
}
