//! Reads that no lease covers: a quorum confirms the leadership for them.
//!
//! The queue is in `state/requests/read_queue.rs`. No read waits forever: losing leadership answers
//! all of them, an unconfirmed round is followed by another one, and a read past its deadline is
//! answered "not ready". A confirmed round also renews the lease, from the time at which the round
//! started.

use raft::ReadState;

use super::state::{Context, Peer};
use crate::config::ReadMode;
use crate::error::RegionError;
use crate::local_reader::ReadPermit;
use crate::msg::ReadRequest;
use crate::time::Instant;

impl Peer {
    /// Queues a client's read, or answers it if it cannot succeed.
    pub(crate) fn queue_read(&mut self, read: ReadRequest, context: &Context<'_>) {
        let ReadRequest { header, reply } = read;
        if let Err(error) = self.check_request(&header, context) {
            return reply.fail(error);
        }
        if self.requests.reads.is_full() {
            return reply.fail(RegionError::ReadIndexNotReady { region: self.region.id() });
        }
        self.activity.hibernation.note_activity();
        self.requests.reads.push(header, reply);
    }

    /// Starts a round if reads wait for one.
    pub(super) fn start_read_round(&mut self, context: &Context<'_>) {
        if self.requests.reads.wants_round() {
            self.force_read_round(context.now);
        }
    }

    fn force_read_round(&mut self, now: Instant) {
        let round = self.requests.reads.start_round(self.raft.term(), now);
        self.raft.read_index(round);
    }

    /// Raft has confirmed a round.
    pub(super) fn on_read_state(&mut self, state: &ReadState, context: &Context<'_>) {
        if let Some(started) = self.requests.reads.confirm_round(&state.context, state.index) {
            self.renew_lease(started, context);
        }
        self.release_reads();
    }

    /// Grants every confirmed read whose index is applied.
    pub(super) fn release_reads(&mut self) {
        while let Some(index) = self.requests.reads.next_confirmed() {
            if index > self.apply.applied_index() {
                return;
            }
            let Some(delegate) = self.leadership.delegate().cloned() else { return };
            for read in self.requests.reads.take_confirmed() {
                match self.region.check_version(&read.header) {
                    Ok(()) => read.reply.send(Ok(ReadPermit::new(delegate.clone()))),
                    Err(error) => read.reply.fail(error),
                }
            }
        }
    }

    /// Expires reads, and renews a lease that is in use and about to end.
    pub(super) fn tick_reads(&mut self, context: &Context<'_>) {
        let config = context.config;
        let retry_ticks = 2 * config.heartbeat_ticks;
        // A slow disk delays the confirmation; without a quorum this leader steps down.
        let is_delayed = self.region.others().any(|peer| context.waits_for_disk(peer.store_id));
        let deadline_ticks = if is_delayed { u32::MAX } else { config.read_deadline_ticks };
        let expired = self.requests.reads.tick(deadline_ticks, retry_ticks);
        for read in expired.reads {
            read.reply.fail(RegionError::ReadIndexNotReady { region: self.region.id() });
        }
        let used = self.leadership.delegate().is_some_and(|delegate| delegate.take_used());
        if used || !self.requests.reads.is_idle() {
            self.activity.hibernation.note_activity();
        }
        let renew = used
            && config.reads == ReadMode::Lease
            && self.leadership.is_lease_running_out(context.now);
        if expired.retry || (renew && !self.requests.reads.has_round()) {
            self.force_read_round(context.now);
        }
    }
}
