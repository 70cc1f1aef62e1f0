//! Gaining, keeping and losing leadership.
//!
//! After everything that may change Raft's role, [`Peer::observe_leadership`] compares it with what
//! was last seen. When leadership is lost the read delegate is withdrawn first, then all requests
//! are answered: those that were not proposed with "not leader" (they had no effect), those that
//! were with "stale command" (the next leader may still commit them). After a leader transfer the
//! next leader has all of them, so they wait for their outcome, for an election timeout at most.
//! Writes that their clients cannot safely repeat wait after any loss of leadership, and longer.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{PeerId, StoreId};
use proto::metapb::Impairment;
use raft::{LogIndex, Role, Term};

use super::{Context, Peer};
use crate::config::ReadMode;
use crate::error::RegionError;
use crate::lease::Lease;
use crate::local_reader::ReadDelegate;
use crate::msg::RequestHeader;
use crate::time::Instant;

/// The term in which this peer leads, and its right to serve reads.
///
/// Invariants:
/// 1. Lease and delegate belong to one term; [`Leadership::end`] drops them.
/// 2. A delegate that was published is in the store's registry until it is withdrawn.
/// 3. There is no lease during a transfer, nor for the rest of the term once `MsgTimeoutNow` was
///    sent: the campaign that it starts overrides the followers' election timeouts, whenever it
///    arrives.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    term: Option<Term>,
    pub(super) lease: Option<Lease>,
    delegate: Option<Arc<ReadDelegate>>,
    pub(super) transfer: Transfer,
    /// The target of the last transfer in this term.
    pub(super) last_transferee: Option<NonZeroU64>,
}

/// The steps of a leader transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Transfer {
    #[default]
    None,
    /// The leader serves, and waits this many more ticks for a response of the target.
    Asking { ticks_left: u32 },
    /// Raft transfers the leadership, and requests are refused.
    Running { extensions_left: u8 },
}

impl Leadership {
    /// The term that this peer leads.
    pub(super) fn term(&self) -> Option<Term> {
        self.term
    }

    pub(super) fn begin(&mut self, term: Term, lease: Duration) {
        self.term = Some(term);
        self.lease = Some(Lease::new(term, lease));
    }

    /// Leadership is lost. The delegate must have been withdrawn before.
    pub(super) fn end(&mut self) {
        debug_assert!(self.delegate.is_none(), "readers would go on");
        *self = Leadership::default();
    }

    /// The delegate in which readers find the region, its lease and its safe point. It is published
    /// only while this peer may serve.
    pub(super) fn delegate(&self) -> Option<&Arc<ReadDelegate>> {
        self.delegate.as_ref()
    }

    /// Extends the lease after a quorum has confirmed a message sent at `sent`. Returns whether it
    /// became longer.
    pub(super) fn renew_lease(&mut self, sent: Instant) -> bool {
        let Some(term) = self.term else { return false };
        self.lease.as_mut().is_some_and(|lease| lease.renew(term, sent))
    }

    /// This leader stops sending heartbeats: it has no lease until a later round is confirmed.
    pub(super) fn suspend_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.suspend();
        }
    }

    pub(super) fn is_lease_void(&self) -> bool {
        self.lease.is_some_and(|lease| lease.is_void())
    }

    pub(super) fn is_lease_running_out(&self, now: Instant) -> bool {
        self.lease.is_some_and(|lease| lease.is_running_out(now))
    }
}

/// A former leader waits this many election timeouts for the outcome of a write that must not be
/// repeated. A transactional command keeps its latches meanwhile.
const OUTCOME_TIMEOUTS: u128 = 10;

impl Peer {
    /// Acts on a change of Raft's role or, while leading, of its term.
    pub(super) fn observe_leadership(&mut self, context: &Context<'_>) {
        let leading = (self.raft.role() == Role::Leader).then(|| self.raft.term());
        if leading == self.leadership.term() {
            return;
        }
        if self.is_leader() {
            self.step_down(context);
        }
        self.raft.defer_apply(false);
        if let Some(term) = leading {
            self.leadership.begin(term, context.config.lease());
            self.outgoing.heartbeat_due = true;
            self.load.restart(context.now);
            self.heartbeats.reset(context.tick, self.region.meta());
            // Raft has proposed the first entry of the term itself. Its commit is the first thing
            // that a quorum confirms.
            let first = self.raft.last_index();
            self.requests.proposals.keep_awaited(first);
            self.requests.proposals.push(first, term, context.now, Vec::new());
            self.publish_delegate(context);
            self.suspend_full_followers(context);
        }
    }

