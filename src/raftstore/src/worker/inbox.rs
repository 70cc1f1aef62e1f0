//! The queue of the store loop.
//!
//! Clients' writes wait apart from the other inputs, because the loop may leave them for a later
//! turn ([`super::group_commit`]). They wake it only once enough of them wait.
//!
//! The messages of peers wait apart too, and are taken last. Otherwise the store would take a
//! backlog of them for a stalled disk, or for the silence of the stores whose pings are behind it.
//!
//! Dropping an input answers its reply, which may send another input. So none is dropped under the
//! lock.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use proto::raft_serverpb::RaftMessage;

use crate::error::RegionError;
use crate::msg::{StoreMsg, WriteRequest};

/// An input of the store loop.
#[expect(
    clippy::large_enum_variant,
    reason = "most inputs are requests; a box for each costs more"
)]
pub(super) enum Input {
    Msg(StoreMsg),
    Pings(Vec<RaftMessage>),
    /// Messages of peers that arrived together, and the size of their entries.
    Raft(Vec<RaftMessage>, usize),
    Stop,
}

#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    inputs: VecDeque<Input>,
    peer_messages: VecDeque<Input>,
    writes: VecDeque<WriteRequest>,
    waker: Option<Waker>,
    /// The number of waiting writes that wakes the loop.
    writes_awaited: usize,
    is_closed: bool,
}

impl State {
    /// The number of inputs that are not writes.
    fn other_inputs(&self) -> usize {
        self.inputs.len() + self.peer_messages.len()
    }
}

impl Inbox {
    /// Queues an input. Returns false, and answers the input, if the store loop has ended.
    pub(super) fn push(&self, input: Input) -> bool {
        let mut state = self.0.lock();
        if state.is_closed {
            drop(state);
            if let Input::Msg(StoreMsg::Write(write)) = input {
                refuse(write);
            }
            return false;
        }
        match input {
            Input::Msg(StoreMsg::Write(write)) => {
                state.writes.push_back(write);
                if state.writes.len() < state.writes_awaited {
                    return true;
                }
            }
            input @ Input::Raft(..) => state.peer_messages.push_back(input),
            input => state.inputs.push_back(input),
        }
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        true
    }

    /// Takes the next input that is not a write.
    pub(super) fn pop(&self) -> Option<Input> {
        let mut state = self.0.lock();
        state.inputs.pop_front().or_else(|| state.peer_messages.pop_front())
    }

    /// Moves the oldest writes to `taken`, at most `count_max`.
    pub(super) fn take_writes(&self, count_max: usize, taken: &mut Vec<WriteRequest>) {
        let writes = &mut self.0.lock().writes;
        taken.extend(writes.drain(..count_max.min(writes.len())));
    }

    /// The numbers of the waiting writes, and of the other inputs.
    pub(super) fn lengths(&self) -> (usize, usize) {
        let state = self.0.lock();
        (state.writes.len(), state.other_inputs())
    }

    /// Waits for a number of writes, or for any other input.
    pub(super) fn poll(&self, cx: &Context<'_>, writes: usize) -> Poll<()> {
        let mut state = self.0.lock();
        if state.other_inputs() > 0 || state.writes.len() >= writes {
            return Poll::Ready(());
        }
        state.waker = Some(cx.waker().clone());
        state.writes_awaited = writes;
        Poll::Pending
    }

    /// Answers the waiting inputs, and refuses later ones.
    pub(super) fn close(&self) {
        let closed = State { is_closed: true, ..State::default() };
        let left = std::mem::replace(&mut *self.0.lock(), closed);
        left.writes.into_iter().for_each(refuse);
    }
}

/// The write was never proposed, so its client may send it to another store. A reply that is only
/// dropped would report an unknown outcome.
fn refuse(write: WriteRequest) {
    write.reply.fail(RegionError::NotLeader { region: write.header.region, leader: None });
}
