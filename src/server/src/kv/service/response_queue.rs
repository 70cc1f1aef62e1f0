//! Responses of one `BatchCommands` stream that wait to be sent.
//!
//! Each response is added to the current message by the thread that produced it, so the stream
//! moves whole messages. The stream is woken by the first response after it found the queue empty.
//!
//! # Invariants
//! 1. Responses leave in the order they were added, except deferred reads.
//! 2. A message exceeds [`RESPONSE_BYTES_MAX`] only if it holds a single response.
//! 3. A closed queue is empty.
//!
//! Tests: below, and `kv/tests/stream.rs`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use proto::tikvpb::BatchCommandsResponse;
use proto::tikvpb::batch_commands_response as response;
use queue::Queue;
use tonic::Status;

use super::time_slice::TimeSlice;
use crate::counters::Counters;
use crate::kv::client_kind::ClientKind;
use crate::request_times::{RequestTimes, now_us};
use crate::response_memory::{LARGE_RESPONSE_BYTES, ReservedMemory, ResponseMemory};

/// Responses are merged into messages up to this size; a single one may be larger. Clients accept 4
/// MiB by default.
pub(crate) const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

pub(crate) type ResponseCmd = response::response::Cmd;

/// A read that runs when the queue is polled. It adds the response.
pub(crate) type Deferred = Box<dyn FnOnce() + Send>;

/// The responses that are sent together.
#[derive(Default)]
pub(crate) struct Message {
    pub(crate) response: BatchCommandsResponse,
    /// Encoded size of the responses.
    pub(crate) bytes: usize,
    /// The memory of the large ones, to be kept until the message is sent.
    pub(crate) memory: Vec<ReservedMemory>,
}

pub(crate) struct ResponseQueue {
    client: ClientKind,
    memory: Arc<ResponseMemory>,
    counters: Arc<Counters>,
    /// When the last message of requests was read: one reading of the clock serves them all.
    received_us: AtomicU64,
    /// Encoded size of all queued responses; changed under the lock of `state`.
    unsent_bytes: AtomicUsize,
    state: Mutex<State>,
}

impl Default for ResponseQueue {
    fn default() -> ResponseQueue {
        ResponseQueue::new(ClientKind::Tikv, Arc::default(), Arc::default())
    }
}

struct State {
    /// The last one is still being filled.
    messages: Queue<Message>,
    deferred: VecDeque<Deferred>,
    /// The status that ends the stream.
    failure: Option<Status>,
}

impl ResponseQueue {
    pub(crate) fn new(
        client: ClientKind,
        memory: Arc<ResponseMemory>,
        counters: Arc<Counters>,
    ) -> ResponseQueue {
        let messages = Queue::unbounded(RESPONSE_BYTES_MAX);
        let state = Mutex::new(State { messages, deferred: VecDeque::new(), failure: None });
        let unsent_bytes = AtomicUsize::new(0);
        ResponseQueue { client, memory, counters, received_us: 0.into(), unsent_bytes, state }
    }

    /// The client that reads the stream.
    pub(crate) fn client(&self) -> ClientKind {
        self.client
    }

    pub(crate) fn note_received(&self) {
        self.received_us.store(now_us(), Ordering::Relaxed);
    }

    pub(crate) fn received_us(&self) -> u64 {
        self.received_us.load(Ordering::Relaxed)
    }

    pub(crate) fn times(&self) -> &RequestTimes {
        &self.counters.request_times
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes.load(Ordering::Relaxed)
    }

    /// Adds a response, which takes about `bytes` when encoded.
    pub(crate) fn push(&self, id: u64, cmd: ResponseCmd, bytes: usize) {
        let is_large = bytes >= LARGE_RESPONSE_BYTES;
        self.add(id, Some(cmd), bytes, is_large.then(|| self.memory.count(bytes)));
    }

    /// Adds a response that has its memory already.
    pub(crate) fn push_large(
        &self,
        id: u64,
        cmd: ResponseCmd,
        bytes: usize,
        memory: ReservedMemory,
    ) {
        self.add(id, Some(cmd), bytes, Some(memory));
    }

    /// Answers a command that this store does not know.
    pub(crate) fn push_unknown(&self, id: u64) {
        self.add(id, None, 0, None);
    }

