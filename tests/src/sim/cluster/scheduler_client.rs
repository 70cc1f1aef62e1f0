//! Requests from the stores to the scheduler, and its replies.

use super::Cluster;
use crate::sim::event::{Event, StoreEvent};
use crate::sim::layout::{store_id, store_index};
use crate::sim::scheduler::{
    Requester, SCHEDULER_REGION, SchedulerCall, SchedulerReply, SchedulerRequest,
};
use crate::sim::time::Nanos;
use proto::{metapb, pdpb};
use raftstore::Reply;
use raftstore::msg::{
    AdminCommand, AdminRequest, RegionHeartbeat, RegionQuery, RequestHeader, SplitRequest, StoreMsg,
};

/// A request of a store to the scheduler.
pub(super) enum StoreReport {
    Region(RegionHeartbeat),
    AskSplit(SplitRequest),
    Split(Vec<metapb::Region>),
    RegionQuery(RegionQuery),
}

impl Cluster {
    /// Sends a request to the scheduler, unless `store` is a scheduler node.
    pub(super) fn report(&mut self, store: usize, report: StoreReport) {
        if self.is_scheduler_node(store) {
            return;
        }
        let call = match report {
            StoreReport::Region(heartbeat) => {
                SchedulerCall::RegionHeartbeat(Box::new(request(heartbeat)))
            }
            StoreReport::AskSplit(request) => SchedulerCall::AskSplit(request),
            StoreReport::Split(regions) => SchedulerCall::ReportSplit(regions),
            StoreReport::RegionQuery(RegionQuery { region, .. }) => {
                SchedulerCall::RegionOwner(region.id.into(), region.start_key.clone())
            }
        };
        self.send_scheduler_call(store, call);
    }

    pub(super) fn send_scheduler_call(&mut self, store: usize, call: SchedulerCall) {
        let nodes = self.scheduler_nodes();
        if nodes.is_empty() {
            return;
        }
        let known = self.processes[store].scheduler_leader.filter(|node| nodes.contains(node));
        let node = known.unwrap_or(nodes.start);
        let request = SchedulerRequest { from: Requester::Store(store), call };
        for at in self.network.deliveries(self.now(), store, node) {
            let event = StoreEvent::SchedulerRequest(Box::new(request.clone()));
            self.queue.at(at, Event::Store { store: node, incarnation: None, event });
        }
    }

    /// Handles a reply of the scheduler.
    pub(super) fn on_scheduler_reply(&mut self, store: usize, reply: SchedulerReply) {
        match reply {
            SchedulerReply::NotLeader(hint) => {
                let nodes = self.scheduler_nodes();
                let count = nodes.len();
                let last = self.processes[store].scheduler_leader.unwrap_or(nodes.start);
                let next = nodes.start + (last + 1 - nodes.start) % count;
                self.processes[store].scheduler_leader = Some(hint.unwrap_or(next));
                self.processes[store].asked_to_register = None;
            }
            SchedulerReply::Checkpoint(checkpoint) => self.on_checkpoint(store, &checkpoint),
            SchedulerReply::Registered => self.processes[store].registered = true,
            SchedulerReply::SplitIds(request, ids) => {
                self.handle_msg(store, StoreMsg::SplitIds { request, ids })
            }
            SchedulerReply::RegionOwner(asked, holder) => {
                self.handle_msg(store, StoreMsg::RegionFound { asked, holder });
            }
            SchedulerReply::Instruction(response) => {
                self.counts.instructions += 1;
                let now = self.now();
                self.trace.line(now, |line| {
                    let what =
                        (&response.change_peer_v2, &response.transfer_leader, &response.merge);
                    line.push_str(&format!(
                        "s{} INSTRUCTED r{} {what:?}",
                        store + 1,
                        response.region_id
                    ));
                });
                if let Some(to) = response.transfer_leader.as_ref().and_then(|it| it.peer) {
                    self.instructed_transfers.push((response.region_id, store_index(to.store_id)));
                }
                if self.ignore_instructions {
                    return;
                }
                if let Some(message) = admin_request(*response) {
                    self.handle_msg(store, message);
                }
            }
        }
    }

