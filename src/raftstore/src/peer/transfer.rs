//! Leader transfers: on request, and away from a store that cannot serve.
//!
//! A transfer begins with a heartbeat, and the leader serves until the target has responded and
//! nearly has the whole log. So a target that is dead, impaired or far behind costs the clients
//! nothing.

use std::num::NonZeroU64;

use proto::ids::{PeerId, StoreId};
use proto::metapb::{self, PeerRole};
use raft::NodeId;

use super::leadership::{Leadership, Transfer};
use super::{Context, Peer};
use crate::error::RegionError;
use crate::membership::{has_majority, is_voter};
use crate::msg::RequestHeader;
use crate::reply::Reply;

/// Committed entries that a target may lack when the leader stops serving.
const TARGET_LAG_MAX: u64 = 128;

/// Election timeouts between two attempts to end a term that has lost its lease.
const NEW_TERM_TIMEOUTS: u64 = 16;

/// A target needs up to four syncs: for its entries, for its vote, and for a write ahead of each.
/// One that takes more than an election timeout for a sync is stalled, and cannot lead.
const SLOW_DISK_EXTENSIONS: u8 = 3;

impl Leadership {
    /// A transfer begins if `to` responds within `ticks`.
    fn ask_transferee(&mut self, to: PeerId, ticks: u32) {
        self.last_transferee = NonZeroU64::new(to.get());
        self.transfer = Transfer::Asking { ticks_left: ticks };
    }

    /// Whether a transfer waits for a response of this peer.
    pub(super) fn is_asking(&self, peer: PeerId) -> bool {
        matches!(self.transfer, Transfer::Asking { .. }) && self.last_transferee() == Some(peer)
    }

    /// The target has responded that it cannot lead.
    pub(super) fn stop_asking(&mut self) {
        self.transfer = Transfer::None;
    }

    fn tick_asking(&mut self) {
        if let Transfer::Asking { ticks_left } = self.transfer {
            let left = ticks_left.checked_sub(1);
            self.transfer =
                left.map_or(Transfer::None, |ticks_left| Transfer::Asking { ticks_left });
        }
    }

    pub(super) fn begin_transfer(&mut self) {
        self.lease.is_void = true;
        self.transfer = Transfer::Running { extensions_left: SLOW_DISK_EXTENSIONS };
    }

    /// Returns whether a running transfer may take another election timeout, and counts it.
    fn extend_transfer(&mut self) -> bool {
        let Transfer::Running { extensions_left: left @ 1.. } = self.transfer else { return false };
        self.transfer = Transfer::Running { extensions_left: left - 1 };
        true
    }

    pub(super) fn last_transferee(&self) -> Option<PeerId> {
        self.last_transferee.map(|id| PeerId::from(id.get()))
    }

    /// Whether a transfer has stopped this leader from serving.
    pub(super) fn is_transferring(&self) -> bool {
        matches!(self.transfer, Transfer::Running { .. })
    }

    /// Whether a transfer is at any of its steps.
    pub(super) fn has_transfer(&self) -> bool {
        self.transfer != Transfer::None
    }

    /// The transfer timed out; this peer goes on as leader.
    pub(super) fn give_up_transfer(&mut self, has_sent_timeout_now: bool) {
        self.transfer = Transfer::None;
        self.lease.is_void = has_sent_timeout_now;
    }
}

impl Peer {
    /// Each step of a leader transfer is given up after an election timeout, the last one later if
    /// the target's disk is slow. If that has cost the term its lease, a later transfer begins a
    /// new term.
    pub(super) fn tick_transfer(&mut self, context: &Context<'_>) {
        self.leadership.tick_asking();
        if self.leadership.is_transferring() {
            let status = self.raft.status();
            if status.transferee.is_none() {
                // With new entries here, a target that is syncing its vote would lose the election.
                match self.awaited_transferee(context) {
                    Some(to) => self.raft.transfer_leader(NodeId(to.get())),
                    None => self.leadership.give_up_transfer(status.lease_void),
                }
                self.publish_lease(context);
            }
        } else if self.leadership.lease.is_void {
            let period = NEW_TERM_TIMEOUTS * u64::from(context.config.election_timeout_ticks);
            if context.tick.is_multiple_of(period) {
                self.begin_new_term(context);
            }
        }
    }

