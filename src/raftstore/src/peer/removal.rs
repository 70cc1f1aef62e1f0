//! How a peer learns that it was removed from its region. The store weighs the proof
//! (`store/stale.rs`) and destroys the peer (`store/destroy.rs`).
//!
//! # Removal notices
//! A removed peer usually does not learn of it from the log: the leader stops replicating to it
//! when it applies the change, before the commit index has reached that peer. So the leader sends
//! it one notice, as soon as a majority of the remaining voters know that the change is committed;
//! from then on nobody needs the removed peer's vote or log.
//!
//! # Stale checks
//! The notice may be lost. But the leader also releases the peer, and an unbound peer that has not
//! heard from a leader for a while asks whether it is still a member.
//!
//! Raft forgets a leader only when it campaigns, which learners and removed peers never do; so the
//! ticks are counted here.
//!
//! *Unknown peers* are senders that the region does not list: members of a later epoch than this
//! peer knows or, for an uninitialized peer, all members. They are remembered so that their
//! messages can be answered.

use std::sync::Arc;

use proto::ids::{PeerId, StoreId};
use proto::metapb;
use proto::raft_serverpb::{ExtraMessageType, LogPosition, RaftMessage};
use raft::LogIndex;

use super::{Context, Peer};
use crate::error::RegionError;
use crate::msg::RegionQuery;

#[derive(Debug, Default)]
pub(super) struct RemovalNotices {
    /// The removed peers, each with the index of the entry that removed it.
    waiting: Vec<(metapb::Peer, LogIndex)>,
}