    /// Sends a store heartbeat and schedules the next one. Until the store is registered, it also
    /// registers itself, with long pauses because every registration is a committed change.
    pub(super) fn store_heartbeat(&mut self, store: usize) {
        let pause = Nanos(self.config.election_timeout().0 / 2);
        self.schedule(store, pause, StoreEvent::Heartbeat);
        self.report_checkpoint(store);
        let is_connected =
            |node| !self.network.is_cut(store, node) && !self.network.is_cut(node, store);
        let is_reachable = self.leader_of(SCHEDULER_REGION).is_some_and(is_connected);
        self.handle_msg(store, StoreMsg::SchedulerReachable(is_reachable));
        let (now, timeout) = (self.now(), self.config.election_timeout().times(8));
        let process = &mut self.processes[store];
        let waits = process.asked_to_register.is_some_and(|at| now.saturating_sub(at) < timeout);
        if !process.registered && !waits {
            process.asked_to_register = Some(now);
            let meta = metapb::Store {
                id: store_id(store).get(),
                address: format!("store{}:20160", store + 1),
                boundary_format: proto::boundary::FORMAT_ANY_BYTES,
                ..Default::default()
            };
            self.send_scheduler_call(store, SchedulerCall::PutStore(meta));
        }
        let statuses = self.statuses(store);
        let regions = statuses.len() as u32;
        let used: u64 =
            self.data(store).iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        let capacity = 1 << 30;
        let running = self.processes[store].running.as_ref();
        let impairment = running.map(|running| running.store.impairment()).unwrap_or_default();
        let stats = pdpb::StoreStats {
            store_id: store_id(store).get(),
            capacity,
            available: capacity - used,
            used_size: used,
            region_count: regions,
            impairment: impairment.into(),
            damaged_peers: statuses.iter().filter_map(|status| status.damaged_peer()).collect(),
            ..Default::default()
        };
        self.send_scheduler_call(store, SchedulerCall::StoreHeartbeat(stats));
    }
}

fn request(heartbeat: RegionHeartbeat) -> pdpb::RegionHeartbeatRequest {
    let down = |(peer, down_seconds): (metapb::Peer, u64)| pdpb::PeerStats {
        peer: Some(peer),
        down_seconds,
    };
    pdpb::RegionHeartbeatRequest {
        header: None,
        region: Some((*heartbeat.region).clone()),
        leader: Some(heartbeat.leader),
        down_peers: heartbeat.down_peers.into_iter().map(down).collect(),
        pending_peers: heartbeat.pending_peers,
        bytes_written: heartbeat.flow.bytes_written,
        bytes_read: heartbeat.flow.bytes_read,
        keys_written: heartbeat.flow.keys_written,
        keys_read: heartbeat.flow.keys_read,
        approximate_size: heartbeat.approximate_bytes,
        unmeasured_size: heartbeat.unmeasured_bytes,
        size_unknown: heartbeat.size_unknown,
        interval: None,
        approximate_keys: heartbeat.approximate_keys,
        term: heartbeat.term.0,
    }
}

/// Converts an instruction of the scheduler to a message for the store loop.
fn admin_request(response: pdpb::RegionHeartbeatResponse) -> Option<StoreMsg> {
    let epoch = response.region_epoch.unwrap_or_default();
    let mut header = RequestHeader::new(response.region_id.into(), epoch);
    header.peer = response.target_peer.map(|peer| peer.id.into());
    let reply = Reply::ignored();
    if let Some(transfer) = response.transfer_leader {
        let to = transfer.peer?.id.into();
        return Some(StoreMsg::TransferLeader { header, to, reply });
    }
    let command = if let Some(changes) = response.change_peer_v2 {
        AdminCommand::ChangePeers(changes.changes)
    } else if let Some(change) = response.change_peer {
        AdminCommand::ChangePeers(vec![change])
    } else if let Some(split) = response.split_region {
        AdminCommand::Split { keys: split.keys }
    } else {
        AdminCommand::Merge { target: response.merge?.target? }
    };
    Some(StoreMsg::Admin(AdminRequest { header, command, reply }))
}
