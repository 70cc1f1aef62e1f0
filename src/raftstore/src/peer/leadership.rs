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

use proto::ids::{PeerId, StoreId};
use proto::metapb::Impairment;
use raft::{LogIndex, Role, Term};

use super::lease::LeaseState;
use super::{Context, Peer};
use crate::error::RegionError;
use crate::local_reader::ReadDelegate;
use crate::msg::RequestHeader;

/// The term in which this peer leads, and its right to serve reads.
///
/// Invariants:
/// 1. Lease and delegate belong to one term; [`Leadership::end`] drops them.
/// 2. A delegate that was published is in the store's registry until it is withdrawn.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    term: Option<Term>,
    pub(super) lease: LeaseState,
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
            self.leadership.term = Some(term);
            self.begin_leader_upkeep(context);
            self.load.restart(context.now);
            self.heartbeats.reset(context.tick, self.region.meta());
            // Raft has proposed the first entry of the term itself.
            let first = self.raft.last_index();
            self.requests.proposals.keep_awaited(first);
            self.ticks.awaited_index = first;
            self.publish_delegate(context);
            self.suspend_full_followers(context);
        }
    }

    fn step_down(&mut self, context: &Context<'_>) {
        self.withdraw_delegate(context);
        self.release_followers(&[]);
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
        if self.binding.is_none() {
            self.raft.campaign();
            self.observe_leadership(context);
        }
    }
}
