//! Checks of the scheduler: its replies during the run, and its view of the cluster at the end.

use super::Cluster;
use super::wall_clocks::PLAUSIBLE_MS_MAX;
use crate::invariants::Failure;
use crate::invariants::agreement::{self, ClusterView, StoreSummary};
use crate::invariants::disks::{self, is_tombstone};
use crate::invariants::scheduling::Observation;
use crate::layout::{store_id, store_index};
use crate::request::ClientReply;
use crate::scheduler::{OutgoingReply, SCHEDULER_REGION, SchedulerReply};
use engine::{Cf, Engine};
use proto::eraftpb::ConfChangeType;
use proto::flotillapb::{ListStoresRequest, StoreLife};
use proto::limits::LOGICAL_BITS;
use proto::{metapb, pdpb};
use raftstore::keys::{self, RawCf};
use scheduler::core::Key;

impl Cluster {
    /// Checks a reply before it is sent.
    pub(super) fn check_reply(&mut self, node: usize, reply: &OutgoingReply) {
        match reply {
            OutgoingReply::ToClient(_, ClientReply::Timestamps(last, _)) => {
                let window_end_ms = self.timestamp_window_ms(node);
                let physical_ms = last >> LOGICAL_BITS;
                self.invariants.scheduling.check_timestamp(node, physical_ms, window_end_ms);
                self.invariants.scheduling.check_window(node, window_end_ms, PLAUSIBLE_MS_MAX);
                self.timestamp_from(node);
                self.announce_breaks(node, *last);
            }
            OutgoingReply::ToClient(_, ClientReply::Ids(id)) => self.invariants.unique.sent(*id),
            OutgoingReply::ToStore(_, SchedulerReply::Instruction(instruction)) => {
                self.check_instruction(instruction)
            }
            OutgoingReply::ToStore(..)
            | OutgoingReply::ToClient(..)
            | OutgoingReply::ToAdmin(_) => {}
        }
    }

    /// End of the committed timestamp window in the node's records.
    fn timestamp_window_ms(&self, node: usize) -> u64 {
        let key = keys::raw(RawCf::Default, &Key::TimestampWindow.encode());
        let stored = self.processes[node].engine.get(Cf::Raw, &key).ok().flatten();
        let stored = stored.and_then(|bytes| bytes.as_ref().try_into().ok());
        stored.map_or(0, u64::from_be_bytes)
    }

    fn check_instruction(&mut self, instruction: &pdpb::RegionHeartbeatResponse) {
        let many = instruction.change_peer_v2.iter().flat_map(|change| &change.changes);
        let changes = many.chain(&instruction.change_peer);
        let promoted = changes.filter(|change| change.change_type() == ConfChangeType::AddNode);
        for peer in promoted.filter_map(|change| change.peer) {
            let has_data = self.has_data(instruction.region_id, &peer);
            self.invariants.scheduling.check_promotion(instruction.region_id, peer.id, has_data);
        }
    }

    /// Whether a peer has its region's data, is certain to finish installing a snapshot, or was
    /// destroyed.
    fn has_data(&self, region: u64, peer: &metapb::Peer) -> bool {
        let store = store_index(peer.store_id);
        let process = &self.processes[store];
        let states = disks::region_states(process.engine.as_ref());
        let known = states.get(&region).is_some_and(|state| {
            let region = state.region.as_ref();
            is_tombstone(state) || region.is_some_and(|region| !region.peers.is_empty())
        });
        process.wiped || known || self.pending_snapshot(store, region) > 0
    }

    /// Checks the state of the serving nodes.
    pub(super) fn check_scheduler_nodes(&mut self) {
        for node in self.scheduler_nodes() {
            if self.processes[node].paused || self.is_foreign(node) {
                continue;
            }
            let at = self.now();
            let now_ms = self.scheduler_ms(node);
            let process = &self.processes[node];
            let Some((term, core)) = process.scheduler_node.core() else { continue };
            let keys = self.layout.split_keys();
            let unknown_key = keys.iter().find(|key| core.region_by_key(key).is_none());
            let stores = core.list_stores(&ListStoresRequest::default(), now_ms);
            let stores = stores.map_or(Vec::new(), |response| response.stores);
            let since_heartbeat = |view: &proto::flotillapb::StoreView| {
                (view.store.as_ref().map_or(0, |store| store.id), view.heard_ms_ago)
            };
            let silent_ms = stores.iter().map(since_heartbeat).collect();
            let observation = Observation { term: term.0, at, jumps: process.jumps, silent_ms };
            if let Some(key) = unknown_key {
                self.invariants.scheduling.unknown_key(node, key);
            }
            self.invariants.scheduling.observe(node, observation);
        }
    }

