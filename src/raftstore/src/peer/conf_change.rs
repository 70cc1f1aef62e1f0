//! Changing the region's peers: what the leader refuses, and what follows when a change is applied.
//!
//! The leader refuses whatever the appliers would refuse ([`membership::changed`]), and also:
//! - a change after which no majority of live peers with an up-to-date log would be left;
//! - the promotion of a learner that has not caught up;
//! - a second change before the first is applied;
//! - its own removal or demotion. It transfers leadership and says so: it would be the last to
//!   learn of its removal, and the others could depend on it to hear of theirs.

use bytes::Bytes;
use proto::ids::PeerId;
use proto::metapb::PeerRole::{IncomingVoter, Voter};
use proto::{metapb, pdpb};
use raft::{ConfChangeV2, Entry, Role};

use super::propose::refused;
use super::{Context, Peer};
use crate::error::RegionError;
use crate::membership::{self, ChangePeers, is_voter};

impl Peer {
    /// Proposes a change of peers, or refuses it with the reason. The header was checked before. An
    /// empty list leaves a joint membership.
    pub(crate) fn change_peers(
        &mut self,
        changes: Vec<pdpb::ChangePeer>,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_unchanging()?;
        if changes.is_empty() && !membership::is_joint(self.region()) {
            return Ok(());
        }
        let next = membership::changed(self.region(), &changes);
        let next = next.map_err(|refusal| refused(refusal.to_string()))?;
        self.check_leader_stays(&next, context)?;
        self.check_caught_up(&next, context)?;
        self.check_quorum(&next, context)?;
        self.propose_conf_change(changes, context)
    }

    fn propose_conf_change(
        &mut self,
        changes: Vec<pdpb::ChangePeer>,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        let (change, data) = if changes.is_empty() {
            (ConfChangeV2::leave_joint(), Bytes::new())
        } else {
            let change = membership::raft_change(&changes);
            let change = change.map_err(|refusal| refused(refusal.to_string()))?;
            (change, ChangePeers { epoch: self.epoch(), changes }.encode())
        };
        match self.raft.propose_conf_change(data, &change) {
            Ok(index) => {
                self.on_proposed(index, Vec::new(), context);
                Ok(())
            }
            Err(raft::Error::NotLeader { .. }) => Err(self.not_leader()),
            Err(error) => Err(refused(error.to_string())),
        }
    }

    /// The leader must be a voter afterwards; if not, a peer that is one takes over first.
    fn check_leader_stays(
        &mut self,
        next: &metapb::Region,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        let can_lead = |peer: &metapb::Peer| matches!(peer.role(), Voter | IncomingVoter);
        let me = self.me().id;
        if next.peers.iter().any(|peer| peer.id == me && can_lead(peer)) {
            return Ok(());
        }
        // A peer that becomes a voter with this very change cannot take over before it.
        let successors: Vec<PeerId> = next
            .peers
            .iter()
            .filter(|peer| can_lead(peer) && self.find_peer(peer.id.into()).is_some_and(can_lead))
            .map(|peer| PeerId::from(peer.id))
            .collect();
        if self.transfer_to_best(|id| successors.contains(&id), context) {
            Err(refused("the change removes the leader: leadership is being transferred first"))
        } else {
            Err(refused("the change removes the leader, and no live peer can take over"))
        }
    }

    /// A learner that is promoted must be live and have the log.
    fn check_caught_up(
        &self,
        next: &metapb::Region,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        let promoted =
            next.peers.iter().filter(|peer| is_voter(peer)).filter(|peer| {
                self.find_peer(peer.id.into()).is_some_and(|member| !is_voter(member))
            });
        for peer in promoted {
            if !self.is_live_and_replicating(peer.id.into(), context) {
                let id = peer.id;
                return Err(refused(format!("learner {id} is down or has not caught up")));
            }
        }
        Ok(())
    }

    /// Each majority that decides afterwards must consist of live peers that have the log.
    fn check_quorum(
        &self,
        next: &metapb::Region,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        let state = membership::conf_state(next);
        for voters in [&state.voters, &state.voters_outgoing] {
            let is_fit = |id: &&raft::NodeId| self.is_live_and_replicating(id.0.into(), context);
            let fit = voters.iter().filter(is_fit).count();
            if !voters.is_empty() && fit <= voters.len() / 2 {
                let of = voters.len();
                return Err(refused(format!("of {of} voters only {fit} would be live")));
            }
        }
        Ok(())
    }

    /// The applier has carried out a change: Raft follows.
    pub(super) fn on_conf_change(
        &mut self,
        entry: &Entry,
        region: metapb::Region,
        context: &Context<'_>,
    ) {
        // A snapshot that arrived while the applier still had this entry has given Raft a later
        // membership.
        let overtaken = self.raft.log().first_index() > entry.index;
        if !overtaken {
            // The applier decides by the same rules as Raft, so a refusal is a broken invariant.
            let change = raft::wire::decode_conf_change(entry).expect("the applier has decoded it");
            let applied = self.raft.apply_conf_change(&change);
            let id = self.region.id();
            assert!(applied.is_ok(), "region {id}: raft refuses {change:?}: {applied:?}");
        }
        let before = self.region.meta().clone();
        self.set_region(region, context);
        self.persistence.membership_changed();
        if self.raft.role() == Role::Leader {
            let is_gone = |peer: &&metapb::Peer| self.find_peer(peer.id.into()).is_none();
            let gone: Vec<_> = before.peers.iter().filter(is_gone).copied().collect();
            self.removal_notices.add(&gone, entry.index);
        }
    }
}
