//! The election after the leader's store has failed: the remaining voters campaign one after the
//! other, so that they do not split the votes. The store decides when it begins
//! (`store/failover.rs`).

use proto::metapb;
use raft::{Message, MessageBody, NodeId, Role};

use super::{Context, Peer};
use crate::membership::is_voter;

/// Ticks between the first campaigns of two peers that lost the same leader.
const CAMPAIGN_STEP_TICKS: u32 = 3;

impl Peer {
    /// The process of this peer's leader has failed, so no lease rests on this peer any more.
    /// `pre_vote` is a request that it had to ignore until now.
    pub(crate) fn forget_leader(&mut self, pre_vote: Option<Message>, context: &Context<'_>) {
        self.binding = None;
        // A voter that campaigns already goes first.
        let rank = self.campaign_rank(context).max(u32::from(pre_vote.is_some()));
        self.campaign_after(rank, context);
        if let Some(pre_vote) = pre_vote
            && self.step(pre_vote.clone(), context).is_ok()
        {
            self.campaign_if_ahead(&pre_vote, context);
        }
        self.observe_leadership(context);
    }

    /// The leader has released this peer. The peer that may have made it step down campaigns
    /// first.
    pub(super) fn await_successor(&mut self, context: &Context<'_>) {
        self.campaign_after(1 + self.campaign_rank(context), context);
    }

    /// Lets Raft vote from now on, and campaign after `rank` other voters.
    fn campaign_after(&mut self, rank: u32, context: &Context<'_>) {
        // Before the store's start this peer may have been bound to another leader. Only Raft's own
        // wait keeps that promise.
        let may_be_promised = context.tick < context.config.election_timeout_ticks.into();
        if !may_be_promised {
            let goes_first = rank == 0 && self.raft.leader_id().is_some();
            self.raft.forget_leader(1 + rank * CAMPAIGN_STEP_TICKS);
            if goes_first {
                self.campaign_with_next_turn();
            }
        }
    }

    /// The number of voters that campaign before this one. Impaired stores go last.
    fn campaign_rank(&self, context: &Context<'_>) -> u32 {
        let order = |peer: &metapb::Peer| {
            (context.impairment_of(peer.store_id), self.succession_order(peer.id))
        };
        let me = order(&self.me());
        self.other_voters_left(context).filter(|peer| order(peer) < me).count() as u32
    }

    /// Orders peers that are equally fit to lead. Each region has another order, so that the other
    /// stores share the leaderships of one that fails or stops.
    pub(super) fn succession_order(&self, peer_id: u64) -> u64 {
        peer_id.wrapping_add(self.region.id().get()).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Campaigns at once if `pre_vote` is from the only other voter left, and that one
    /// cannot win because its log is behind.
    pub(crate) fn campaign_if_ahead(&mut self, pre_vote: &Message, context: &Context<'_>) {
        let MessageBody::RequestPreVote(request) = &pre_vote.body else { return };
        let own = self.raft.status();
        if (own.last_term, own.last_index) > (request.last_term, request.last_index)
            && own.leader.is_none()
            && own.role != Role::Candidate
            && self.other_voters_left(context).all(|peer| peer.id == pre_vote.from.0)
        {
            self.campaign(context);
        }
    }

    fn other_voters_left<'a>(
        &'a self,
        context: &'a Context<'_>,
    ) -> impl Iterator<Item = &'a metapb::Peer> {
        self.region.others().filter(|peer| {
            let store = peer.store_id.into();
            let is_gone = context.stores.has_failed(store) || context.stores.is_suspected(store);
            is_voter(peer) && !is_gone && self.raft.leader_id() != Some(NodeId(peer.id))
        })
    }
}
