//! Raft's requests for snapshots to send, and the snapshots that the applier makes for them.
//!
//! Raft requests a snapshot in the middle of a step and gets `SnapshotTemporarilyUnavailable`. The
//! request goes to the applier with the next `StoreReady`; the snapshot waits here until Raft asks
//! again, and is taken when the message that Raft then writes is sent. A request that makes no
//! progress for too long is dropped, because a snapshot keeps old data in the engine alive; if Raft
//! still needs it, it asks again.

use std::collections::BTreeMap;

use proto::ids::PeerId;
use raft::{LogIndex, Message, NodeId, Snapshot};

use super::Peer;
use crate::apply::{ApplyTask, SnapshotReady};
use crate::msg::SnapshotSend;
use crate::ready::ReadyBuilder;
use crate::snapshot::encode_meta;

#[derive(Debug)]
enum State {
    /// Raft has asked; the applier does not know yet.
    Wanted,
    /// The applier was asked.
    Requested,
    /// The snapshot is made, and waits for Raft to ask again.
    Made(SnapshotReady),
    /// Raft has the snapshot, and its message is about to be sent.
    Taken(SnapshotReady),
}

#[derive(Debug)]
struct Request {
    state: State,
    /// Ticks since it entered this state.
    age_ticks: u32,
}

impl Request {
    fn new(state: State) -> Request {
        Request { state, age_ticks: 0 }
    }
}

/// The requests of one region, by receiver.
#[derive(Debug, Default)]
pub(super) struct SnapshotRequests {
    requests: BTreeMap<PeerId, Request>,
}

impl SnapshotRequests {
    /// Returns a snapshot for `to` at `at_least` or later. If there is none yet, it is requested.
    pub(super) fn get(&mut self, to: PeerId, at_least: LogIndex) -> Option<Snapshot> {
        let request = self.requests.entry(to).or_insert_with(|| Request::new(State::Wanted));
        let made = match &request.state {
            State::Wanted | State::Requested => return None,
            State::Made(made) | State::Taken(made) => made.clone(),
        };
        if made.meta.index < at_least {
            *request = Request::new(State::Wanted);
            return None;
        }
        let snapshot = Snapshot {
            index: made.meta.index,
            term: made.meta.term,
            conf_state: made.meta.conf_state.clone(),
            data: encode_meta(&made.meta),
        };
        *request = Request::new(State::Taken(made));
        Some(snapshot)
    }

    /// Whether there are requests that the applier does not know of.
    pub(super) fn has_wanted(&self) -> bool {
        self.requests.values().any(|request| matches!(request.state, State::Wanted))
    }

    /// The receivers of up to `count_max` snapshots that the applier is now asked for.
    fn take_wanted(&mut self, count_max: usize) -> Vec<PeerId> {
        let requests = self.requests.iter_mut();
        let wanted = requests.filter(|(_, request)| matches!(request.state, State::Wanted));
        let mut taken = Vec::new();
        for (to, request) in wanted.take(count_max) {
            *request = Request::new(State::Requested);
            taken.push(*to);
        }
        taken
    }

    /// The applier has made a snapshot.
    fn on_made(&mut self, ready: SnapshotReady) {
        if let Some(request) = self.requests.get_mut(&ready.to)
            && matches!(request.state, State::Requested)
        {
            *request = Request::new(State::Made(ready));
        }
    }

    /// Takes the snapshot that belongs to a message for `to`.
    fn take_for_message(&mut self, to: PeerId) -> Option<SnapshotReady> {
        let request = self.requests.remove(&to)?;
        match request.state {
            State::Taken(ready) => Some(ready),
            State::Wanted | State::Requested | State::Made(_) => {
                self.requests.insert(to, request);
                None
            }
        }
    }

    /// How many requests hold, or will soon hold, a snapshot of the engine.
    fn open_count(&self) -> usize {
        self.requests.values().filter(|request| !matches!(request.state, State::Wanted)).count()
    }

    /// Drops the requests that have made no progress for `keep_ticks`.
    pub(super) fn tick(&mut self, keep_ticks: u32) {
        self.requests.retain(|_, request| {
            request.age_ticks += 1;
            request.age_ticks < keep_ticks
        });
    }

    /// Drops all requests, because leadership is lost.
    pub(super) fn clear(&mut self) {
        self.requests.clear();
    }
}

impl Peer {
    /// Sends a snapshot's message together with its data, or not at all.
    pub(super) fn send_snapshot(&mut self, message: Message, out: &mut ReadyBuilder) {
        let to = PeerId::from(message.to.0);
        let source = self.raft.storage_mut().snapshot_requests_mut().take_for_message(to);
        match (source, self.find_peer(to).copied(), self.envelope(message)) {
            (Some(source), Some(to), Some(message)) => {
                let region = self.region.id();
                self.log_gc.on_snapshot_sent();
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::Engine;
    use engine::mem::MemEngine;
    use proto::metapb;
    use raft::{ConfState, Term};

    use super::*;
    use crate::apply::SnapshotMeta;

    const TO: PeerId = PeerId::new(30);

    fn ready(index: u64) -> SnapshotReady {
        let meta = SnapshotMeta {
            index: LogIndex(index),
            term: Term(6),
            conf_state: ConfState::simple([10, 30], []),
            region: metapb::Region { id: 2, ..Default::default() },
            state_hash: 0,
            gc_safe_point: 0,
            merging: None,
            term_starts: Vec::new(),
        };
        let engine = Arc::new(MemEngine::new()).snapshot();
        SnapshotReady { region: 2.into(), to: TO, meta, summary: Default::default(), engine }
    }

    #[test]
    fn a_request_goes_from_raft_to_the_applier_and_back() {
        let mut requests = SnapshotRequests::default();
        assert_eq!(requests.get(TO, LogIndex(5)), None);
        assert!(requests.has_wanted());
        assert_eq!(requests.take_wanted(0), [], "the limit is reached");
        assert_eq!(requests.take_wanted(4), [TO]);
        assert_eq!(requests.take_wanted(4), [], "requested once");
        requests.on_made(ready(9));
        assert!(requests.take_for_message(TO).is_none(), "raft has not taken it");
        assert_eq!(requests.get(TO, LogIndex(5)).map(|snapshot| snapshot.index), Some(LogIndex(9)));
        assert!(requests.take_for_message(TO).is_some());
        assert_eq!(requests.open_count(), 0);
    }

    #[test]
    fn a_snapshot_that_is_too_old_is_requested_again() {
        let mut requests = SnapshotRequests::default();
        requests.get(TO, LogIndex(5));
        requests.take_wanted(4);
        requests.on_made(ready(9));
        assert_eq!(requests.get(TO, LogIndex(10)), None);
        assert!(requests.has_wanted());
    }

    #[test]
    fn a_request_without_progress_is_dropped() {
        let mut requests = SnapshotRequests::default();
        requests.get(TO, LogIndex(5));
        requests.take_wanted(4);
        requests.on_made(ready(9));
        for _ in 0..10 {
            requests.tick(10);
        }
        assert_eq!(requests.open_count(), 0);
        requests.on_made(ready(9));
        assert_eq!(requests.open_count(), 0, "no longer wanted");
    }
}
