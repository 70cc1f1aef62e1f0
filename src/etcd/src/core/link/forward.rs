//! The calls that a forwarding gateway has forwarded over one link.
//!
//! A write without a response may have taken effect, so it times out and is never sent again. A
//! *vital* call, which renews or reads leases, is safe to repeat, and does not wait for a writer
//! that has fallen silent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::channel::mpsc::UnboundedSender;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::wire;
use crate::api::link::call_response::Outcome;
use crate::api::link::to_writer::Kind;
use crate::api::link::{Call, CallResponse, ToWriter, call};
use crate::core::error::{Error, Result};

/// Limits the memory that the writes of one forwarding gateway, with their results, take at the
/// writer.
const WINDOW_BYTES: u32 = 64 << 20;
/// A gateway that still writes this long after its link has failed has not just stopped.
const LASTING_FAILURE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The first connection is being made, and calls wait for it.
    Connecting,
    Up,
    Down,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Channel {
    Vital,
    Bulk,
}

pub(crate) struct Channels {
    pub(crate) vital: UnboundedSender<ToWriter>,
    pub(crate) bulk: UnboundedSender<ToWriter>,
}

struct Unanswered {
    channel: Channel,
    reply: oneshot::Sender<Result<Outcome>>,
    _room: Option<OwnedSemaphorePermit>,
}

struct Calls {
    state: State,
    channels: Option<Channels>,
    last_id: u64,
    unanswered: BTreeMap<u64, Unanswered>,
}

impl Calls {
    fn send(&self, channel: Channel, kind: Kind) {
        let Some(Channels { vital, bulk }) = &self.channels else { return };
        let sender = if channel == Channel::Vital { vital } else { bulk };
        // The responses of a channel tell of its end.
        let _ = sender.unbounded_send(ToWriter { kind: Some(kind) });
    }
}

/// When the gateway at the other end last counted as the writer.
#[derive(Default)]
struct Use {
    at: Duration,
    /// Its newest record, and when that was first seen.
    sequence: u64,
    written_at: Duration,
}

struct Failure {
    at: Duration,
    /// It is `None` once it was reported.
    reason: Option<String>,
}

pub(crate) struct Link {
    pub(crate) writer: u64,
    pub(crate) address: String,
    calls: Mutex<Calls>,
    pub(crate) state_changed: Notify,
    window: Arc<Semaphore>,
    last_use: Mutex<Use>,
    /// Whether the gateway at the other end has last said that it is the appointed writer.
    pub(crate) is_appointed: AtomicBool,
    /// The first failure since the link was last up.
    failure: Mutex<Option<Failure>>,
}

impl Link {
    pub(crate) fn new(writer: u64, address: String) -> Link {
        let calls = Calls {
            state: State::Connecting,
            channels: None,
            last_id: 0,
            unanswered: BTreeMap::new(),
        };
        Link {
            writer,
            address,
            calls: Mutex::new(calls),
            state_changed: Notify::new(),
            window: Arc::new(Semaphore::new(WINDOW_BYTES as usize)),
            last_use: Mutex::default(),
            is_appointed: AtomicBool::new(false),
            failure: Mutex::default(),
        }
    }

    pub(crate) fn state(&self) -> State {
        self.calls.lock().state
    }

    pub(crate) fn note_use(&self, sequence: u64, now: Duration) {
        let mut last = self.last_use.lock();
        let written_at = if sequence == last.sequence { last.written_at } else { now };
        *last = Use { at: now, sequence, written_at };
    }

    pub(crate) fn note_failure(&self, reason: String, now: Duration) {
        self.failure.lock().get_or_insert(Failure { at: now, reason: Some(reason) });
    }

    /// Returns the reason of a failure once, if the other gateway has gone on writing after it.
    pub(crate) fn take_lasting_failure(&self) -> Option<String> {
        let written_at = self.last_use.lock().written_at;
        let mut failure = self.failure.lock();
        let failure = failure.as_mut()?;
        if written_at < failure.at + LASTING_FAILURE {
            return None;
        }
        failure.reason.take()
    }

    pub(crate) fn unused_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last_use.lock().at)
    }

    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.lock().unanswered.is_empty()
    }

    /// Fails with [`Error::NotWriter`] if the call may be made again elsewhere.
    pub(crate) async fn call(&self, call: Call) -> Result<Outcome> {
        let channel = match call.kind {
            Some(call::Kind::Renew(_) | call::Kind::TimeToLive(_) | call::Kind::Leases(_)) => {
                Channel::Vital
            }
            _ => Channel::Bulk,
        };
        let room = match channel {
            Channel::Vital => None,
            Channel::Bulk => Some(self.room_for(&call).await),
        };
        let (reply, replied) = oneshot::channel();
        let id = self.start(call, Unanswered { channel, reply, _room: room })?;
        let _cancellation = Cancellation { link: self, id };
        replied.await.unwrap_or(Err(match channel {
            Channel::Vital => Error::NotWriter,
            Channel::Bulk => Error::Timeout,
        }))
    }

    async fn room_for(&self, call: &Call) -> OwnedSemaphorePermit {
        let bytes = call.result_bytes().saturating_add(call.encoded_len() as u64);
        let permits = bytes.min(WINDOW_BYTES.into()) as u32;
        Arc::clone(&self.window).acquire_many_owned(permits).await.expect("it is never closed")
    }

    fn start(&self, call: Call, unanswered: Unanswered) -> Result<u64> {
        let mut calls = self.calls.lock();
        if calls.state != State::Up {
            return Err(Error::NotWriter);
        }
        calls.last_id += 1;
        let id = calls.last_id;
        calls.send(unanswered.channel, Kind::Call(Call { id, ..call }));
        calls.unanswered.insert(id, unanswered);
        Ok(id)
    }

    pub(crate) fn send(&self, channel: Channel, kind: Kind) {
        self.calls.lock().send(channel, kind);
    }

    pub(crate) fn on_response(&self, CallResponse { id, outcome }: CallResponse) {
        if let Some(call) = self.calls.lock().unanswered.remove(&id) {
            // The caller may have stopped waiting.
            let _ = call.reply.send(wire::result_of(outcome));
        }
    }

    pub(crate) fn set_state(&self, state: State) {
        let mut calls = self.calls.lock();
        if calls.state != state {
            calls.state = state;
            // The vital calls end, so that their callers repeat them elsewhere.
            calls.unanswered.retain(|_, call| call.channel == Channel::Bulk);
            *self.failure.lock() = None;
            self.state_changed.notify_waiters();
        }
    }

    pub(crate) fn open(&self, channels: Channels) {
        self.calls.lock().channels = Some(channels);
    }

    pub(crate) fn close(&self) {
        self.set_state(State::Down);
        let mut calls = self.calls.lock();
        calls.channels = None;
        calls.unanswered.clear();
    }
}

/// Tells the writer when a call is dropped, so that a backlog does not fill up with such calls.
struct Cancellation<'a> {
    link: &'a Link,
    id: u64,
}

impl Drop for Cancellation<'_> {
    fn drop(&mut self) {
        let calls = self.link.calls.lock();
        if let Some(call) = calls.unanswered.get(&self.id) {
            calls.send(call.channel, Kind::Cancel(self.id));
        }
    }
}
