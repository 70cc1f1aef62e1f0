//! Requests from the stores to the scheduler, and its replies.

use super::Cluster;
use crate::event::{Event, StoreEvent};
use crate::layout::{store_address, store_id, store_index};
use crate::scheduler::{
    Requester, SCHEDULER_REGION, SchedulerCall, SchedulerReply, SchedulerRequest,
};
use crate::time::Nanos;
use proto::{metapb, pdpb};
use raftstore::msg::{RegionHeartbeat, RegionQuery, SplitRequest, StoreMsg};
use raftstore::{Instruction, Reply};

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
                let report = heartbeat.into_report(self.wall_ms(store) / 1000);
                SchedulerCall::RegionHeartbeat(Box::new(report))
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
        self.send_to_scheduler_node(store, node, &request);
    }

    pub(super) fn send_to_scheduler_node(
        &mut self,
        from: usize,
        node: usize,
        request: &SchedulerRequest,
    ) {
        for at in self.network.deliveries(self.now(), from, node) {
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
            SchedulerReply::FollowedPrefixes(prefixes) => {
                self.on_followed_prefixes(store, &prefixes)
            }
            SchedulerReply::Time(told, sent) => self.on_cluster_time(store, told, sent),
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
                let header = Instruction::header(&response);
                if let Some(instruction) = Instruction::parse(*response) {
                    let message = instruction.into_message(header, Reply::ignored());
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
        self.exchange_versions(store);
        let is_connected =
            |node| !self.network.is_cut(store, node) && !self.network.is_cut(node, store);
        let is_reachable = self.leader_of(SCHEDULER_REGION).is_some_and(is_connected);
        self.handle_msg(store, StoreMsg::SchedulerReachable(is_reachable));
        let now = self.now();
        let timeout = self.config.election_timeout().times(8);
        let process = &mut self.processes[store];
        let waits = process.asked_to_register.is_some_and(|at| now.saturating_sub(at) < timeout);
        if !process.registered && !waits {
            process.asked_to_register = Some(now);
            let meta = metapb::Store {
                id: store_id(store).get(),
                address: store_address(store),
                version: process.version.map(|version| version.to_string()).unwrap_or_default(),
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
        let end_timestamp = self.wall_ms(store) / 1000;
        let stats = pdpb::StoreStats {
            interval: Some(pdpb::TimeInterval { start_timestamp: end_timestamp, end_timestamp }),
            wall_ms: self.wall_ms(store),
            store_id: store_id(store).get(),
            capacity,
            available: capacity - used,
            used_size: used,
            region_count: regions,
            impairment: impairment.into(),
            silent_stores: running.iter().flat_map(|it| it.store.silent_stores()).collect(),
            damaged_peers: statuses.iter().filter_map(|status| status.damaged_peer()).collect(),
            ..Default::default()
        };
        self.check_expiry(store);
        let sent = self.monotonic_time(store);
        self.send_scheduler_call(store, SchedulerCall::StoreHeartbeat(Box::new(stats), sent));
        if self.config.change_notes_bytes.is_some() {
            self.send_scheduler_call(store, SchedulerCall::Gc(Box::default()));
        }
    }
}