    /// The only voter has nobody to transfer its leadership to, but wins an election at once.
    fn begin_new_term(&mut self, context: &Context<'_>) {
        if self.region.others().any(is_voter) {
            self.transfer_to_best(|_| true, context);
        } else if self.requests.is_idle() && !self.has_unapplied_commits() {
            self.resign(context);
            self.campaign(context);
        }
    }

    /// The target of the transfer, if it waits for its disk and gets another election timeout. If
    /// the others are no majority, it gets any number: serving again would commit nothing.
    fn awaited_transferee(&mut self, context: &Context<'_>) -> Option<PeerId> {
        let to = self.leadership.last_transferee()?;
        let is_slow = context.waits_for_disk(self.find_peer(to)?.store_id);
        let helps_to_commit = |peer: &metapb::Peer| {
            let id = PeerId::from(peer.id);
            id == self.peer_id() || (id != to && self.is_live_and_replicating(id, context))
        };
        let is_needed = !has_majority(self.region(), helps_to_commit);
        let can_lead = self.can_store_lead(to, context);
        (is_slow && (is_needed || (can_lead && self.leadership.extend_transfer()))).then_some(to)
    }

    /// An administrator's request to transfer leadership to the peer `to`.
    pub(crate) fn transfer_by_request(
        &mut self,
        header: &RequestHeader,
        to: PeerId,
        reply: Reply<()>,
        context: &Context<'_>,
    ) {
        let checked = self.check_leadership(header, context);
        if let Err(error) = checked.and_then(|()| self.region.check_version(header)) {
            return reply.fail(error);
        }
        if to == self.peer_id() {
            return reply.send(Ok(()));
        }
        let can_win =
            |peer: &&metapb::Peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
        let Some(target) = self.find_peer(to).filter(can_win) else {
            return reply.fail(RegionError::MismatchPeerId { request: to, actual: self.peer_id() });
        };
        let impairment = context.reports.of(target.store_id).impairment;
        let obstacle = if self.lacks_space_to_lead(to, context) {
            "lacks disk space"
        } else if !impairment.can_lead() || impairment > context.impairment {
            // A more impaired store would hand the leadership back, and a scheduler ask again.
            impairment.describe()
        } else {
            self.transfer_leadership(to, context);
            return reply.send(Ok(()));
        };
        reply.fail(RegionError::Refused { reason: format!("the store of peer {to} {obstacle}") });
    }

    fn transfer_leadership(&mut self, to: PeerId, context: &Context<'_>) {
        // A transfer that is running may still succeed, so it is not replaced.
        if self.leadership.is_transferring() || self.leadership.is_asking(to) {
            return;
        }
        self.leadership.ask_transferee(to, context.config.election_timeout_ticks);
        self.review_by(context.tick + 1);
        self.raft.ping();
    }

    /// A follower has responded. If a transfer waits for that, this leader stops serving.
    pub(super) fn on_response(&mut self, from: PeerId, context: &Context<'_>) {
        if !self.leadership.is_asking(from) {
            return;
        }
        if !self.can_store_lead(from, context) {
            return self.leadership.stop_asking();
        }
        let status = self.raft.status();
        let target = status.progress.iter().find(|progress| progress.id.0 == from.get());
        if target.is_some_and(|target| target.matched + TARGET_LAG_MAX >= status.commit) {
            self.leadership.begin_transfer();
            self.publish_lease(context);
            self.raft.transfer_leader(NodeId(from.get()));
        }
    }