impl RemovalNotices {
    pub(super) fn add(&mut self, removed: &[metapb::Peer], at: LogIndex) {
        self.waiting.extend(removed.iter().map(|peer| (*peer, at)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Takes the peers whose removal is known to be committed up to `known`.
    pub(super) fn take_up_to(&mut self, known: LogIndex) -> Vec<(metapb::Peer, LogIndex)> {
        let (due, waiting) = self.waiting.drain(..).partition(|(_, at)| *at <= known);
        self.waiting = waiting;
        due
    }
}

/// Unknown peers that are remembered at once. Beyond this number the oldest one is forgotten.
const UNKNOWN_PEERS_MAX: usize = 8;

/// Questions to the other peers before each question to the scheduler.
const PEER_QUESTIONS: u32 = 3;

/// Whom to ask whether this peer is still a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    Peers,
    Scheduler,
}

#[derive(Debug, Default)]
pub(super) struct StaleCheck {
    /// Ticks since a leader was heard from, or since the last question.
    silent_ticks: u32,
    /// Questions since a leader was heard from.
    asked: u32,
    unknown_peers: Vec<metapb::Peer>,
}

impl StaleCheck {
    pub(super) fn on_leader_message(&mut self) {
        self.silent_ticks = 0;
        self.asked = 0;
    }

    /// A tick has passed in which this peer did not lead. Returns a question every `period_ticks`
    /// without a leader.
    pub(super) fn tick(&mut self, period_ticks: u32) -> Option<Ask> {
        self.silent_ticks += 1;
        if self.silent_ticks < period_ticks {
            return None;
        }
        self.silent_ticks = 0;
        self.asked += 1;
        let scheduler = self.asked.is_multiple_of(PEER_QUESTIONS + 1);
        Some(if scheduler { Ask::Scheduler } else { Ask::Peers })
    }

    pub(super) fn add_unknown_peer(&mut self, unknown: metapb::Peer) {
        self.unknown_peers.retain(|known| known.id != unknown.id);
        if self.unknown_peers.len() == UNKNOWN_PEERS_MAX {
            self.unknown_peers.remove(0);
        }
        self.unknown_peers.push(unknown);
    }

    /// Forgets the unknown peers, because the region has changed and may list them now.
    pub(super) fn forget_unknown_peers(&mut self) {
        self.unknown_peers.clear();
    }

    fn find_unknown_peer(&self, id: PeerId) -> Option<&metapb::Peer> {
        self.unknown_peers.iter().find(|peer| peer.id == id.get())
    }
}

impl Peer {
    /// Sends the removal notices that are due.
    pub(super) fn tick_removal_notices(&mut self) {
        if self.removal_notices.is_empty() || !self.persistence.is_membership_durable() {
            return;
        }
        let known = self.commit_known_to_majority();
        for (peer, at) in self.removal_notices.take_up_to(known) {
            let notice = self.tombstone_notice(peer, Some(at));
            self.outgoing.messages.push(notice);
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
            .map(|p| if p.id.0 == self.me().id { status.commit } else { p.commit })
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
        let position = |term: raft::Term| Box::new(LogPosition { index: index.0, term: term.0 });
        RaftMessage {
            removed_at: self.raft.log().term(index).ok().map(position),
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
            && self.persistence.is_membership_durable()
            && epoch.conf_ver < own.conf_ver
            && self.find_peer(PeerId::from(peer.id)).is_none()
    }

    /// Remembers a sender that the region does not list, so that it can be answered.
    pub(crate) fn add_unknown_peer(&mut self, unknown: metapb::Peer) {
        if self.find_peer(unknown.id.into()).is_none() {
            self.stale_check.add_unknown_peer(unknown);
        }
    }

    /// A member, or an unknown peer that has sent a message.
    pub(super) fn find_known_peer(&self, id: PeerId) -> Option<&metapb::Peer> {
        self.find_peer(id).or_else(|| self.stale_check.find_unknown_peer(id))
    }

    /// Whether this peer knows a peer `id` on `store`.
    pub(crate) fn knows_peer_on(&self, id: PeerId, store: StoreId) -> bool {
        self.find_known_peer(id).is_some_and(|peer| peer.store_id == store.get())
    }

    /// Asks all known peers whether this one is still a member.
    fn stale_questions(&self) -> Vec<RaftMessage> {
        let known = self.region().peers.iter().chain(&self.stale_check.unknown_peers);
        let others = known.filter(|peer| peer.id != self.me().id);
        others
            .map(|to| self.extra_message(to, ExtraMessageType::MsgCheckStalePeer, LogIndex(0)))
            .collect()
    }

    /// A peer that hears no leader asks now and then whether it is still a member.
    pub(super) fn tick_stale_check(&mut self, context: &Context<'_>) {
        match self.stale_check.tick(context.config.stale_check_ticks) {
            Some(Ask::Peers) => self.outgoing.messages.extend(self.stale_questions()),
            Some(Ask::Scheduler) => {
                let region = Arc::clone(self.region.meta());
                let peer = self.me();
                self.outgoing.questions.push(RegionQuery { region, peer });
            }
            None => {}
        }
    }

    /// Whether the peer can be destroyed now: the applier knows it, or was never told of it, and no
    /// snapshot is being installed.
    pub(crate) fn can_be_destroyed(&self) -> bool {
        !self.snapshot.is_installing() && (!self.apply.is_registering() || !self.is_initialized())
    }

    /// The peer is taken from the store: nobody reads from it any more, and all requests are
    /// answered.
    pub(crate) fn prepare_destroy(&mut self, context: &Context<'_>) {
        self.withdraw_delegate(context);
        self.release_followers(&[]);
        // The remaining peers may still commit what was proposed here, so the outcome is open.
        for reply in self.requests.proposals.take_replies() {
            reply.fail(RegionError::StaleCommand);
        }
        self.fail_all(&RegionError::RegionNotFound { region: self.region.id() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_told_once_and_not_before_the_majority_knows() {
        let mut notices = RemovalNotices::default();
        let peer = |id| metapb::Peer { id, ..Default::default() };
        notices.add(&[peer(1)], LogIndex(7));
        notices.add(&[peer(2)], LogIndex(9));
        assert_eq!(notices.take_up_to(LogIndex(6)), []);
        assert_eq!(notices.take_up_to(LogIndex(8)), [(peer(1), LogIndex(7))]);
        assert_eq!(notices.take_up_to(LogIndex(8)), []);
        assert!(!notices.is_empty());
    }

    #[test]
    fn every_fourth_question_goes_to_the_scheduler_until_a_leader_is_heard() {
        let mut check = StaleCheck::default();
        let asked: Vec<_> = (0..10).filter_map(|_| check.tick(2)).collect();
        assert_eq!(asked, [Ask::Peers, Ask::Peers, Ask::Peers, Ask::Scheduler, Ask::Peers]);
        check.tick(2);
        check.on_leader_message();
        assert_eq!(check.tick(2), None);
    }

    #[test]
    fn the_latest_unknown_peers_are_remembered() {
        let mut check = StaleCheck::default();
        for id in 1..=10 {
            check.add_unknown_peer(metapb::Peer { id, ..Default::default() });
        }
        assert!(check.find_unknown_peer(2.into()).is_none());
        assert!(check.find_unknown_peer(3.into()).is_some());
        assert_eq!(check.unknown_peers.len(), UNKNOWN_PEERS_MAX);
    }
}
