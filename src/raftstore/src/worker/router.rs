//! Sends inputs to a store, from any thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::metapb::Impairment;
use proto::pdpb::SilentStore;
use proto::raft_serverpb::RaftMessage;

use super::counters::{Counters, Histograms};
use super::inbox::{Inbox, Input};
use crate::msg::StoreMsg;

/// Maximum number of Raft messages that wait for the store loop. Further ones are dropped: Raft
/// resends them, and an overloaded store gains nothing from old heartbeats.
pub(super) const RAFT_MESSAGES_QUEUED_MAX: usize = 16 << 10;

/// Why an input was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Too many Raft messages wait; these were dropped.
    #[error("too many Raft messages are waiting")]
    Full,
    /// The store has stopped. Replies in the input have been answered.
    #[error("the store has been stopped")]
    Stopped,
}

/// Sends inputs to a store. Cheap to clone; never blocks.
#[derive(Clone)]
pub struct Router {
    pub(super) inbox: Arc<Inbox>,
    queued: Arc<Queued>,
    impairment: Arc<AtomicI32>,
    silent_stores: Arc<Mutex<Vec<SilentStore>>>,
    counters: Arc<Counters>,
}

/// Waiting Raft messages.
#[derive(Debug, Default)]
struct Queued {
    messages: AtomicUsize,
    bytes: AtomicUsize,
    /// The limit of `bytes`. Messages that arrive while few entries wait may exceed it.
    bytes_max: usize,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("queued", &self.queued).finish_non_exhaustive()
    }
}

impl Router {
    pub(super) fn new(bytes_max: usize, counters: Arc<Counters>) -> Router {
        let queued = Arc::new(Queued { bytes_max, ..Queued::default() });
        Router {
            inbox: Arc::default(),
            queued,
            impairment: Arc::default(),
            silent_stores: Arc::default(),
            counters,
        }
    }

    pub fn send(&self, msg: StoreMsg) -> Result<(), SendError> {
        match msg {
            StoreMsg::Raft(message) => self.send_raft(vec![message]),
            msg => self.push(Input::Msg(msg)),
        }
    }

    /// Queues Raft messages that arrived together. If too many wait already, only the pings are
    /// queued: the leases of all regions depend on them.
    pub fn send_raft(&self, mut messages: Vec<RaftMessage>) -> Result<(), SendError> {
        // A store loop that hangs must not collect pings without end.
        let takes_pings =
            self.queued.messages.load(Ordering::Relaxed) < 2 * RAFT_MESSAGES_QUEUED_MAX;
        let pings: Vec<_> =
            messages.extract_if(.., |one| takes_pings && one.ping.is_some()).collect();
        if !pings.is_empty() {
            self.queued.messages.fetch_add(pings.len(), Ordering::Relaxed);
            self.push(Input::Pings(pings))?;
        }
        if messages.is_empty() {
            return Ok(());
        }
        let bytes = messages.iter().map(entry_bytes).sum();
        if !self.has_room(bytes) {
            self.counters.raft_messages_dropped.add(messages.len() as u64);
            return Err(SendError::Full);
        }
        self.push_raft(messages, bytes)
    }

    /// The work of the threads so far.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    pub fn histograms(&self) -> &Histograms {
        &self.counters.histograms
    }

    /// The store's impairment at its last tick. The call does not wait for the store loop.
    pub fn impairment(&self) -> Impairment {
        self.impairment.load(Ordering::Relaxed).try_into().unwrap_or_default()
    }

    /// Publishes the store's impairment, and returns the previous one.
    pub(super) fn set_impairment(&self, impairment: Impairment) -> Impairment {
        self.impairment.swap(impairment.into(), Ordering::Relaxed).try_into().unwrap_or_default()
    }

    /// The stores that did not answer this one at its last tick.
    pub fn silent_stores(&self) -> Vec<SilentStore> {
        self.silent_stores.lock().clone()
    }

    pub(super) fn set_silent_stores(&self, stores: Vec<SilentStore>) {
        *self.silent_stores.lock() = stores;
    }

    pub(super) fn stop(&self) {
        // Sending fails only if the store has stopped already.
        let _ = self.push(Input::Stop);
    }

    fn push(&self, input: Input) -> Result<(), SendError> {
        if self.inbox.push(input) { Ok(()) } else { Err(SendError::Stopped) }
    }

    fn has_room(&self, bytes: usize) -> bool {
        let queued = self.queued.as_ref();
        let waiting = queued.bytes.load(Ordering::Relaxed);
        // A busy queue is never empty, so a nearly empty one takes entries of any size, too.
        let full = queued.messages.load(Ordering::Relaxed) >= RAFT_MESSAGES_QUEUED_MAX
            || (waiting > queued.bytes_max / 16 && bytes > 0 && waiting + bytes > queued.bytes_max);
        !full
    }

    fn push_raft(&self, messages: Vec<RaftMessage>, bytes: usize) -> Result<(), SendError> {
        self.queued.messages.fetch_add(messages.len(), Ordering::Relaxed);
        self.queued.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.push(Input::Raft(messages, bytes))
    }

    /// Counts Raft messages that have left the queue.
    pub(super) fn taken(&self, messages: usize, bytes: usize) {
        self.queued.messages.fetch_sub(messages, Ordering::Relaxed);
        self.queued.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

fn entry_bytes(message: &RaftMessage) -> usize {
    let entries = message.message.as_ref().map_or(&[][..], |message| &message.entries);
    let in_short = message.briefs.iter().flat_map(|brief| &brief.commands);
    let data = entries.iter().map(|entry| &entry.data).chain(in_short);
    data.map(Bytes::len).sum()
}
