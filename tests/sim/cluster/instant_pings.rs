//! Confirms a store's leases in no time, for the rounds of `changed_ranges`.
//!
//! The pings and their responses are real, and pass only between running stores over links that
//! work. Only their delay is left out.

use std::sync::mpsc::channel;

use proto::raft_serverpb::RaftMessage;
use raftstore::{PingNumber, Reply, StoreMsg};

use super::Cluster;
use crate::invariants::Failure;
use crate::layout::store_index;

impl Cluster {
    /// Returns the store's reply to [`StoreMsg::ConfirmLeases`], unless it goes on waiting.
    pub(super) fn confirm_leases_at_once(
        &mut self,
        store: usize,
    ) -> Result<Option<PingNumber>, Failure> {
        let (sender, replies) = channel();
        // Sending fails if the reply comes later.
        let reply = Reply::new(move |outcome| sender.send(outcome).unwrap_or(()));
        self.handle_msg(store, StoreMsg::ConfirmLeases(reply));
        for other in self.pass_pings(store, |_| true)? {
            self.pass_pings(other, |to| to == store)?;
        }
        Ok(replies.try_recv().ok().and_then(Result::ok))
    }

    /// Sends a store's pings and responses. Returns the receivers that have got them at once.
    fn pass_pings(
        &mut self,
        from: usize,
        is_awaited: impl Fn(usize) -> bool,
    ) -> Result<Vec<usize>, Failure> {
        let local = self.processes[from].clock.read(self.now());
        let running = self.processes[from].running.as_mut();
        let pings = running.map(|running| running.store.ready_pings(local));
        let mut receivers = Vec::new();
        for ping in pings.into_iter().flatten() {
            let to = receiver_of(&ping);
            if is_awaited(to) && self.reaches_at_once(from, to) {
                self.receive_raft(to, ping)?;
                self.handle_replies(to);
                receivers.push(to);
            } else {
                self.send(from, ping)?;
            }
        }
        Ok(receivers)
    }

    fn reaches_at_once(&self, from: usize, to: usize) -> bool {
        let runs = self.processes.get(to).is_some_and(|other| other.is_up() && !other.paused);
        runs && !self.network.is_cut(from, to)
            && !self.network.is_clogged(from, to, self.now())
            && !self.is_filtering()
    }
}

fn receiver_of(message: &RaftMessage) -> usize {
    store_index(message.to_peer.map_or(0, |peer| peer.store_id))
}
