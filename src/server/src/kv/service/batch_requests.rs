//! Decodes the requests of a `BatchCommands` stream, and keeps their memory reserved for the caller
//! until they are answered.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{Stream, StreamExt};
use proto::tikvpb::BatchCommandsRequest;
use tonic::{Request, Status, Streaming};
use transport::limits::{BatchMessages, Reservation};

pub(super) enum BatchRequests {
    Limited(BatchMessages, Unanswered),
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
            Some(messages) => BatchRequests::Limited(messages, Unanswered::default()),
            None => BatchRequests::Unlimited(Box::new(call.into_inner())),
        }
    }

    /// Releases the memory that is not needed for `held`.
    pub(super) fn keep(&mut self, held: &Held) {
        let BatchRequests::Limited(body, unanswered) = self else { return };
        body.queued.resize(held.response_bytes);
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
            let batch: BatchCommandsRequest = message.decode()?;
            unanswered.requests += batch.requests.len();
            unanswered.bytes += message.memory.bytes();
            unanswered.messages.push_back((batch.requests.len(), message.memory));
            Ok(batch)
        }))
    }
}