    /// Transfers leadership to the peer on `store`, if there is one and no transfer is under way.
    pub(crate) fn transfer_to_store(&mut self, store: StoreId, context: &Context<'_>) {
        let to = self.region.others().find(|peer| peer.store_id == store.get());
        if let Some(to) = to.map(|peer| PeerId::from(peer.id))
            && self.is_leader()
            && !self.leadership.has_transfer()
        {
            self.transfer_leadership(to, context);
        }
    }

    /// Transfers leadership to the live voter that needs the least time to take over, among those
    /// that `may_lead` allows, unless a transfer is under way. Returns whether there is one.
    pub(super) fn transfer_to_best(
        &mut self,
        may_lead: impl Fn(PeerId) -> bool,
        context: &Context<'_>,
    ) -> bool {
        if self.leadership.has_transfer() {
            return true;
        }
        let progress = self.raft.status().progress;
        let others = progress.iter().filter(|p| p.id.0 != self.me().id && !p.is_learner);
        let fit = others.filter(|p| {
            let id = PeerId::from(p.id.0);
            may_lead(id)
                && self.can_store_lead(id, context)
                && self.is_live_and_replicating(id, context)
        });
        // The peers take turns, beginning after the last target, which did not take over. A damaged
        // leader begins after itself: its successor may be damaged too, and must not hand the
        // leadership back.
        let damaged = self.is_damaged().then(|| self.peer_id());
        let best = match self.leadership.last_transferee().or(damaged) {
            None => fit.max_by_key(|p| (p.matched, self.succession_order(p.id.0))),
            Some(last) => fit.min_by_key(|p| (p.id.0 <= last.get(), p.id)),
        };
        let best = best.map(|p| p.id);
        if let Some(NodeId(best)) = best {
            self.transfer_leadership(PeerId::from(best), context);
        }
        best.is_some()
    }

    fn can_store_lead(&self, id: PeerId, context: &Context<'_>) -> bool {
        self.find_peer(id).is_some_and(|peer| context.impairment_of(peer.store_id).can_lead())
    }

    pub(crate) fn has_transfer(&self) -> bool {
        self.leadership.has_transfer()
    }

    /// Whether committed entries wait for this store's log writer or applier.
    pub(crate) fn has_unapplied_commits(&self) -> bool {
        self.apply.applied_index() < self.raft.commit_index()
    }

    /// Whether this peer leads, and a voter on one of the stores `to` could be elected instead.
    /// Unless `may_vote` is set, the others must be a majority by themselves, or a transfer would
    /// only stop reads.
    pub(crate) fn has_successor(&self, to: &[u64], may_vote: bool, context: &Context<'_>) -> bool {
        let votes = |peer: &metapb::Peer| match peer.id == self.me().id {
            true => may_vote,
            false => context.impairment_of(peer.store_id).can_lead(),
        };
        let succeeds =
            |peer: &metapb::Peer| peer.role() != PeerRole::Learner && to.contains(&peer.store_id);
        self.is_leader() && self.region.others().any(succeeds) && has_majority(self.region(), votes)
    }

    /// Transfers leadership to a peer on one of the stores `to`.
    pub(crate) fn leave(&mut self, to: &[u64], context: &Context<'_>) {
        let successors = self.region.others().filter(|peer| to.contains(&peer.store_id));
        let successors: Vec<_> = successors.map(|peer| PeerId::from(peer.id)).collect();
        self.transfer_to_best(|id| successors.contains(&id), context);
    }

    /// Whether a store that shuts down need not wait for this peer: it does not lead, or no other
    /// peer can.
    pub(crate) fn is_drained(&self, context: &Context<'_>) -> bool {
        let can_lead = |peer: &metapb::Peer| {
            peer.role() != PeerRole::Learner
                && context.reports.of(peer.store_id).impairment.can_lead()
        };
        !self.is_leader() || !self.region.others().any(can_lead)
    }
}
