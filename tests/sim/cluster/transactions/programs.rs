//! The requests of programs that run outside the cluster's event queue, such as backup commands.
//!
//! A program names an *address* with each request. The events for all addresses wait here until
//! they are taken.

use super::Requester;
use crate::call::Outcome;
use crate::cluster::Cluster;
use crate::request::{ClientReply, RequestKind};
use crate::scheduler::SchedulerCall;
use crate::txn::driver::{IoEvent, IoRequest};
use client::core::StoreRequest;
use client::core::txn::TaskId;
use raftstore::raw_changes::PageRequest;

/// What a program receives.
#[derive(Debug)]
pub enum ProgramEvent {
    /// An event for a state machine, or for one of its tasks.
    Io(Option<TaskId>, IoEvent),
    Scheduler(ClientReply),
    Store(ClientReply),
    RawCall(Outcome),
}

impl Cluster {
    /// Executes a request of a state machine.
    pub fn send_for_program(&mut self, address: u64, task: Option<TaskId>, request: IoRequest) {
        self.send_io_request(Requester::Program(address, task), request);
    }

    /// Makes one attempt at the presumed leader of the schedulers. The request or its reply may be
    /// lost, so the program needs a time limit.
    pub fn call_scheduler_for_program(&mut self, address: u64, call: SchedulerCall) {
        let attempt = self.calls.next_number();
        let loses_reply = self.loses_message();
        if !loses_reply {
            self.txns.program_calls.insert(attempt, address);
        }
        self.call_scheduler(attempt, self.scheduler_leader(), call);
    }

    /// Makes one attempt of a query for raw changes. The program needs a time limit here too.
    pub fn query_store_for_program(
        &mut self,
        address: u64,
        send: &StoreRequest,
        request: PageRequest,
    ) {
        let attempt = self.calls.next_number();
        if !self.loses_message() {
            self.txns.program_queries.insert(attempt, address);
        }
        self.send_to_store(attempt, send, RequestKind::RawChanges(Box::new(request)));
    }

    /// The events since the last call, each with its address.
    pub fn take_program_events(&mut self) -> Vec<(u64, ProgramEvent)> {
        std::mem::take(&mut self.txns.program_events)
    }
}
