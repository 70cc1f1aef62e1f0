//! Raft's messages: stepping those that arrive, and sending them whole or in compact form.
//!
//! A compact message shares an envelope with those of other regions ([`crate::ready`]). Its
//! receiver must know the region. So a peer gets compact messages only if it has given a sign of
//! life within the last two heartbeat intervals, or if its store has failed anyway. Every other
//! peer gets whole messages, which also create peers and tell removed ones that they are.

use bytes::Bytes;
use proto::ids::{PeerId, StoreId};
use proto::internalpb::Notice;
use proto::metapb;
use proto::raft_serverpb::{Brief, BriefKind, ExtraMessage, ExtraMessageType, RaftMessage};
use raft::{LogIndex, Message, MessageBody, NodeId};

use super::binding::is_transfer_vote;
use super::{Context, Peer};
use crate::msg::RegionQuery;
use crate::ready::{Outbox, ReadyBuilder};

/// What this peer has to tell others beside Raft's messages, until the next `StoreReady` takes it.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub(super) messages: Vec<RaftMessage>,
    /// Notices for followers, each with its store. They are taken at the end of each visit.
    pub(super) notices: Vec<(StoreId, Notice)>,
    /// Questions to the scheduler whether this peer is still a member.
    pub(super) questions: Vec<RegionQuery>,
    /// Whether the scheduler is to get a region heartbeat. A follower sends none.
    pub(super) heartbeat_due: bool,
    /// The peers that the last region heartbeat called down or pending. When that changes, the next
    /// one is due.
    pub(super) reported_unhealthy: Vec<PeerId>,
}

impl Outgoing {
    /// Whether no messages and no questions wait. A region heartbeat may be due all the same.
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.questions.is_empty()
    }

    /// Requests a region heartbeat if these are not the peers that the last one reported.
    pub(super) fn compare_unhealthy(&mut self, peers: impl Iterator<Item = PeerId>) {
        self.heartbeat_due |= !peers.eq(self.reported_unhealthy.iter().copied());
    }
}

/// Messages with more bytes of entries get an envelope of their own.
const COMPACT_BYTES_MAX: usize = 64 << 10;

/// Whether a message is one that a peer without any state can take: it may create its receiver.
pub(crate) fn is_first_message(body: &MessageBody) -> bool {
    match body {
        MessageBody::RequestVote(_) | MessageBody::RequestPreVote(_) => true,
        MessageBody::Heartbeat { commit, .. } => *commit == LogIndex(0),
        _ => false,
    }
}

impl Peer {
    pub(super) fn send(
        &mut self,
        messages: Vec<Message>,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        for message in messages {
            if matches!(message.body, MessageBody::Snapshot(_)) {
                self.send_snapshot(message, out);
            } else {
                self.post(message, context, &mut out.outbox);
            }
        }
    }

    /// Adds a message to `outbox`, in compact form if possible.
    pub(super) fn post(&self, message: Message, context: &Context<'_>, outbox: &mut Outbox) {
        match self.compact(&message, context) {
            Some((store, compact)) => outbox.push_compact(context.config.store_id, store, compact),
            None => outbox.extend(self.envelope(message)),
        }
    }

    /// The compact form of a message and the store it goes to, if it may be sent in this form.
    fn compact(&self, message: &Message, context: &Context<'_>) -> Option<(StoreId, Brief)> {
        let compact = raft::wire::message_to_compact(message)?;
        let to = self.find_peer(PeerId::from(compact.to))?;
        let store = StoreId::from(to.store_id);
        let recent_ticks = 2 * u64::from(context.heartbeat_ticks);
        let is_response =
            matches!(compact.kind(), BriefKind::HeartbeatResponse | BriefKind::Accepted);
        let knows_region = is_response
            || self.silent_ticks(to.id.into(), context).is_some_and(|ticks| ticks <= recent_ticks)
            || context.stores.has_failed(store);
        let is_small = compact.commands.iter().map(Bytes::len).sum::<usize>() <= COMPACT_BYTES_MAX;
        (knows_region && is_small && compact.commit > 0)
            .then(|| (store, Brief { region_id: self.region.id().get(), ..compact }))
    }

