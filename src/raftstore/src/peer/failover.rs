//! The election after the leader's store has failed: the remaining voters campaign one after the
//! other, so that they do not split the votes. The store decides when it begins
//! (`store/failover.rs`).

use proto::metapb;
use raft::{Message, MessageBody, Role};

use super::{Context, Peer};
use crate::membership::is_voter;

/// Ticks between the first campaigns of two peers that lost the same leader.
const CAMPAIGN_STEP_TICKS: u32 = 3;

impl Peer {
    /// The store of this peer's leader has failed, so no lease rests on this peer any more.
    /// `pre_vote` is a request that it had to ignore until now.
    pub(crate) fn forget_leader(&mut self, pre_vote: Option<Message>, context: &Context<'_>) {
        self.hibernation.wake_to_campaign();
        // Impaired stores go last. The others have another order in each region, so that they share
        // the new leaders.
        let region = self.region.id().get();
        let order = |peer: &metapb::Peer| {
            let mixed = peer.id.wrapping_add(region).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            (context.impairment_of(peer.store_id), mixed)
        };
        let me = order(&self.me());
        let rank = self.other_voters_left(context).filter(|peer| order(peer) < me).count();
        // A voter that campaigns already goes first.
        let rank = rank.max(usize::from(pre_vote.is_some()));
        // Voters of earlier versions wait for silence, and drop a request that is a tick early.
        let timeout_ticks = u64::from(context.config.election_timeout_ticks);
        let is_early =
            |store| context.stores.last_contact_tick(store) + timeout_ticks > context.tick;
        let at_once = self.leader_store().is_some_and(is_early);
        self.raft.forget_leader(1 + rank as u32 * CAMPAIGN_STEP_TICKS);
        if rank == 0 && at_once {
            self.raft.campaign();
        }
        if let Some(pre_vote) = pre_vote
            && self.step(pre_vote.clone(), context).is_ok()
        {
            self.campaign_if_ahead(&pre_vote, context);
        }
        self.observe_leadership(context);
    }

    /// Campaigns before its turn if `pre_vote` is from the only other voter left, and that one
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
        self.region
            .others()
            .filter(|peer| is_voter(peer) && !context.stores.has_failed(peer.store_id.into()))
    }
}