    /// Compares the leader's view with the cluster. Meaningful only when nothing changes any more.
    pub fn check_agreement(&self) -> Result<(), Failure> {
        let known = self.scheduler_view();
        let known = known.ok_or(Failure::new(
            "the scheduler has a leader",
            "no scheduler node \
             serves requests",
        ))?;
        agreement::compare(&known, &self.actual_view())
    }

    /// The leading node's view.
    fn scheduler_view(&self) -> Option<ClusterView> {
        let node = self.leader_of(SCHEDULER_REGION)?;
        let (_, core) = self.processes[node].scheduler_node.core()?;
        let mut cluster_view = ClusterView::default();
        for info in core.scan_regions(b"", b"", usize::MAX) {
            cluster_view.region(info.meta.clone(), info.leader.map(|leader| leader.store_id));
        }
        let stores =
            core.list_stores(&ListStoresRequest::default(), self.scheduler_ms(node)).ok()?;
        for view in stores.stores {
            let own_count = view.stats.as_ref().map_or(0, |stats| u64::from(stats.region_count));
            let summary = StoreSummary { life: view.life(), regions: view.region_count, own_count };
            cluster_view.stores.insert(view.store.map_or(0, |store| store.id), summary);
        }
        Some(cluster_view)
    }

    /// The actual state: regions from the model, leaders and peer counts from the stores.
    fn actual_view(&self) -> ClusterView {
        let mut cluster_view = ClusterView::default();
        for region in self.regions() {
            let leader = self.leader_of(region.id).map(|store| store_id(store).get());
            cluster_view.region((*region).clone(), leader);
        }
        for place in (0..self.store_count).filter(|place| self.processes[*place].joined) {
            let id = store_id(place).get();
            let life = match () {
                () if self.processes[place].wiped => StoreLife::Offline,
                () if self.draining_stores.contains(&place) => StoreLife::Draining,
                () => StoreLife::Up,
            };
            let own_count = self.statuses(place).len() as u64;
            let summary = StoreSummary { life, regions: cluster_view.count_on(id), own_count };
            cluster_view.stores.insert(id, summary);
        }
        cluster_view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SimConfig;
    use crate::failure::assert_fails;
    use crate::layout::Layout;
    use crate::time::Nanos;
    use crate::{cluster::Setup, config::store_config, trace::Timeline};
    use proto::pdpb::RegionHeartbeatRequest;
    use scheduler::core::RegionInfo;

    /// The final check must detect a false heartbeat with a leader that never existed.
    #[test]
    fn a_false_heartbeat_is_detected() {
        let config = SimConfig { faults: vec![], operations: vec![], ..SimConfig::draw(3) };
        let layout =
            Layout::new((config.stores, config.replicas), (config.regions, config.groups), 1);
        let store_config = store_config(3, &config);
        let timeline = Timeline::none();
        let setup = Setup { seed: 3, config, layout, store_config, timeline, record: false };
        let mut cluster = Cluster::new(setup);
        cluster.heal().expect("no violation");
        let agrees = |cluster: &mut Cluster| {
            let end = cluster.now() + Nanos::secs(20);
            while cluster.check_agreement().is_err() && cluster.now() < end {
                cluster.sleep(Nanos::millis(50)).expect("no violation");
            }
            cluster.check_agreement()
        };
        assert_eq!(agrees(&mut cluster), Ok(()));
        let mut region = (*cluster.regions()[0]).clone();
        let leader = region.peers.first().copied();
        region.region_epoch.as_mut().expect("set").conf_ver += 1;
        let report = RegionHeartbeatRequest {
            region: Some(region),
            leader,
            term: 1_000_000,
            ..Default::default()
        };
        let node = cluster.leader_of(SCHEDULER_REGION).expect("led");
        let now_ms = cluster.scheduler_ms(node);
        cluster.processes[node].scheduler_node.apply_heartbeat(RegionInfo::from(report), now_ms);
        // The stores' own heartbeats have an older epoch and are ignored.
        assert_fails(agrees(&mut cluster), "the scheduler's view matches the cluster: region");
    }
}
