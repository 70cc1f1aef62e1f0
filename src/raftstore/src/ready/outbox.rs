//! Messages for other stores, in the order in which they were sent.
//!
//! With many regions, envelopes would cost more than the heartbeats and single entries in them. So
//! messages in compact form ([`raft::wire::message_to_compact`]) for one store share an envelope, a
//! *batch*, until a whole message for that store comes between: what a peer sends in a later term
//! never leaves before what it sent in an earlier one. Heartbeats share no batch with appends,
//! because they travel apart ([`is_bulk`]).

use bytes::Bytes;
use proto::eraftpb::MessageType;
use proto::ids::StoreId;
use proto::metapb;
use proto::raft_serverpb::{Brief, BriefKind, RaftMessage};
use raft::wire;

/// Compact messages in one batch at most.
const BATCH_MESSAGES_MAX: usize = 16 << 10;

/// Bytes of entries in one batch at most; the last message may exceed it.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A batch that takes more messages.
#[derive(Clone, Copy, Debug)]
struct OpenBatch {
    to: StoreId,
    is_bulk: bool,
    /// Its position in [`Outbox::messages`].
    at: usize,
    command_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    messages: Vec<RaftMessage>,
    /// At most one of each kind for each store.
    open: Vec<OpenBatch>,
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Adds a message in an envelope of its own.
    pub(crate) fn push(&mut self, message: RaftMessage) {
        let to = message.to_peer.map_or(0, |peer| peer.store_id);
        self.open.retain(|open| open.to.get() != to);
        self.messages.push(message);
    }

    pub(crate) fn extend(&mut self, messages: impl IntoIterator<Item = RaftMessage>) {
        messages.into_iter().for_each(|message| self.push(message));
    }

    /// Adds a compact message to the batch for store `to`.
    pub(crate) fn push_compact(&mut self, from: StoreId, to: StoreId, compact: Brief) {
        let command_bytes = compact.commands.iter().map(Bytes::len).sum();
        let messages = &mut self.messages;
        let has_room = |open: &&mut OpenBatch| {
            messages[open.at].briefs.len() < BATCH_MESSAGES_MAX
                && open.command_bytes < BATCH_BYTES_MAX
        };
        let is_bulk = is_bulk_kind(compact.kind());
        let open = self.open.iter_mut().find(|open| (open.to, open.is_bulk) == (to, is_bulk));
        if let Some(open) = open.filter(has_room) {
            open.command_bytes += command_bytes;
            messages[open.at].briefs.push(compact);
            return;
        }
        self.open.retain(|open| (open.to, open.is_bulk) != (to, is_bulk));
        self.open.push(OpenBatch { to, is_bulk, at: messages.len(), command_bytes });
        messages.push(RaftMessage { briefs: vec![compact], ..between_stores(from, to) });
    }

    /// Adds the messages of `later` behind those that are here.
    pub(crate) fn append(&mut self, later: Outbox) {
        let before = self.messages.len();
        self.open = later.open;
        self.open.iter_mut().for_each(|open| open.at += before);
        self.messages.extend(later.messages);
    }

    pub(crate) fn into_messages(self) -> Vec<RaftMessage> {
        self.messages
    }
}

/// Whether a message carries entries, or must keep its order among those that do. All others are
/// small and decide who leads, so a transport must not let them wait behind these.
pub fn is_bulk(message: &RaftMessage) -> bool {
    match (&message.message, message.briefs.first()) {
        (Some(whole), _) => {
            matches!(whole.msg_type(), MessageType::MsgAppend | MessageType::MsgAppendResponse)
        }
        (None, first) => first.is_some_and(|compact| is_bulk_kind(compact.kind())),
    }
}

fn is_bulk_kind(kind: BriefKind) -> bool {
    matches!(kind, BriefKind::Append | BriefKind::Accepted)
}

/// An envelope that belongs to no region.
pub(crate) fn between_stores(from: StoreId, to: StoreId) -> RaftMessage {
    let peer = |store: StoreId| metapb::Peer { store_id: store.get(), ..Default::default() };
    RaftMessage { from_peer: Some(peer(from)), to_peer: Some(peer(to)), ..RaftMessage::default() }
}

/// Expands the compact messages in `message` to whole ones, for observers. Their region epochs are
/// missing.
pub fn unpack(message: &RaftMessage) -> Vec<RaftMessage> {
    let peer = |id: u64, store: &Option<metapb::Peer>| {
        store.map(|store| metapb::Peer { id, store_id: store.store_id, ..Default::default() })
    };
    let whole = |compact: &Brief| {
        let inner = wire::message_from_compact(compact.clone())?;
        Some(RaftMessage {
            region_id: compact.region_id,
            from_peer: peer(compact.from, &message.from_peer),
            to_peer: peer(compact.to, &message.to_peer),
            message: Some(Box::new(wire::message_to_proto(inner))),
            ..RaftMessage::default()
        })
    };
    message.briefs.iter().filter_map(whole).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: StoreId = StoreId::new(1);
    const TWO: StoreId = StoreId::new(2);
    const THREE: StoreId = StoreId::new(3);

    fn push_heartbeat(outbox: &mut Outbox, to: StoreId, term: u64) {
        outbox.push_compact(ME, to, Brief { term, ..Brief::default() });
    }

    /// For each message its store and the terms of its compact messages.
    fn sent(outbox: Outbox) -> Vec<(u64, Vec<u64>)> {
        let to = |message: &RaftMessage| message.to_peer.map_or(0, |peer| peer.store_id);
        let terms = |message: &RaftMessage| message.briefs.iter().map(|b| b.term).collect();
        outbox.into_messages().iter().map(|message| (to(message), terms(message))).collect()
    }

    #[test]
    fn compact_messages_share_an_envelope_until_a_whole_message_comes_between() {
        let mut outbox = Outbox::default();
        push_heartbeat(&mut outbox, TWO, 1);
        push_heartbeat(&mut outbox, THREE, 2);
        push_heartbeat(&mut outbox, TWO, 3);
        outbox.push(between_stores(ME, TWO));
        push_heartbeat(&mut outbox, TWO, 4);
        push_heartbeat(&mut outbox, THREE, 5);
        let expected = [(2, vec![1, 3]), (3, vec![2, 5]), (2, vec![]), (2, vec![4])];
        assert_eq!(sent(outbox), expected);
    }

    #[test]
    fn appended_messages_stay_behind_earlier_ones() {
        let (mut outbox, mut later) = (Outbox::default(), Outbox::default());
        push_heartbeat(&mut outbox, TWO, 1);
        push_heartbeat(&mut outbox, THREE, 2);
        later.push(between_stores(ME, THREE));
        push_heartbeat(&mut later, TWO, 3);
        outbox.append(later);
        push_heartbeat(&mut outbox, TWO, 4);
        push_heartbeat(&mut outbox, THREE, 5);
        let expected = [(2, vec![1]), (3, vec![2]), (3, vec![]), (2, vec![3, 4]), (3, vec![5])];
        assert_eq!(sent(outbox), expected);
    }
}
