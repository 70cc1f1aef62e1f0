//! What the stores and the scheduler say of the cluster, for `status` and `doctor`.

use std::collections::{BTreeMap, BTreeSet};

use admin::{Admin, Operations};
use client::{Client, ClusterStatus, StoreRow};
use proto::flotillapb::{ListStoresRequest, Operator, RegionStatus, RegionView, StoreView};

use super::format;
use super::region::silent_peers::{describe, lost_entries, silent_peers};
use crate::failure::Failure;

/// The cluster as the scheduler knows it.
#[derive(Debug, Default)]
pub(super) struct SchedulerView {
    pub(super) members: Vec<proto::pdpb::Member>,
    pub(super) stores: BTreeMap<u64, StoreView>,
    pub(super) regions: Vec<RegionView>,
    pub(super) operators: Vec<Operator>,
    pub(super) stuck_work: Vec<proto::flotillapb::StuckWork>,
    /// What to do if the scheduler has lost the records of the stores' cluster; otherwise empty.
    pub(super) recovery_advice: String,
}

impl SchedulerView {
    pub(super) async fn request(admin: &Admin) -> Result<SchedulerView, Failure> {
        let stores = ListStoresRequest { header: admin.header(), store_id: 0 };
        let listed = admin.call(Operations::list_stores, stores).await?;
        let scheduled = admin.operators(false, 0).await?;
        let by_id = |view: StoreView| (view.store.as_ref().map_or(0, |store| store.id), view);
        Ok(SchedulerView {
            stores: listed.stores.into_iter().map(by_id).collect(),
            recovery_advice: listed.recovery_advice,
            members: admin.members().await?.members,
            regions: admin.regions(Default::default()).await?,
            operators: scheduled.operators,
            stuck_work: scheduled.stuck_work,
        })
    }
}

pub(crate) struct Summary {
    pub(crate) status: ClusterStatus,
    pub(super) scheduler: SchedulerView,
}

impl Summary {
    /// Summarizes only the schedulers, for a cluster whose regions cannot be listed.
    pub(super) async fn of_schedulers(
        client: &Client,
        scheduler: SchedulerView,
    ) -> Result<Summary, Failure> {
        let (cluster_id, members) = (client.cluster_id(), client.members().await?);
        let status = ClusterStatus { cluster_id, members, stores: Vec::new(), regions: Vec::new() };
        Ok(Summary { status, scheduler })
    }

    pub(super) fn view(&self, row: &StoreRow) -> StoreView {
        self.scheduler.stores.get(&row.store.id).cloned().unwrap_or_default()
    }

    pub(super) fn damaged_peers(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let answers = self.status.stores.iter().filter_map(|row| row.answer.as_ref().ok());
        for status in answers.flat_map(|answer| &answer.regions) {
            if let (Some(damage), Some(region)) = (&status.damage, &status.region) {
                let store = status.peer.map_or(0, |peer| peer.store_id);
                let what = format::damage(damage);
                problems.push(format!("region {} on store {store}: {what}", region.id));
            }
        }
        problems
    }

    /// Regions with fewer working copies than they should have, with the scheduler's reasons.
    pub(super) fn lacking_copies(&self) -> Vec<String> {
        let lacking = self.scheduler.regions.iter().filter(|view| view.lacks_copies);
        let problem = |view: &RegionView| {
            let id = view.region.as_ref().map_or(0, |region| region.id);
            format!("region {id} has {}", view.placement)
        };
        lacking.map(problem).collect()
    }

    /// Peers that do not follow although their stores answer: of the others, the stores are
    /// reported.
    pub(super) fn silent_peers(&self) -> Vec<String> {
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
            for status in regions.filter(|status| status.lost_index > 0) {
                let (id, store) =
                    (status.region.as_ref().map_or(0, |region| region.id), row.store.id);
                if !named.contains(&(id, store)) {
                    found.push(format!("region {id} on store {store}: {}", lost_entries(status)));
                }
            }
        }
        found
    }

    pub(super) fn leaderless(&self) -> Vec<u64> {
        let regions = self.status.regions.iter();
        regions.filter(|row| !row.confirmed).map(|row| row.region.id).collect()
    }
}
