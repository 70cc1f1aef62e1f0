//! The outputs of one round of the store loop while they are being collected from the peers.
//!
//! The store begins a [`ReadyBuilder`], every dirty peer adds to it, and the store turns it into
//! the [`StoreReady`] that its driver carries out. Messages go through an [`Outbox`], which packs
//! the small ones; what must wait for a log write is kept in [`LogWrites`].

use std::collections::VecDeque;

use bytes::Bytes;
use engine::WriteBatch;
use proto::eraftpb::MessageType;
use proto::ids::StoreId;
use proto::internalpb::{Ping, ping};
use proto::metapb;
use proto::raft_serverpb::{Brief, BriefKind, RaftMessage};
use raft::wire;

use crate::apply::ApplyTask;
use crate::msg::StoreReady;
use crate::reply::Reply;

#[derive(Debug)]
pub(crate) struct ReadyBuilder {
    pub(crate) ready: StoreReady,
    /// Messages that wait for no log write.
    pub(crate) outbox: Outbox,
    /// The number of this round's log write, if there will be one.
    pub(crate) write_number: u64,
    pub(crate) batch: WriteBatch,
    /// Whether the log write must be synced.
    pub(crate) sync: bool,
    /// The log writes under way, and what waits for this round's.
    pub(crate) log_writes: LogWrites,
    /// How many more snapshots may be installed at present.
    pub(crate) installs_left: usize,
}

/// The most compact messages in one batch.
const BATCH_MESSAGES_MAX: usize = 16 << 10;

/// The most bytes of entries in one batch; the last message may exceed it.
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

/// Messages for other stores, in the order in which they were sent.
///
/// With many regions, envelopes would cost more than the heartbeats and single entries in them. So
/// messages in compact form ([`raft::wire::message_to_compact`]) for one store share an envelope, a
/// *batch*, until a whole message for that store comes between: what a peer sends in a later term
/// never leaves before what it sent in an earlier one. Heartbeats share no batch with appends,
/// because they travel apart ([`is_bulk`]).
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    messages: Vec<RaftMessage>,
    /// The open batches, at most one of each kind for each store.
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
        if self.is_empty() {
            *self = later;
            return;
        }
        let before = self.messages.len();
        self.open = later.open;
        self.open.iter_mut().for_each(|open| open.at += before);
        self.messages.extend(later.messages);
    }

    pub(crate) fn into_messages(self) -> Vec<RaftMessage> {
        self.messages
    }
}

/// An envelope that belongs to no region.
fn between_stores(from: StoreId, to: StoreId) -> RaftMessage {
    let peer = |store: StoreId| metapb::Peer { store_id: store.get(), ..Default::default() };
    RaftMessage { from_peer: Some(peer(from)), to_peer: Some(peer(to)), ..RaftMessage::default() }
}

