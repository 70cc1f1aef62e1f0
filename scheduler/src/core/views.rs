//! Converts regions and stores to protobuf messages for administrators.

use proto::flotillapb::{DrainBlocker, RegionProblem, RegionView, StoreView};
use proto::ids::RegionId;

use super::Scheduler;
use super::operator_controller::OperatorController;
use super::placement::{Blocked, ClusterView};
use super::region_info::RegionInfo;
use super::stores::StoreInfo;

/// Most drain blockers, and most regions that lack copies, listed for one store.
const BLOCKERS: usize = 32;

impl Scheduler {
    pub(super) fn region_view(&self, info: &RegionInfo, now_ms: u64) -> RegionView {
        let operator = self.schedule.operators.of_region(info.id());
        let cluster = self.cluster_view(now_ms);
        let known = cluster.with_store_reports(info);
        RegionView {
            region: Some(info.meta.clone()),
            leader: info.leader.filter(|_| cluster.why_leaderless(info).is_none()),
            down_peers: info.down_peers.clone(),
            pending_peers: info.pending_peers.clone(),
            approximate_bytes: info.approximate_size,
            approximate_keys: info.approximate_keys,
            write_bytes_rate: info.flow.write_bytes,
            read_bytes_rate: info.flow.read_bytes,
            write_ops_rate: info.flow.write_keys,
            read_ops_rate: info.flow.read_keys,
            term: info.term,
            heard_ms_ago: info.heartbeat_age_ms(now_ms).unwrap_or_default(),
            operator: operator.map(|operator| operator.to_proto(now_ms)),
            damaged_peers: self.stores.damaged_peers(&info.meta).collect(),
            placement: describe_placement(cluster, &known),
            lacks_copies: cluster.live_copies(&known) < cluster.target_replicas(),
        }
    }

    pub(super) fn store_view(&self, store: &StoreInfo, now_ms: u64) -> StoreView {
        let id = store.id();
        let load = self.regions.load(id).cloned().unwrap_or_default();
        let mut view = StoreView {
            store: Some(store.meta.clone()),
            leader_count: load.led.len() as u64,
            region_count: load.regions.len() as u64,
            region_bytes: load.region_bytes,
            leader_bytes: load.leader_bytes,
            pending_peer_count: load.pending,
            stats: store.stats.clone(),
            heard_ms_ago: store.heartbeat_age_ms(now_ms),
            ..StoreView::default()
        };
        view.set_life(store.condition(&self.settings, now_ms));
        view.problem = self.store_problem(store, now_ms);
        let cluster = self.cluster_view(now_ms);
        if cluster.is_disconnected(id) {
            (view.leader_count, view.leader_bytes) = (0, 0);
        }
        let wanted = cluster.target_replicas();
        let regions = load.regions.iter().filter_map(|&region| self.regions.by_id(region));
        let regions = regions.map(|info| cluster.with_store_reports(info));
        for info in regions.filter(|info| cluster.live_copies(info) < wanted) {
            view.lacking_copies_count += 1;
            if view.lacking_copies.len() < BLOCKERS {
                let reason = describe_placement(cluster, &info);
                view.lacking_copies.push(RegionProblem { region_id: info.meta.id, reason });
            }
        }
        if store.is_leaving() && !store.is_tombstone() {
            view.drain_peers_left = view.region_count;
            let total = self.schedule.drains.get(&id).copied().unwrap_or_default();
            view.drain_peers_total = total.max(view.region_count);
            view.blockers = self.blockers(load.regions.iter().copied(), now_ms);
        }
        view
    }

    /// Why a store does not start, or cannot be reached; empty if there is no such reason.
    pub(super) fn store_problem(&self, store: &StoreInfo, now_ms: u64) -> String {
        if let Some(reason) = store.copy_problem(now_ms, self.settings.store_disconnect_ms) {
            return reason.to_owned();
        }
        if !store.meta.address.is_empty() || store.is_tombstone() {
            return String::new();
        }
        let lost = "it has no address: another store was started at the one it had";
        match store.is_replaced() {
            true => format!("{lost}, and replaces it. If its data still exist, start it soon"),
            false => format!("{lost}. Start it at an address of its own"),
        }
    }

    /// The regions that cannot leave a draining store, with the reasons.
    fn blockers(&self, regions: impl Iterator<Item = RegionId>, now_ms: u64) -> Vec<DrainBlocker> {
        let view = self.cluster_view(now_ms);
        let full = !self.has_repair_slot();
        let blocked = |region: RegionId| {
            let info = self.regions.by_id(region)?;
            if self.schedule.operators.of_region(region).is_some() {
                return None;
            }
            let reason = match view.needed_repair(info) {
                Err(blocked) => blocked.to_string(),
                Ok(Some(_)) if full => Blocked::Limits.to_string(),
                Ok(_) => return None,
            };
            Some(DrainBlocker { region_id: region.get(), reason })
        };
        regions.filter_map(blocked).take(BLOCKERS).collect()
    }
}

/// What is wrong with a region's peers, and what the repair waits for; empty if nothing is.
fn describe_placement(cluster: ClusterView<'_>, info: &RegionInfo) -> String {
    let (copies, wanted) = (cluster.live_copies(info), cluster.target_replicas());
    let lacking = (copies < wanted).then(|| format!("{copies} of {wanted} copies"));
    let reason = if let Some(reason) = cluster.why_unreachable(info) {
        Some(reason.to_owned())
    } else if let Some(operator) = cluster.operators.of_region(info.id()) {
        lacking.as_ref().map(|_| format!("operator {} is running", operator.id))
    } else {
        // Leaves the running operators out, which would be summed up for each region of a list.
        let idle = ClusterView { operators: &OperatorController::default(), ..cluster };
        match idle.needed_repair(info) {
            Err(blocked) => Some(blocked.to_string()),
            Ok(Some(repair)) => Some(format!("waiting to {repair}")),
            Ok(None) => lacking.as_ref().map(|_| "waiting for a peer to return or catch up".into()),
        }
    };
    lacking.into_iter().chain(reason).collect::<Vec<_>>().join(": ")
}
