//! Sending Raft's messages: whole, compact, or with a snapshot.
//!
//! A compact message shares an envelope with those of other regions ([`crate::ready`]). Its
//! receiver must know the region. So a peer gets compact messages only if it has answered within
//! the last two heartbeat intervals, or if its store has failed anyway; every other peer gets whole
//! messages, which also create peers and tell removed ones that they are. Entries and their
//! responses take the compact form only while this peer is quiet, that is, one of many.

use bytes::Bytes;
use proto::ids::{PeerId, StoreId};
use proto::raft_serverpb::{Brief, BriefKind, RaftMessage};
use raft::{LogIndex, Message, MessageBody, NodeId};

use super::state::{Context, Peer};
use crate::apply::{ApplyTask, SnapshotReady};
use crate::msg::SnapshotSend;
use crate::ready::{Outbox, ReadyBuilder};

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
        if !message.body.is_heartbeat() && !self.activity.tick_rate.is_quiet() {
            return None;
        }
        let compact = raft::wire::message_to_compact(message)?;
        let to = self.find_peer(PeerId::from(compact.to))?;
        let store = StoreId::from(to.store_id);
        let recent_ticks = 2 * self.raft.heartbeat_interval() + 1;
        let is_response =
            matches!(compact.kind(), BriefKind::HeartbeatResponse | BriefKind::Accepted);
        let knows_region = is_response
            || self.members.heartbeats.is_live(PeerId::from(to.id), context.tick, recent_ticks)
            || context.stores.has_failed(store);
        let is_small = compact.commands.iter().map(Bytes::len).sum::<usize>() <= COMPACT_BYTES_MAX;
        (knows_region && is_small && compact.commit > 0)
            .then(|| (store, Brief { region_id: self.region.id().get(), ..compact }))
    }

    /// A message in an envelope of its own, unless its receiver is not known.
    fn envelope(&self, message: Message) -> Option<RaftMessage> {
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
        let persisted = self.log.persistence.is_idle();
        for message in self.raft.take_heartbeat_messages(persisted) {
            match self.compact(&message, context) {
                Some((store, compact)) => {
                    outbox.push_compact(context.config.store_id, store, compact);
                }
                None => self.outgoing.extend(self.envelope(message)),
            }
        }
    }

    /// Sends a snapshot's message together with its data, or not at all.
    fn send_snapshot(&mut self, message: Message, out: &mut ReadyBuilder) {
        let to = PeerId::from(message.to.0);
        let source = self.raft.storage_mut().snapshot_requests_mut().take_for_message(to);
        match (source, self.find_peer(to).copied(), self.envelope(message)) {
            (Some(source), Some(to), Some(message)) => {
                let region = self.region.id();
                out.ready.snapshots.push(SnapshotSend { region, to, message, source });
            }
            _ => self.raft.report_snapshot(NodeId(to.get()), false),
        }
    }

    /// Whether Raft wants snapshots that the applier does not know of.
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.raft.storage().wants_snapshot()
    }

    /// Tasks for the applier to make up to `count_max` of the snapshots that Raft wants.
    pub(crate) fn request_snapshots(&mut self, count_max: usize) -> Vec<ApplyTask> {
        let region = self.region.id();
        let wanted = self.raft.storage_mut().snapshot_requests_mut().take_wanted(count_max);
        wanted.into_iter().map(|to| ApplyTask::Snapshot { region, to }).collect()
    }

    /// The applier has made a snapshot.
    pub(crate) fn on_snapshot_made(&mut self, ready: SnapshotReady) {
        self.raft.storage_mut().snapshot_requests_mut().on_made(ready);
    }

    /// The attempt to send a snapshot has ended.
    pub(crate) fn on_snapshot_sent(&mut self, to: PeerId, ok: bool) {
        self.raft.report_snapshot(NodeId(to.get()), ok);
    }

    /// How many snapshots the applier was asked for that have not been given to the sender.
    pub(crate) fn open_snapshots(&mut self) -> usize {
        self.raft.storage_mut().snapshot_requests_mut().open_count()
    }
}
