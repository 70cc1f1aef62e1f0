//! Sends the response to one request of a `BatchCommands` stream.

use std::sync::Arc;

use admission::Reservation;

use super::response_queue::{Answer, ResponseCmd, ResponseQueue};
use crate::kv::origin::Origin;
use crate::kv::sink::{KvResponse, ResponseSink};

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
    /// The bytes that it writes.
    pub(super) write_bytes: usize,
}

impl Started {
    /// The sink for a response that `wrap` turns into a command.
    pub(super) fn reply<R>(self, wrap: fn(R) -> ResponseCmd) -> BatchReply<R> {
        BatchReply { request: self, wrap }
    }

    /// Queues a response of about `bytes`. `None` answers a command that this store does not know.
    pub(super) fn answer(
        self,
        cmd: Option<ResponseCmd>,
        bytes: usize,
        memory: Option<Reservation>,
    ) {
        let Started { batch, id, write_bytes } = self;
        batch.queue.push(Answer { id, cmd, bytes, memory, write_bytes });
    }
}

pub(super) struct BatchReply<R> {
    request: Started,
    wrap: fn(R) -> ResponseCmd,
}

impl<R: KvResponse> ResponseSink<R> for BatchReply<R> {
    fn origin(&self) -> &Origin {
        &self.request.batch.queue.origin
    }

    fn is_abandoned(&self) -> bool {
        self.request.batch.queue.is_closed()
    }

    fn send_counted(self, response: R, memory: Option<Reservation>) {
        let batch = &self.request.batch;
        batch.queue.times().record::<R>(batch.received_us);
        let bytes = response.encoded_len();
        self.request.answer(Some((self.wrap)(response)), bytes, memory);
    }

    fn end_call(self, status: tonic::Status) {
        self.request.batch.queue.fail(status);
    }

    fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        self.request.batch.queue.clone().defer(Box::new(move || work(self)));
    }
}