    fn step_down(&mut self, context: &Context<'_>) {
        self.withdraw_delegate(context);
        // A stalled store would not apply the entries soon.
        let all_wait =
            self.leadership.is_transferring() && context.impairment != Impairment::Stalled;
        self.leadership.end();
        self.requests.proposals.boundary_index = LogIndex(0);
        self.removal_notices.clear();
        let error = self.not_leader();
        self.requests.fail_unproposed(&error);
        self.fail_consistency_requests(&error);
        if !all_wait {
            self.requests.proposals.keep_awaited(LogIndex(u64::MAX));
        }
        self.raft.storage_mut().snapshot_requests_mut().clear();
        self.log_gc.on_leadership_lost();
        self.size.cancel_requests();
        self.hibernation.stop_asking();
    }

    /// Ends the wait of a former leader's proposals, by the age of the last of them.
    pub(super) fn expire_proposals(&mut self, context: &Context<'_>) {
        let Some(proposed) = self.requests.proposals.last_proposed_at() else { return };
        let timeout_ms = context.config.tick_ms * u64::from(context.config.election_timeout_ticks);
        match context.now.since(proposed).as_millis() / u128::from(timeout_ms) {
            0 => {}
            1..OUTCOME_TIMEOUTS => self.requests.proposals.keep_awaited(LogIndex(u64::MAX)),
            _ => self.requests.proposals.give_up(),
        }
    }

    /// This peer's data are wrong. Requests are answered as if the leadership were lost, which soon
    /// happens (see [`Peer::tick_damaged`]).
    pub(super) fn stop_serving(&mut self, context: &Context<'_>) {
        if !self.is_leader() {
            return;
        }
        self.withdraw_delegate(context);
        let error = RegionError::NotLeader { region: self.region.id(), leader: None };
        self.requests.fail_unproposed(&error);
        self.requests.proposals.give_up();
        self.tick_damaged(context);
    }

    /// The error for a request that only the leader can serve; it names the leader if that is
    /// known.
    pub(super) fn not_leader(&self) -> RegionError {
        let leader = self.raft.leader_id().filter(|id| id.0 != self.me().id);
        let leader = leader.and_then(|id| self.find_peer(PeerId::from(id.0))).copied();
        RegionError::NotLeader { region: self.region.id(), leader }
    }

    /// The store whose peer leads this region, as far as this peer knows.
    pub(crate) fn leader_store(&self) -> Option<StoreId> {
        let leader = self.raft.leader_id()?;
        self.find_peer(PeerId::from(leader.0)).map(|peer| peer.store_id.into())
    }

    /// Checks that this peer leads and that the request means this store, peer and term.
    pub(super) fn check_leadership(
        &self,
        header: &RequestHeader,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        header.check_store(context.config.store_id)?;
        header.check_peer(self.peer_id())?;
        let term = self.leadership.term().ok_or_else(|| self.not_leader())?;
        header.check_term(term)?;
        if self.leadership.is_transferring() || self.is_damaged() {
            return Err(RegionError::NotLeader { region: self.region.id(), leader: None });
        }
        Ok(())
    }

    /// Lets readers read without the store loop, once everything of earlier terms is applied.
    pub(super) fn publish_delegate(&mut self, context: &Context<'_>) {
        let Some(term) = self.leadership.term() else { return };
        if self.leadership.delegate().is_some()
            || !self.has_applied_own_term()
            || self.snapshot.is_installing()
            || self.is_merging()
            || self.is_damaged()
        {
            return;
        }
        let delegate = ReadDelegate::new(self.region.meta().clone(), self.peer_id(), term);
        delegate.raise_safe_point(self.apply.gc_safe_point());
        let delegate = self.leadership.delegate.insert(Arc::new(delegate));
        context.registry.publish(self.region.id(), delegate.clone());
        self.suspend_full_followers(context);
        self.publish_lease(context);
    }

