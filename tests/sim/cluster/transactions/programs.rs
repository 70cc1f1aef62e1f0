//! The requests of programs that run outside the cluster's event queue, such as backup commands.
//!
//! The requests of their clients have ids. With each other request, a program names an *address*.
//! The results of both kinds wait here until they are taken.

use std::time::Duration;

use super::Requester;
use crate::call::Outcome;
use crate::cluster::Cluster;
use crate::library::{IoEvent, IoRequest, RequestId, Surroundings};
use crate::request::ClientReply;
use crate::scheduler::SchedulerCall;

/// What a program receives.
#[derive(Debug)]
pub enum ProgramEvent {
    Scheduler(ClientReply),
    RawCall(Outcome),
}

impl Cluster {
    /// The surroundings of clients whose watches are woken at this mean interval.
    pub fn surroundings(&self, wakeup_interval: Duration) -> Surroundings {
        Surroundings { store_count: self.store_count, wakeup_interval }
    }

    /// Executes a request of a client.
    pub fn send_for_program(&mut self, id: RequestId, request: IoRequest) {
        self.send_io_request(Requester::Program(id), request);
    }

    /// The results for the clients since the last call.
    pub fn take_program_results(&mut self) -> Vec<(RequestId, IoEvent)> {
        std::mem::take(&mut self.txns.program_results)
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

    /// The events since the last call, each with its address.
    pub fn take_program_events(&mut self) -> Vec<(u64, ProgramEvent)> {
        std::mem::take(&mut self.txns.program_events)
    }
}
