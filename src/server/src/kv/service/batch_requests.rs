//! Decodes the requests of a `BatchCommands` stream, and keeps their memory reserved for the caller
//! until they are answered.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{Stream, StreamExt};
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::{Request, Status, Streaming};
use transport::limits::{BatchMessages, Extent, Reservation};

use super::split_batch::SplitBatches;

pub(super) enum BatchRequests {
    Limited(BatchMessages, Box<Unanswered>),
    /// The service runs without [`transport::incoming::Limit`] in front.
    Unlimited(Box<Streaming<BatchCommandsRequest>>),
}

/// Messages are released in their order, as requests are answered in any order.
#[derive(Default)]
pub(super) struct Unanswered {
    /// The number of requests in each message, and its memory.
    messages: VecDeque<(usize, Arc<Reservation>)>,
    requests: usize,
    bytes: usize,
    split: SplitBatches,
    /// The memory of the fields that wait for the end of their message.
    postponed: Vec<Arc<Reservation>>,
}

impl Unanswered {
    fn push(&mut self, requests: usize, memory: Arc<Reservation>) {
        self.requests += requests;
        self.bytes += memory.bytes();
        self.messages.push_back((requests, memory));
    }
}

/// What a stream still holds.
pub(super) struct Held {
    pub(super) requests: usize,
    /// Of the large ones, which later requests often overtake.
    pub(super) request_bytes: usize,
    pub(super) response_bytes: usize,
}

impl BatchRequests {
    pub(super) fn new(call: Request<Streaming<BatchCommandsRequest>>) -> BatchRequests {
        match BatchMessages::take_from(call.extensions()) {
            Some(messages) => BatchRequests::Limited(messages, Box::default()),
            None => BatchRequests::Unlimited(Box::new(call.into_inner())),
        }
    }

    /// See [`SplitBatches::restore_ids`].
    pub(super) fn restore_ids(&mut self, message: &mut BatchCommandsResponse) {
        if let BatchRequests::Limited(_, unanswered) = self {
            unanswered.split.restore_ids(message);
        }
    }

    /// Releases the memory that is not needed for `held`.
    pub(super) fn keep(&mut self, held: &Held) {
        let BatchRequests::Limited(body, unanswered) = self else { return };
        body.queued.resize(held.response_bytes + unanswered.split.held_bytes());
        while let Some((requests, memory)) = unanswered.messages.front()
            && unanswered.requests - requests >= held.requests
            && unanswered.bytes - memory.bytes() >= held.request_bytes
        {
            unanswered.requests -= requests;
            unanswered.bytes -= memory.bytes();
            unanswered.messages.pop_front();
        }
    }
}

impl Stream for BatchRequests {
    type Item = Result<BatchCommandsRequest, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (body, unanswered) = match &mut *self {
            BatchRequests::Limited(body, unanswered) => (body, unanswered),
            BatchRequests::Unlimited(requests) => return requests.poll_next_unpin(cx),
        };
        Poll::Ready(ready!(body.messages.poll_next_unpin(cx)?).map(|message| {
            let mut batch: BatchCommandsRequest = message.decode()?;
            if message.extent != Extent::Whole {
                batch = unanswered.split.add(batch, message.extent == Extent::LastField)?;
            }
            if message.extent == Extent::Field && batch.requests.is_empty() {
                unanswered.postponed.push(message.memory);
            } else {
                unanswered.push(batch.requests.len(), message.memory);
            }
            if message.extent == Extent::LastField {
                for memory in std::mem::take(&mut unanswered.postponed) {
                    unanswered.push(0, memory);
                }
            }
            Ok(batch)
        }))
    }
}
