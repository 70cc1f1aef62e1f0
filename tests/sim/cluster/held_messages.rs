//! Holds back selected messages and snapshots between stores, until a scenario delivers or drops
//! them.

use super::Cluster;
use crate::event::{Event, StoreEvent};
use crate::layout::store_index;
use crate::time::Nanos;
use proto::eraftpb::MessageType;
use proto::raft_serverpb::RaftMessage;

/// The properties by which a message is selected.
#[derive(Clone, Copy, Debug)]
pub struct Envelope {
    pub from: usize,
    pub to: usize,
    pub region: u64,
    /// The kind is `None` for a message that is not Raft's.
    pub kind: Option<MessageType>,
    pub commit: u64,
    pub reject: bool,
    /// Heartbeats that confirm a read have a context, and so do their responses.
    pub has_context: bool,
    /// Whether the message tells the receiver of its removal.
    pub is_tombstone: bool,
}

impl Envelope {
    fn of(to: usize, message: &RaftMessage) -> Envelope {
        let content = message.message.as_deref();
        Envelope {
            from: store_index(message.from_peer.map_or(0, |peer| peer.store_id)),
            to,
            region: message.region_id,
            kind: content.map(|content| content.msg_type()),
            commit: content.map_or(0, |content| content.commit),
            reject: content.is_some_and(|content| content.reject),
            has_context: content.is_some_and(|content| !content.context.is_empty()),
            is_tombstone: message.is_tombstone,
        }
    }

    pub fn is(self, kind: MessageType) -> bool {
        self.kind == Some(kind)
    }
}

#[derive(Default)]
pub(super) struct HeldMessages {
    filter: Option<Box<dyn Fn(Envelope) -> bool>>,
    /// The held messages, in the order of sending.
    messages: Vec<(Envelope, StoreEvent)>,
}

impl Cluster {
    /// Holds further messages that match `filter`, which replaces the previous filter.
    pub fn hold(&mut self, filter: impl Fn(Envelope) -> bool + 'static) {
        self.held.filter = Some(Box::new(filter));
    }

    /// Lets further messages pass. The held ones stay held.
    pub fn stop_holding(&mut self) {
        self.held.filter = None;
    }

    pub(super) fn is_filtering(&self) -> bool {
        self.held.filter.is_some()
    }

    pub fn is_holding(&self, filter: impl Fn(Envelope) -> bool) -> bool {
        self.held.messages.iter().any(|(envelope, _)| filter(*envelope))
    }

    /// Delivers the held messages that match `filter`.
    pub fn release(&mut self, filter: impl Fn(Envelope) -> bool) {
        for (envelope, event) in std::mem::take(&mut self.held.messages) {
            match filter(envelope) {
                true => self.deliver_at(self.now(), envelope.to, event),
                false => self.held.messages.push((envelope, event)),
            }
        }
    }

    /// Loses the held messages and lets further ones pass.
    pub fn drop_held(&mut self) {
        for (_, event) in std::mem::take(&mut self.held).messages {
            self.on_undeliverable(event);
        }
    }

    /// A batch of messages is taken apart if some of them are held.
    pub(super) fn deliver_or_hold(&mut self, at: Nanos, to: usize, event: StoreEvent) {
        let (Some(filter), StoreEvent::Raft(message) | StoreEvent::Snapshot(message, ..)) =
            (&self.held.filter, &event)
        else {
            return self.deliver_at(at, to, event);
        };
        let envelope = Envelope::of(to, message);
        let parts = raftstore::store::unpack(message);
        if parts.iter().any(|part| filter(Envelope::of(to, part))) {
            for part in parts {
                self.deliver_or_hold(at, to, StoreEvent::Raft(Box::new(part)));
            }
        } else if parts.is_empty() && filter(envelope) {
            self.held.messages.push((envelope, event));
        } else {
            self.deliver_at(at, to, event);
        }
    }

    fn deliver_at(&mut self, at: Nanos, store: usize, event: StoreEvent) {
        self.queue.at(at, Event::Store { store, incarnation: None, event });
    }
}
