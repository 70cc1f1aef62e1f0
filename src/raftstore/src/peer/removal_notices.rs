//! Notifies removed peers of their removal, and asks whether this peer was removed itself. The
//! destruction of a peer is in `store/destroy.rs`.

use std::sync::Arc;

use proto::ids::{PeerId, StoreId};
use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use proto::{eraftpb, metapb};
use raft::LogIndex;

use super::state::Peer;
use crate::msg::RegionQuery;

impl Peer {
    /// Sends the removal notices that are due.
    pub(super) fn tick_removal_notices(&mut self) {
        if self.members.removal_notices.is_empty() || !self.log.persistence.is_membership_durable()
        {
            return;
        }
        let known = self.commit_known_to_majority();
        for (peer, at) in self.members.removal_notices.take_up_to(known) {
            let notice = self.tombstone_notice(peer, Some(at));
            self.outgoing.push(notice);
        }
    }

    /// The highest index that a majority of the voters know to be committed.
    fn commit_known_to_majority(&self) -> LogIndex {
        let status = self.raft.status();
        let voters = &status.conf_state.voters;
        let mut known: Vec<LogIndex> = status
            .progress
            .iter()
            .filter(|progress| voters.contains(&progress.id))
            .map(|p| if p.id.0 == self.region.me().id { status.commit } else { p.commit })
            .collect();
        known.sort_unstable();
        let majority = known.len() / 2 + 1;
        known.len().checked_sub(majority).map_or(LogIndex(0), |at| known[at])
    }

    /// The message that tells `to` that it is no longer a member. It carries a committed position
    /// at or behind the removal: a member that does not know yet that the removal is committed may
    /// ask the removed peer for its vote, and then learns it.
    pub(crate) fn tombstone_notice(&self, to: metapb::Peer, at: Option<LogIndex>) -> RaftMessage {
        let index = at.unwrap_or(self.raft.commit_index());
        let commit = self.raft.log().term(index).ok().map(|term| eraftpb::Message {
            commit: index.0,
            commit_term: term.0,
            ..eraftpb::Message::default()
        });
        RaftMessage {
            message: commit.map(Box::new),
            region_id: self.region.id().get(),
            from_peer: Some(self.me()),
            to_peer: Some(to),
            region_epoch: self.region().region_epoch,
            is_tombstone: true,
            ..RaftMessage::default()
        }
    }

    /// Whether this peer knows, durably, that `peer` is no longer a member. `epoch` is the one that
    /// `peer` knows.
    pub(crate) fn has_removed(&self, peer: &metapb::Peer, epoch: &metapb::RegionEpoch) -> bool {
        let own = self.region().region_epoch.unwrap_or_default();
        self.is_initialized()
            && self.log.persistence.is_membership_durable()
            && epoch.conf_ver < own.conf_ver
            && self.find_peer(PeerId::from(peer.id)).is_none()
    }

    /// Remembers a sender that the region does not list, so that it can be answered.
    pub(crate) fn add_unknown_peer(&mut self, unknown: metapb::Peer) {
        if self.find_peer(unknown.id.into()).is_none() {
            self.members.stale_check.add_unknown_peer(unknown);
        }
    }

    /// A member, or an unknown peer that has sent a message.
    pub(super) fn find_known_peer(&self, id: PeerId) -> Option<&metapb::Peer> {
        self.find_peer(id).or_else(|| self.members.stale_check.find_unknown_peer(id))
    }

    /// Whether this peer knows a peer `id` on `store`.
    pub(crate) fn knows_peer_on(&self, id: PeerId, store: StoreId) -> bool {
        self.find_known_peer(id).is_some_and(|peer| peer.store_id == store.get())
    }

    /// Asks all known peers whether this one is still a member.
    pub(crate) fn stale_questions(&self) -> Vec<RaftMessage> {
        let known = self.region().peers.iter().chain(self.members.stale_check.unknown_peers());
        let others = known.filter(|peer| peer.id != self.me().id);
        let question = |to: &metapb::Peer| RaftMessage {
            region_id: self.region.id().get(),
            from_peer: Some(self.me()),
            to_peer: Some(*to),
            region_epoch: self.region().region_epoch,
            extra_msg: Some(ExtraMessage {
                r#type: ExtraMessageType::MsgCheckStalePeer.into(),
                ..ExtraMessage::default()
            }),
            ..RaftMessage::default()
        };
        others.map(question).collect()
    }

    /// Asks the scheduler the same.
    pub(super) fn region_question(&self) -> RegionQuery {
        RegionQuery { region: Arc::clone(self.region.meta()), peer: self.me() }
    }
}