    fn add(&self, id: u64, cmd: Option<ResponseCmd>, bytes: usize, memory: Option<ReservedMemory>) {
        let mut state = self.state.lock();
        let Some(message) = state.messages.grow_last(bytes) else { return };
        message.bytes += bytes;
        message.memory.extend(memory);
        let batch = &mut message.response;
        if let Some(ResponseCmd::GetHealthFeedback(feedback)) = &cmd {
            // Go's client reads it from the message, not from the response.
            batch.health_feedback = feedback.health_feedback;
        }
        batch.request_ids.push(id);
        batch.responses.push(response::Response { cmd });
        self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
        let wakeup = state.messages.take_wakeup();
        drop(state);
        wakeup.wake();
    }

    pub(crate) fn defer(&self, read: Deferred) {
        let mut state = self.state.lock();
        if state.messages.is_closed() {
            return;
        }
        state.deferred.push_back(read);
        let wakeup = state.messages.take_wakeup();
        drop(state);
        wakeup.wake();
    }

    pub(crate) fn fail(&self, status: Status) {
        let mut state = self.state.lock();
        state.failure = Some(status);
        let wakeup = state.messages.take_wakeup();
        drop(state);
        wakeup.wake();
    }

    /// To be called after a poll, so that a later failure wakes the task.
    pub(crate) fn take_failure(&self) -> Option<Status> {
        self.state.lock().failure.take()
    }

    /// Runs deferred reads until `slice` is used up or a message is full, then returns the next
    /// message. If there is none, the task is woken at the next response; but if the slice is used
    /// up, it must poll again.
    pub(crate) fn poll_next(&self, cx: &Context<'_>, slice: &mut TimeSlice) -> Poll<Message> {
        let mut state = self.state.lock();
        while let Some(read) = state.deferred.pop_front() {
            // The responses that the reads add are found below.
            drop(state.messages.take_wakeup());
            drop(state);
            slice.start();
            read();
            state = self.state.lock();
            if slice.is_used_up() || self.unsent_bytes() >= RESPONSE_BYTES_MAX {
                break;
            }
        }
        let next = ready!(state.messages.poll_batch(cx, 1)).and_then(|mut batch| batch.next());
        let Some(message) = next else { return Poll::Pending };
        self.unsent_bytes.fetch_sub(message.bytes, Ordering::Relaxed);
        Poll::Ready(message)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().messages.is_closed()
    }

    /// Drops the queued responses and ignores later ones: the client has gone.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        // The caller is the stream: it needs no wake-up.
        drop(state.messages.close());
        let dropped = state.messages.take_all();
        let deferred = std::mem::take(&mut state.deferred);
        drop(state);
        drop((dropped, deferred));
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker_ref;
    use proto::tikvpb::BatchCommandsEmptyResponse;

    use super::*;

    fn cmd(test_id: u64) -> ResponseCmd {
        ResponseCmd::Empty(BatchCommandsEmptyResponse { test_id })
    }

    fn take(queue: &ResponseQueue) -> Option<Vec<u64>> {
        match queue.poll_next(&Context::from_waker(noop_waker_ref()), &mut TimeSlice::default()) {
            Poll::Ready(Message { response, .. }) => {
                assert_eq!(response.request_ids.len(), response.responses.len());
                Some(response.request_ids)
            }
            Poll::Pending => None,
        }
    }

    #[test]
    fn responses_are_merged_up_to_the_limit() {
        let queue = ResponseQueue::default();
        assert_eq!(take(&queue), None);
        for id in 1..=3 {
            queue.push(id, cmd(id), RESPONSE_BYTES_MAX / 2);
        }
        queue.push(4, cmd(4), 3 * RESPONSE_BYTES_MAX);
        queue.push(5, cmd(5), 1);
        assert_eq!(take(&queue), Some(vec![1, 2]));
        assert_eq!(take(&queue), Some(vec![3]));
        assert_eq!(take(&queue), Some(vec![4]), "a single response over the limit");
        assert_eq!(take(&queue), Some(vec![5]));
        queue.push(6, cmd(6), RESPONSE_BYTES_MAX);
        assert_eq!((take(&queue), take(&queue)), (Some(vec![6]), None));
    }

    #[test]
    fn deferred_reads_run_when_the_queue_is_polled() {
        let queue = Arc::new(ResponseQueue::default());
        queue.push(1, cmd(1), 1);
        let deferring = queue.clone();
        queue.defer(Box::new(move || deferring.push(2, cmd(2), 1)));
        assert_eq!(take(&queue), Some(vec![1, 2]));
        queue.close();
        queue.push(3, cmd(3), 1);
        queue.defer(Box::new(|| unreachable!("the queue is closed")));
        assert_eq!(take(&queue), None);
    }
}
