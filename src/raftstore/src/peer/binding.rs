//! A follower's binding to its leader ([`crate::store_leases`]).
//!
//! A bound follower drops requests for votes and pre-votes, and has no election timer. The binding
//! ends only when the leader cannot use it for a lease any more:
//!
//! | event | why the lease no longer rests on this follower |
//! |---|---|
//! | its support id is withdrawn | The promise has ended. |
//! | the leader releases it | The leader has withdrawn its delegate before. |
//! | a transfer makes it campaign or vote | The leader has ended its lease for the term. |
//! | it hears a later leader | That one was elected, so the lease had ended for good. |
//! | it is destroyed | It never votes again. |
//! | its store restarts | Raft neither votes nor campaigns for an election timeout. |
//!
//! A higher term alone proves nothing, so the binding stays. It also outlasts a snapshot, and the
//! initialization by a split. The leader's side is in `lease`.

use proto::ids::StoreId;
use raft::{LogIndex, Message, MessageBody, Role, Term};

use super::{Context, Peer};
use crate::store_leases::SupportId;

#[derive(Clone, Copy, Debug)]
pub(super) struct Binding {
    /// The term of the leader.
    term: Term,
    support: SupportId,
}

/// Whether a message asks for a vote because a leader has handed its leadership over.
pub(super) fn is_transfer_vote(message: &Message) -> bool {
    matches!(&message.body, MessageBody::RequestVote(request) if request.transfer)
}

impl Peer {
    /// The support id under which this follower is bound.
    pub(crate) fn bound_under(&self) -> Option<SupportId> {
        self.binding.map(|binding| binding.support)
    }

    /// Binds this peer, if it follows a leader on `store` in `term`. Returns whether it does.
    pub(crate) fn bind(&mut self, store: StoreId, term: Term, support: SupportId) -> bool {
        let is_on_store = |id: raft::NodeId| self.knows_peer_on(id.0.into(), store);
        let follows = self.raft.term() == term && self.raft.leader_id().is_some_and(is_on_store);
        let binds = follows && self.lost_entries.is_none();
        if binds {
            self.binding = Some(Binding { term, support });
        }
        binds
    }

    /// The leader of `term` has stepped down, or has removed this peer.
    pub(crate) fn on_release(&mut self, term: Term, context: &Context<'_>) {
        if self.binding.take_if(|binding| binding.term == term).is_some() {
            self.await_successor(context);
        }
    }

    /// The leader tells that the entry at `index`, of `term`, is committed.
    pub(crate) fn on_commit_notice(&mut self, index: LogIndex, term: Term, context: &Context<'_>) {
        self.raft.commit_if_matches(index, term);
        // The region had no entry for a heartbeat interval, so no batch would form in less time.
        if context.deferral_ticks <= context.config.heartbeat_ticks {
            self.raft.defer_apply(false);
        }
    }

    /// Whether the binding forbids this peer to step a message.
    pub(super) fn is_bound_against(&self, message: &Message) -> bool {
        let Some(binding) = self.binding else { return false };
        let is_vote_request =
            matches!(message.body, MessageBody::RequestVote(_) | MessageBody::RequestPreVote(_));
        is_vote_request && !(is_transfer_vote(message) && message.term > binding.term)
    }

    /// Ends the binding if the message that Raft has just stepped allows that.
    pub(super) fn check_binding(&mut self, was_transfer_vote: bool) {
        let Some(binding) = self.binding else { return };
        let has_later_leader = self.raft.term() > binding.term && self.raft.leader_id().is_some();
        // Only `MsgTimeoutNow` makes a bound follower campaign.
        let is_transferee = self.raft.role() != Role::Follower;
        if has_later_leader || is_transferee || was_transfer_vote {
            self.binding = None;
        }
    }
}
