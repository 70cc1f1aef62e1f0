//! Decodes the requests of a `BatchCommands` stream, each message with its memory.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use admission::{BatchMessages, Extent, Reservation};
use futures::{Stream, StreamExt};
use proto::tikvpb::BatchCommandsRequest;
use tonic::Status;

use super::split_batch::SplitBatches;

pub(super) struct BatchRequests {
    pub(super) body: BatchMessages,
    pub(super) split: SplitBatches,
}

/// Requests that start together, and their memory.
pub(crate) struct Received(pub(super) BatchCommandsRequest, pub(super) Option<Reservation>);

impl From<BatchCommandsRequest> for Received {
    fn from(batch: BatchCommandsRequest) -> Received {
        Received(batch, None)
    }
}

impl Stream for BatchRequests {
    type Item = Result<Received, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let BatchRequests { body, split } = self.get_mut();
        Poll::Ready(ready!(body.messages.poll_next_unpin(cx)?).map(|message| {
            let (mut batch, is_last) = (message.decode()?, message.extent == Extent::LastField);
            if message.extent != Extent::Whole {
                batch = split.add(batch, is_last)?;
            }
            if message.extent == Extent::Whole || !(is_last || batch.requests.is_empty()) {
                return Ok(Received(batch, Some(message.memory)));
            }
            body.postpone(message);
            Ok(Received(batch, is_last.then(|| body.take_postponed())))
        }))
    }
}
