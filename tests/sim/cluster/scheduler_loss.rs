//! The stores' checkpoints, and the steps that lose the scheduler's records.
//!
//! Records are replaced by a write to their region while no scheduler runs. Its log is not rolled
//! back with them, so the invariants of Raft go on being checked for it.

use std::ops::Range;

use super::Cluster;
use crate::config::Profile;
use crate::faults::Keep;
use crate::invariants::Failure;
use crate::layout::store_id;
use crate::operations::OperationKind;
use crate::scheduler::{SCHEDULER_REGION, SchedulerCall, SchedulerNode};
use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use proto::flotillapb::{InventoryResponse, SchedulerCheckpoint};
use raftstore::Reply;
use raftstore::command::{RegionWrite, Request};
use raftstore::keys::{Family, Key};
use raftstore::msg::{StoreMsg, WriteRequest};
use raftstore::store::{read_inventory, save_checkpoint};
use scheduler::core::ID_WINDOW;
use scheduler::journal;

/// The data of the scheduler's region: family, key and value.
pub type SchedulerRecords = Vec<(Family, Bytes, Bytes)>;

impl Cluster {
    pub(crate) fn inventory(&self, store: usize) -> Option<InventoryResponse> {
        let stored = read_inventory(self.processes[store].engine.as_ref()).ok()?;
        Some(InventoryResponse { has_scheduler: self.has_own_scheduler() == Some(true), ..stored })
    }

    /// Reports a store's checkpoint, in the runs that lose the schedulers or upgrade the servers.
    pub(super) fn report_checkpoint(&mut self, store: usize) {
        let has_version = self.processes[store].version.is_some();
        if (has_version || self.config.profile == Profile::LostSchedulers)
            && let Some(report) = self.inventory(store).and_then(|inventory| inventory.report)
        {
            self.send_scheduler_call(store, SchedulerCall::Checkpoint(Box::new(report)));
        }
    }

    pub(super) fn on_checkpoint(&mut self, store: usize, checkpoint: &SchedulerCheckpoint) {
        let process = &mut self.processes[store];
        process.registered &= checkpoint.stores.iter().any(|own| own.id == store_id(store).get());
        if let Err(error) = save_checkpoint(process.engine.as_ref(), checkpoint) {
            self.stop_poisoned(store, &error.to_string());
        }
    }

    /// Runs operations again after the faults have ended; stores join, too.
    pub fn resume_operations(&mut self) {
        let kinds = [&self.config.operations[..], &[OperationKind::Join]].concat();
        self.operation_driver.resume(kinds);
        self.schedule_next_operation();
    }

    /// Uses up several id windows.
    pub fn request_ids(&mut self) {
        if let Some(node) = self.leader_of(SCHEDULER_REGION) {
            for _ in 0..3 {
                let attempt = self.calls.next_number();
                self.call_scheduler(attempt, node, SchedulerCall::Ids(ID_WINDOW));
            }
        }
    }

    /// The records of the leader, or else of the first node.
    pub fn copy_scheduler_records(&self) -> SchedulerRecords {
        let node = self.leader_of(SCHEDULER_REGION).unwrap_or(self.store_count);
        let snapshot = self.processes[node].engine.snapshot();
        let mut iter = snapshot.iter(Cf::Raw, KeyRange::all());
        let mut records = Vec::new();
        let mut more = iter.seek_to_first().unwrap_or(false);
        while more {
            if let Ok(Key::Data(family, key)) = Key::decode(Cf::Raw, iter.key()) {
                records.push((family, key, Bytes::copy_from_slice(iter.value())));
            }
            more = iter.next().unwrap_or(false);
        }
        records
    }

    /// Stops the schedulers and proposes these records; returns whether they are applied.
    pub fn replace_scheduler_records(&mut self, records: &SchedulerRecords) -> bool {
        for node in self.scheduler_nodes() {
            self.processes[node].scheduler_node = SchedulerNode::default();
        }
        let Some(node) = self.leader_of(SCHEDULER_REGION) else { return false };
        let status = self.status(node, SCHEDULER_REGION);
        let Some(status) = status.filter(|at| at.applied_index == at.raft.last_index) else {
            return false;
        };
        let current = self.copy_scheduler_records();
        if current == *records {
            return true;
        }
        let deletes = current.into_iter().map(|(cf, key, _)| RegionWrite::Delete { cf, key });
        let puts =
            records.iter().cloned().map(|(cf, key, value)| RegionWrite::Put { cf, key, value });
        let request = Request::Mutate { mutations: deletes.chain(puts).collect(), session: None };
        let header = journal::header(status.raft.term);
        let reply = Reply::ignored();
        self.handle_msg(node, StoreMsg::Write(WriteRequest { header, request, reply }));
        false
    }

    /// Stops all nodes, and sometimes all stores. Returns the processes that it has stopped.
    pub fn stop_after_loss(&mut self) -> Range<usize> {
        self.trace.line(self.queue.now(), |line| line.push_str("SCHEDULER RECORDS REPLACED"));
        self.invariants.unique.on_records_lost();
        let first = if self.process_rng.chance(500) { 0 } else { self.store_count };
        let stopped = first..self.processes.len();
        stopped.clone().for_each(|process| self.crash(process, Keep::Prefix));
        stopped
    }

    pub fn start_after_loss(&mut self, mut stopped: Range<usize>) -> Result<(), Failure> {
        stopped.try_for_each(|process| self.start(process))
    }

    /// Whether a node serves another cluster than that of the stores.
    pub(super) fn is_foreign(&self, node: usize) -> bool {
        let core = self.processes[node].scheduler_node.core();
        core.is_some_and(|(_, core)| core.cluster_id() != self.store_config.cluster_id)
    }

    /// Whether the leader serves the stores' cluster; `None` if no node serves.
    pub fn has_own_scheduler(&self) -> Option<bool> {
        let node = self.leader_of(SCHEDULER_REGION)?;
        self.processes[node].scheduler_node.serving().map(|_| !self.is_foreign(node))
    }
}
