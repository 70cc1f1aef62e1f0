//! A leader's lease: the followers that it has bound, and its notices to them
//! ([`crate::store_leases`]). The follower's side is in `binding`.
//!
//! # Invariants
//! 1. Bindings belong to one term, and each to the support under which it was confirmed.
//! 2. Every follower that was asked to bind is released, after the delegate was withdrawn.
//! 3. There is no lease during a transfer. Once `MsgTimeoutNow` was sent there is none for the rest
//!    of the term: that message may arrive at any time, and its election ends bindings.
//! 4. While a split or merge is proposed and not applied, answers to pings neither confirm nor
//!    extend the lease ([`Peer::propose_boundary_change`]).

use std::sync::Arc;

use proto::ids::{PeerId, StoreId};
use proto::internalpb::Notice;
use proto::internalpb::notice::{Action, Release};
use proto::metapb;
use raft::{LogIndex, ProgressStatus, Term};

use super::{Context, Peer};
use crate::config::ReadMode;
use crate::store_leases::{Lease, Standing, Support};
use crate::time::Instant;

/// A follower that was asked to bind.
#[derive(Debug)]
struct Follower {
    id: PeerId,
    store: StoreId,
    asked_tick: u64,
    /// The support under which it has last confirmed.
    support: Option<Arc<Support>>,
    /// The commit index in the last notice since then.
    told_commit: LogIndex,
}

#[derive(Debug, Default)]
pub(super) struct LeaseState {
    followers: Vec<Follower>,
    /// Whether a transfer has ended the lease.
    pub(super) is_void: bool,
    /// The latest end of the lease while a boundary change is under way.
    boundary_limit: Instant,
}

impl LeaseState {
    fn follower_mut(&mut self, id: PeerId) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.id == id)
    }

    /// The support under which a follower was last bound.
    pub(super) fn support_of(&self, id: PeerId) -> Option<&Arc<Support>> {
        self.followers.iter().find(|follower| follower.id == id)?.support.as_ref()
    }
}

impl Peer {
    /// Whether a follower is bound under the newest support id of its store.
    fn has_bound(&self, peer: &metapb::Peer, context: &Context<'_>) -> bool {
        let bound = self.leadership.lease.support_of(peer.id.into());
        let newest = context.support.of(peer.store_id.into());
        bound.zip(newest).is_some_and(|(bound, newest)| Arc::ptr_eq(bound, newest))
    }

    /// Whether a follower is bound, and its store answers pings.
    pub(super) fn is_supported_by(&self, peer: &metapb::Peer, context: &Context<'_>) -> bool {
        matches!(context.standing_of(peer), Standing::Supporting(_))
            && self.has_bound(peer, context)
            && !self.leadership.lease.is_void
    }

    /// A follower has responded. Asks it to bind, unless it is bound or was asked a moment ago.
    pub(super) fn ask_to_bind(&mut self, id: PeerId, context: &Context<'_>) {
        let Some(term) = self.leadership.term() else { return };
        let Some(peer) = self.find_peer(id).filter(|peer| !self.has_bound(peer, context)) else {
            return;
        };
        let store = StoreId::from(peer.store_id);
        let Some(support) = context.support.of(store) else { return };
        let asked_tick = context.tick;
        if asked_tick >= support.renewed_tick() + u64::from(context.config.election_timeout_ticks) {
            // Notices would pile up for a store that acknowledges none.
            return;
        }
        let retry_ticks = u64::from(context.heartbeat_ticks);
        let lease = &mut self.leadership.lease;
        match lease.follower_mut(id) {
            Some(follower) if asked_tick < follower.asked_tick + retry_ticks => return,
            Some(follower) => follower.asked_tick = asked_tick,
            None => {
                let told_commit = LogIndex(0);
                let follower = Follower { id, store, asked_tick, support: None, told_commit };
                lease.followers.push(follower);
            }
        }
        self.notify(store, id, term, Action::Bind(support.id().0));
    }

    /// A follower on `store` confirms that it is bound to the leader of a term, under `support`.
    pub(crate) fn on_bound(
        &mut self,
        store: StoreId,
        confirmed: &Notice,
        support: &Arc<Support>,
        context: &Context<'_>,
    ) {
        if self.leadership.term() == Some(Term(confirmed.term))
            && let Some(follower) = self.leadership.lease.follower_mut(confirmed.peer_id.into())
            && follower.store == store
        {
            follower.support = Some(support.clone());
            // A restart makes a follower forget the commit index.
            follower.told_commit = LogIndex(0);
            self.publish_lease(context);
        }
    }

    /// Releases the followers that are not among `kept`.
    pub(super) fn release_followers(&mut self, kept: &[metapb::Peer]) {
        let Some(term) = self.leadership.term() else { return };
        debug_assert!(self.leadership.delegate().is_none(), "readers would go on");
        let is_gone =
            |follower: &mut Follower| kept.iter().all(|peer| peer.id != follower.id.get());
        let released: Vec<_> = self.leadership.lease.followers.extract_if(.., is_gone).collect();
        for follower in released {
            self.notify(follower.store, follower.id, term, Action::Release(Release {}));
        }
    }

    /// Tells a bound follower how much of its log is committed, because no heartbeat will.
    pub(super) fn announce_commit(&mut self, progress: &ProgressStatus) {
        let id = PeerId::from(progress.id.0);
        let commit = self.raft.commit_index().min(progress.matched);
        if let Some(follower) = self.leadership.lease.follower_mut(id)
            && follower.told_commit < commit
            && let Ok(term) = self.raft.log().term(commit)
        {
            follower.told_commit = commit;
            let store = follower.store;
            self.notify(store, id, term, Action::Commit(commit.0));
        }
    }

    fn notify(&mut self, store: StoreId, to: PeerId, term: Term, action: Action) {
        let region_id = self.region.id().get();
        let notice = Notice { region_id, peer_id: to.get(), term: term.0, action: Some(action) };
        self.outgoing.notices.push((store, notice));
    }

    /// Takes the notices for the next pings.
    pub(crate) fn take_notices(&mut self) -> Vec<(StoreId, Notice)> {
        std::mem::take(&mut self.outgoing.notices)
    }

    /// A boundary change was proposed. Until it is applied, pings confirm nothing, and the lease
    /// lasts no longer than one that begins now.
    pub(super) fn limit_lease(&mut self, context: &Context<'_>) {
        // A new peer on a store with shorter timeouts would campaign before a longer lease ends.
        let leases = self.region.others().filter_map(|p| context.reports.of(p.store_id).lease());
        let shortest = leases.fold(context.config.lease(), Ord::min);
        self.leadership.lease.boundary_limit = match context.config.reads {
            ReadMode::Lease => context.now + shortest,
            ReadMode::ReadIndex => Instant::ZERO,
        };
        self.publish_lease(context);
    }

    /// Tells readers what the lease rests on. It must be called whenever that changes.
    pub(super) fn publish_lease(&self, context: &Context<'_>) {
        let Some(delegate) = self.leadership.delegate() else { return };
        let state = &self.leadership.lease;
        let limit = if state.is_void {
            Instant::ZERO
        } else if self.is_changing_boundaries() {
            state.boundary_limit
        } else {
            Instant::MAX
        };
        let bound = |follower: &Follower| Some((follower.id, follower.support.clone()?));
        let followers = state.followers.iter().filter_map(bound).collect();
        context.registry.set_lease(delegate, Lease { followers, limit });
    }
}
