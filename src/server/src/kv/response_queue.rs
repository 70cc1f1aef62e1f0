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
use std::iter::once_with;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use admission::{LARGE_BYTES, Reservation};
use parking_lot::Mutex;
use proto::tikvpb::{BatchCommandsResponse, batch_commands_response as response};
use queue::Queue;
use tonic::Status;

use super::time_slice::TimeSlice;
use crate::counters::Counters;
use crate::kv::origin::Origin;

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
    /// The memory of their results, to be kept until the message is sent.
    pub(crate) memory: Option<Reservation>,
    /// The bytes that their requests have written.
    pub(crate) write_bytes: usize,
}

/// Describes the response to the request `id`; the other fields are those of a [`Message`].
#[derive(Default)]
pub(super) struct Answer {
    pub(super) id: u64,
    pub(super) bytes: usize,
    pub(super) memory: Option<Reservation>,
    pub(super) write_bytes: usize,
}

pub(crate) struct ResponseQueue {
    pub(super) origin: Origin,
    /// An empty reservation in the account of the caller.
    account: Reservation,
    pub(super) counters: Arc<Counters>,
    /// Encoded size of all queued responses; changed under the lock of `state`.
    unsent_bytes: AtomicUsize,
    state: Mutex<State>,
}

struct State {
    /// The last message is still being filled.
    messages: Queue<Message>,
    deferred: VecDeque<Deferred>,
    /// The status that ends the stream.
    failure: Option<Status>,
}

impl ResponseQueue {
    pub(crate) fn new(origin: Origin, account: Reservation, counters: Arc<Counters>) -> Self {
        let messages = Queue::unbounded(RESPONSE_BYTES_MAX);
        let state = Mutex::new(State { messages, deferred: VecDeque::new(), failure: None });
        ResponseQueue { origin, account, counters, unsent_bytes: AtomicUsize::new(0), state }
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes.load(Ordering::Relaxed)
    }

    /// A command of any kind takes 1.5 KB. So it is made in its place, instead of being moved.
    pub(super) fn push(&self, answer: Answer, make_cmd: impl FnOnce() -> Option<ResponseCmd>) {
        let Answer { id, bytes, mut memory, write_bytes } = answer;
        if memory.is_none() && bytes >= LARGE_BYTES {
            memory.insert(self.account.another()).resize(bytes);
        }
        let mut state = self.state.lock();
        let Some(message) = state.messages.grow_last(bytes) else { return };
        message.bytes += bytes;
        message.write_bytes += write_bytes;
        if let Some(memory) = memory {
            message.memory.get_or_insert_with(|| self.account.another()).merge(memory);
        }
        let batch = &mut message.response;
        batch.request_ids.push(id);
        batch.responses.extend(once_with(|| response::Response { cmd: make_cmd() }));
        let cmd = batch.responses.last().and_then(|response| response.cmd.as_ref());
        if let Some(ResponseCmd::GetHealthFeedback(feedback)) = cmd {
            // Go's client reads it from the message, not from the response.
            batch.health_feedback = feedback.health_feedback;
        }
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

    /// Must be called after a poll, so that a later failure wakes the task.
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

/// What the requests of one message share. It lives until the last of them is answered.
pub(super) struct Batch {
    pub(super) queue: Arc<ResponseQueue>,
    /// One reading of the clock serves all requests.
    pub(super) received_us: u64,
    pub(super) _memory: Option<Reservation>,
}

/// A request that has been started.
pub(super) struct Started {
    pub(super) batch: Arc<Batch>,
    pub(super) id: u64,
    /// The bytes that the request writes.
    pub(super) write_bytes: usize,
}

impl Started {
    /// Queues a response of about `bytes`. `None` answers a command that this store does not know.
    pub(super) fn answer(
        self,
        make_cmd: impl FnOnce() -> Option<ResponseCmd>,
        bytes: usize,
        memory: Option<Reservation>,
    ) {
        let Started { batch, id, write_bytes } = self;
        batch.queue.push(Answer { id, bytes, memory, write_bytes }, make_cmd);
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker_ref;

    use super::*;
    use crate::kv::origin::ClientKind;

    fn queue() -> ResponseQueue {
        let origin = Origin {
            client: ClientKind::Tikv,
            caller: None,
            may_forward_support: false,
            shares_connection: false,
        };
        ResponseQueue::new(origin, Reservation::in_new_pool(0), Arc::default())
    }

    fn answer(queue: &ResponseQueue, id: u64, bytes: usize) {
        queue.push(Answer { id, bytes, ..Answer::default() }, || None);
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
        let queue = queue();
        assert_eq!(take(&queue), None);
        for id in 1..=3 {
            answer(&queue, id, RESPONSE_BYTES_MAX / 2);
        }
        answer(&queue, 4, 3 * RESPONSE_BYTES_MAX);
        answer(&queue, 5, 1);
        assert_eq!(take(&queue), Some(vec![1, 2]));
        assert_eq!(take(&queue), Some(vec![3]));
        assert_eq!(take(&queue), Some(vec![4]), "a single response over the limit");
        assert_eq!(take(&queue), Some(vec![5]));
        answer(&queue, 6, RESPONSE_BYTES_MAX);
        assert_eq!((take(&queue), take(&queue)), (Some(vec![6]), None));
    }

    #[test]
    fn deferred_reads_run_when_the_queue_is_polled() {
        let queue = Arc::new(queue());
        answer(&queue, 1, 1);
        let deferring = queue.clone();
        queue.defer(Box::new(move || answer(&deferring, 2, 1)));
        assert_eq!(take(&queue), Some(vec![1, 2]));
        queue.close();
        answer(&queue, 3, 1);
        queue.defer(Box::new(|| unreachable!("the queue is closed")));
        assert_eq!(take(&queue), None);
    }
}
