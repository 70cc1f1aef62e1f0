//! Timestamp requests, which check that timestamps grow (I13).

use super::Cluster;
use crate::event::Event;
use crate::invariants::Failure;
use crate::request::ClientReply;
use crate::scheduler::SchedulerCall;

impl Cluster {
    /// Requests `count` timestamps, without a retry.
    pub fn request_timestamps(&mut self, count: u32) {
        if !self.scheduler_nodes().is_empty() {
            self.request_timestamps_from(self.scheduler_leader(), count);
        }
    }

    pub fn request_timestamps_from(&mut self, node: usize, count: u32) {
        let attempt = self.calls.next_number();
        self.calls.timestamps.insert(attempt, self.invariants.unique.known());
        self.call_scheduler(attempt, node, SchedulerCall::Timestamps(count));
        let timeout = self.config.election_timeout();
        self.queue.after(timeout, Event::AttemptTimeout { attempt });
    }

    /// Checks the allocated timestamps.
    pub(super) fn on_timestamps(
        &mut self,
        attempt: u64,
        answer: &ClientReply,
    ) -> Result<(), Failure> {
        let Some(known) = self.calls.timestamps.remove(&attempt) else { return Ok(()) };
        match answer {
            ClientReply::Timestamps(last, count) => {
                self.counts.timestamps += 1;
                self.invariants.unique.timestamps(known, *last, *count)
            }
            ClientReply::NotLeading(hint) => {
                self.try_next_scheduler(*hint);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
