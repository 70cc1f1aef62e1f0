//! Sends the response to one request of a `BatchCommands` stream.

use std::sync::Arc;

use super::response_queue::{ResponseCmd, ResponseQueue};
use crate::kv::client_kind::ClientKind;
use crate::kv::sink::{KvResponse, ResponseSink};
use crate::response_memory::ReservedMemory;

pub(crate) struct BatchReply<R> {
    queue: Arc<ResponseQueue>,
    id: u64,
    received_us: u64,
    wrap: fn(R) -> ResponseCmd,
}

impl<R> BatchReply<R> {
    pub(crate) fn new(
        queue: &Arc<ResponseQueue>,
        id: u64,
        wrap: fn(R) -> ResponseCmd,
    ) -> BatchReply<R> {
        BatchReply { queue: queue.clone(), id, received_us: queue.received_us(), wrap }
    }
}

impl<R: KvResponse> ResponseSink<R> for BatchReply<R> {
    fn client(&self) -> ClientKind {
        self.queue.client()
    }

    fn is_abandoned(&self) -> bool {
        self.queue.is_closed()
    }

    fn send(self, response: R) {
        self.queue.times().record::<R>(self.received_us);
        let bytes = response.encoded_len();
        self.queue.push(self.id, (self.wrap)(response), bytes);
    }

    fn send_large(self, response: R, mut memory: ReservedMemory) {
        self.queue.times().record::<R>(self.received_us);
        let bytes = response.encoded_len();
        memory.complete(bytes);
        self.queue.push_large(self.id, (self.wrap)(response), bytes, memory);
    }

    fn end_call(self, status: tonic::Status) {
        self.queue.fail(status);
    }

    fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        self.queue.clone().defer(Box::new(move || work(self)));
    }
}