    /// A message in an envelope of its own, unless its receiver is not known.
    pub(super) fn envelope(&self, message: Message) -> Option<RaftMessage> {
        let to = self.find_known_peer(PeerId::from(message.to.0))?;
        // The receiver may have to be created: its store must see whether another region holds the
        // range.
        let (start_key, end_key) = match is_first_message(&message.body) {
            true => (self.region().start_key.clone(), self.region().end_key.clone()),
            false => Default::default(),
        };
        Some(RaftMessage {
            start_key,
            end_key,
            region_id: self.region.id().get(),
            from_peer: Some(self.me()),
            to_peer: Some(*to),
            message: Some(Box::new(raft::wire::message_to_proto(message))),
            region_epoch: self.region().region_epoch,
            ..RaftMessage::default()
        })
    }

    /// Sends heartbeats and their responses without a `StoreReady`, if Raft has nothing else to
    /// send.
    pub(crate) fn send_heartbeats(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        let persisted = self.persistence.is_idle();
        for message in self.raft.take_heartbeat_messages(persisted) {
            match self.compact(&message, context) {
                Some((store, compact)) => {
                    outbox.push_compact(context.config.store_id, store, compact);
                }
                None => self.outgoing.messages.extend(self.envelope(message)),
            }
        }
    }

    /// Steps a message from another peer, which was admitted and decoded before.
    pub(crate) fn step(
        &mut self,
        message: Message,
        context: &Context<'_>,
    ) -> Result<(), raft::Error> {
        if self.is_bound_against(&message) {
            return Ok(());
        }
        self.heartbeats.record(PeerId::from(message.from.0), context.tick);
        let from_leader = message.term >= self.raft.term()
            && matches!(
                message.body,
                MessageBody::Append(_) | MessageBody::Heartbeat { .. } | MessageBody::Snapshot(_)
            );
        if from_leader {
            self.stale_check.on_leader_message();
        }
        if let Some(commit) = self.lost_entries() {
            let last_index = self.raft.last_index();
            let reason = raft::MessageError::CommitBeyondLog { commit, last_index };
            return Err(raft::Error::MessageRefused { from: message.from, reason });
        }
        if from_leader && let MessageBody::Append(append) = &message.body {
            self.check_divergence(append, context)
                .map_err(|reason| raft::Error::MessageRefused { from: message.from, reason })?;
        }
        let is_heartbeat = matches!(message.body, MessageBody::Heartbeat { .. });
        let is_response = message.term == self.raft.term()
            && matches!(
                message.body,
                MessageBody::HeartbeatResponse { .. } | MessageBody::AppendResponse(_)
            );
        let from = PeerId::from(message.from.0);
        let is_transfer_vote = is_transfer_vote(&message);
        let outcome = self.raft.step(message);
        self.check_binding(is_transfer_vote && outcome.is_ok());
        if is_heartbeat {
            self.check_lost_entries(&outcome, context);
        }
        self.observe_leadership(context);
        if is_response && outcome.is_ok() {
            self.ask_to_bind(from, context);
            self.on_response(from, context);
        }
        outcome
    }

    /// Messages to this store do not arrive.
    pub(crate) fn on_unreachable(&mut self, store: StoreId) {
        // Only a review resumes the replication. A leader without one has nothing in flight.
        if !self.is_leader() || !self.awaits_review() {
            return;
        }
        let there = self.region.meta().peers.iter().filter(|peer| peer.store_id == store.get());
        for peer in there {
            self.raft.report_unreachable(NodeId(peer.id));
        }
    }

    pub(super) fn extra_message(
        &self,
        to: &metapb::Peer,
        kind: ExtraMessageType,
        index: LogIndex,
    ) -> RaftMessage {
        RaftMessage {
            region_id: self.region.id().get(),
            from_peer: Some(self.me()),
            to_peer: Some(*to),
            region_epoch: self.region().region_epoch,
            extra_msg: Some(ExtraMessage {
                r#type: kind.into(),
                index: index.0,
                ..ExtraMessage::default()
            }),
            ..RaftMessage::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_due_when_a_reported_peer_recovers() {
        let mut outgoing = Outgoing::default();
        let peers = [1, 2].map(PeerId::from);
        outgoing.reported_unhealthy = peers.to_vec();
        outgoing.compare_unhealthy(peers.into_iter());
        assert!(!outgoing.heartbeat_due);
        outgoing.compare_unhealthy(peers[..1].iter().copied());
        assert!(outgoing.heartbeat_due);
    }
}