    /// Whether this leader has applied an entry of its own term, and with it everything of earlier
    /// terms.
    pub(super) fn has_applied_own_term(&self) -> bool {
        self.leadership.term() == Some(self.apply.applied_term())
    }

    /// Invalidates the read delegate: readers that still hold it are refused from now on.
    pub(super) fn withdraw_delegate(&mut self, context: &Context<'_>) {
        self.collect_reads();
        if self.leadership.delegate.take().is_some() {
            context.registry.withdraw(self.region.id());
        }
    }

    /// Readers at a lower timestamp are refused from now on. A leader announces every raise here
    /// before it proposes it, and publishes a delegate only when everything of earlier terms is
    /// applied; so no raise is applied unannounced.
    pub(super) fn raise_safe_point(&mut self, safe_point: u64) {
        self.apply.raise_safe_point(safe_point);
        if let Some(delegate) = self.leadership.delegate() {
            delegate.raise_safe_point(safe_point);
        }
    }

    /// A quorum has confirmed a message that this leader sent at `sent`. The lease is not renewed
    /// while a split or merge is under way (see [`Peer::propose_boundary_change`]).
    pub(super) fn renew_lease(&mut self, sent: Instant, context: &Context<'_>) {
        if !self.is_leader() {
            return;
        }
        if self.is_changing_boundaries() || self.is_merging() {
            return;
        }
        // A store with shorter timeouts would vote before a longer lease has ended.
        let limits = self.region.others().filter_map(|p| context.reports.of(p.store_id).lease());
        let duration = limits.fold(context.config.lease(), Ord::min);
        if let Some(lease) = &mut self.leadership.lease {
            lease.set_duration(duration);
        }
        if self.leadership.renew_lease(sent) {
            self.publish_lease(context);
        }
    }

    /// Renews the lease from the time at which the newest committed entry was proposed: a quorum
    /// has confirmed this leader since then.
    pub(super) fn renew_lease_by_commit(&mut self, context: &Context<'_>) {
        if !self.is_leader() {
            return;
        }
        let commit = self.raft.commit_index();
        if let Some(sent) = self.requests.proposals.newest_committed_at(self.raft.term(), commit) {
            self.renew_lease(sent, context);
        }
    }

    pub(super) fn publish_lease(&self, context: &Context<'_>) {
        if self.has_applied_own_term()
            && context.config.reads == ReadMode::Lease
            && let (Some(lease), Some(delegate)) =
                (self.leadership.lease, self.leadership.delegate())
        {
            delegate.set_lease(lease.until());
        }
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        self.raft.commit_index()
    }

    /// The commit index of a leader with entries beyond it, unless full disks hold them up: no
    /// other leader would commit them then, and it could not serve reads either.
    pub(crate) fn awaited_commit(&self, context: &Context<'_>) -> Option<LogIndex> {
        let commit = self.raft.commit_index();
        let waits = self.is_leader() && commit < self.raft.last_index();
        let have_space = || self.region().peers.iter().all(|peer| self.has_space(peer, context));
        (waits && self.region.others().next().is_some() && have_space()).then_some(commit)
    }

    pub(crate) fn resign(&mut self, context: &Context<'_>) {
        self.raft.resign();
        self.observe_leadership(context);
    }

    /// Campaigns at once: this store's peer led the undivided region or is the only voter, so it is
    /// likely to be elected.
    pub(crate) fn campaign(&mut self, context: &Context<'_>) {
        self.raft.campaign();
        self.observe_leadership(context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_ends_with_the_term_and_its_lease_before() {
        let at = Instant::from_ms;
        let mut leadership = Leadership::default();
        assert!(!leadership.renew_lease(at(0)), "a follower has none");
        leadership.begin(Term(7), Duration::from_millis(400));
        assert!(leadership.renew_lease(at(100)));
        leadership.begin_transfer();
        leadership.give_up_transfer(true);
        assert!(!leadership.renew_lease(at(200)), "void for the rest of the term");
        leadership.begin_transfer();
        leadership.end();
        leadership.begin(Term(8), Duration::from_millis(400));
        assert!(!leadership.is_transferring() && leadership.renew_lease(at(300)));
    }
}
