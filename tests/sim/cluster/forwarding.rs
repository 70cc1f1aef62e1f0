//! Requests that pass through a node, which adds the support that it gives to their leader.
//!
//! The node is a store or a scheduler node, chosen by the number of the attempt. It takes its ids
//! when the request is sent, and the request may then be delayed or repeated like any other. It
//! reaches the leader even across a partition.

use raft::Term;
use raftstore::ReadPermit;
use raftstore::msg::RequestHeader;
use scheduler::journal;

use super::Cluster;
use crate::layout::store_id;

/// One of `count` processes. Consecutive attempts of a client often differ by the same number.
fn forwarder(attempt: u64, count: usize) -> usize {
    (attempt.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % count
}

impl Cluster {
    /// Adds a node's support to a request for `store`. Returns the index that a read with that
    /// support must include: the last one that is acknowledged now.
    pub(super) fn forward(&self, attempt: u64, store: usize, header: &mut RequestHeader) -> u64 {
        let node = &self.processes[forwarder(attempt, self.store_count)];
        header.support_id = node.support_ids.given_to(store_id(store));
        self.invariants.fresh_reads.position(header.region.get())
    }

    /// The index that a read which arrives now must include. `sent` is that of [`Self::forward`].
    pub(super) fn position_on_arrival(&self, header: &RequestHeader, sent: u64) -> u64 {
        match header.support_id {
            Some(_) => sent,
            None => self.invariants.fresh_reads.position(header.region.get()),
        }
    }

    pub(super) fn permit_by_support(
        &mut self,
        store: usize,
        header: &RequestHeader,
    ) -> Option<ReadPermit> {
        self.permit_by_ids(store, header, &[header.support_id?])
    }

    /// Adds a node's support to a request for timestamps.
    pub(super) fn forward_to_scheduler(&mut self, attempt: u64) {
        let nodes = self.scheduler_nodes();
        let ids = self.processes[nodes.start + forwarder(attempt, nodes.len())].support_ids.all();
        if !ids.is_empty() {
            self.calls.support_ids.insert(attempt, ids);
        }
    }

    /// Whether the support that came with an attempt confirms that `node` leads in `term`.
    pub(super) fn is_confirmed_by_support(
        &mut self,
        node: usize,
        term: Term,
        attempt: u64,
    ) -> bool {
        let Some(ids) = self.calls.support_ids.remove(&attempt) else { return false };
        self.permit_by_ids(node, &journal::header(term), &ids).is_some()
    }

    fn permit_by_ids(
        &mut self,
        process: usize,
        header: &RequestHeader,
        ids: &[u64],
    ) -> Option<ReadPermit> {
        let running = self.processes[process].running.as_ref()?;
        let permit = running.reader.permit_by_support(header, ids)?;
        self.counts.forwarded_reads += 1;
        Some(permit)
    }
}