/// A ping in its envelope.
pub fn ping_message(from: StoreId, to: StoreId, kind: ping::Kind) -> RaftMessage {
    RaftMessage { ping: Some(Box::new(Ping { kind: Some(kind) })), ..between_stores(from, to) }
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

/// The outputs, of all regions together, that one log write holds back.
#[derive(Debug, Default)]
pub(crate) struct HeldOutput {
    /// Messages that promise what is being written.
    pub(crate) outbox: Outbox,
    /// Tasks for which the applier reads what is being written.
    pub(crate) tasks: Vec<ApplyTask>,
    pub(crate) replies: Vec<Reply<()>>,
}

impl HeldOutput {
    fn is_empty(&self) -> bool {
        self.outbox.is_empty() && self.tasks.is_empty() && self.replies.is_empty()
    }
}

#[derive(Debug)]
struct LogWriteInFlight {
    /// The tick at which the write began.
    tick: u64,
    /// Bytes of entries from other stores.
    received_bytes: u64,
    held: HeldOutput,
}

/// The log writes under way, and the outputs that wait until each of them is durable.
///
/// Writes are numbered from 1 without gaps, and complete in order.
#[derive(Debug, Default)]
pub(crate) struct LogWrites {
    last_number: u64,
    in_flight: VecDeque<LogWriteInFlight>,
    /// The tick at which writes were last completed.
    completed_tick: u64,
    /// The output that waits for the write that begins next.
    next: HeldOutput,
    /// Bytes of entries from other stores that the next write will hold.
    next_received_bytes: u64,
}

impl LogWrites {
    /// The number of the write that begins next.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// The output that waits for the write that begins next.
    pub(crate) fn held_by_next(&mut self) -> &mut HeldOutput {
        &mut self.next
    }

    /// Whether any output waits for the write that begins next.
    pub(crate) fn next_is_awaited(&self) -> bool {
        !self.next.is_empty()
    }

    /// The output that waits for write `number`, which must be under way or next.
    pub(crate) fn held_by(&mut self, number: u64) -> &mut HeldOutput {
        if number == self.next_number() {
            return &mut self.next;
        }
        let later =
            self.last_number.checked_sub(number).and_then(|later| usize::try_from(later).ok());
        let at = later.and_then(|later| self.in_flight.len().checked_sub(later + 1));
        let write = at.and_then(|at| self.in_flight.get_mut(at));
        write
            .map(|write| &mut write.held)
            .unwrap_or_else(|| panic!("log write {number} is not under way"))
    }

    /// The next write begins, at `tick`.
    pub(crate) fn begin(&mut self, number: u64, tick: u64) {
        assert_eq!(number, self.next_number(), "log writes are numbered without gaps");
        self.last_number = number;
        let held = std::mem::take(&mut self.next);
        let received_bytes = std::mem::take(&mut self.next_received_bytes);
        self.in_flight.push_back(LogWriteInFlight { tick, received_bytes, held });
    }

    /// Entries have arrived from another store.
    pub(crate) fn on_received(&mut self, bytes: u64) {
        self.next_received_bytes += bytes;
    }

    /// A round has ended without a write: none of the entries that arrived was new.
    pub(crate) fn skip(&mut self) {
        self.next_received_bytes = 0;
    }

    /// Bytes of entries from other stores that are not durable yet.
    pub(crate) fn received_bytes(&self) -> u64 {
        let in_flight: u64 = self.in_flight.iter().map(|write| write.received_bytes).sum();
        in_flight + self.next_received_bytes
    }

    /// The writes up to `number` are durable, at `tick`: releases the output that waited for them,
    /// in order.
    pub(crate) fn finish(&mut self, number: u64, tick: u64) -> impl Iterator<Item = HeldOutput> {
        assert!(number <= self.last_number, "log write {number} was never begun");
        self.completed_tick = tick;
        let left = usize::try_from(self.last_number - number).unwrap_or(usize::MAX);
        let done = self.in_flight.len().saturating_sub(left);
        self.in_flight.drain(..done).map(|write| write.held)
    }

    /// No write will complete any more: drops all held output but the replies, which are returned.
    pub(crate) fn abandon(&mut self) -> Vec<Reply<()>> {
        let next = std::mem::take(&mut self.next);
        self.in_flight
            .drain(..)
            .map(|write| write.held)
            .chain([next])
            .flat_map(|held| held.replies)
            .collect()
    }

    /// For how many ticks a write has been under way and none was completed. On a busy store a
    /// write waits for the sync before its own, so its age says less about the disk.
    pub(crate) fn stalled_ticks(&self, tick: u64) -> u64 {
        let since = self.in_flight.front().map(|write| write.tick.max(self.completed_tick));
        since.map_or(0, |since| tick.saturating_sub(since))
    }

    /// The number of writes under way.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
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
        let mut outbox = Outbox::default();
        let mut later = Outbox::default();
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

    #[test]
    fn output_is_released_by_the_write_it_waits_for() {
        let mut writes = LogWrites::default();
        let task = |region: u64| ApplyTask::Snapshot { region: region.into(), to: 1.into() };
        writes.held_by_next().tasks.push(task(1));
        assert!(writes.next_is_awaited());
        writes.begin(1, 70);
        writes.begin(2, 75);
        assert_eq!(writes.stalled_ticks(80), 10);
        writes.held_by(1).tasks.push(task(2));
        writes.held_by(3).tasks.push(task(3));
        let released = |writes: &mut LogWrites, number| {
            let tasks = writes.finish(number, 80).flat_map(|held| held.tasks);
            tasks.map(|task| task.region().get()).collect::<Vec<_>>()
        };
        assert_eq!(released(&mut writes, 1), [1, 2]);
        assert_eq!(writes.stalled_ticks(83), 3, "a write was completed at tick 80");
        assert_eq!(released(&mut writes, 2), []);
        assert_eq!(writes.stalled_ticks(90), 0, "nothing is under way");
        writes.begin(3, 80);
        assert_eq!(released(&mut writes, 3), [3]);
        assert_eq!(writes.in_flight(), 0);
    }
}
