//! Decodes the requests of a `BatchCommands` stream, each message with its memory.
//!
//! A message that is too large to be held whole arrives field by field ([`SplitBatches`]).
//! client-go puts up to 128 requests of any size into one message, and their ids at its end. Writes
//! of values start as they arrive, under provisional ids, so that their memory is released; their
//! responses wait for the real ids. All other requests start at the end of the message.
//!
//! Tests: here; `tests/processes/caller_limits.rs`.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use admission::{BatchMessages, Extent, Reservation};
use futures::future::{BoxFuture, Fuse, FusedFuture};
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use proto::tikvpb::batch_commands_response::Response;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::Status;

use super::requests::starts_early;
use crate::kv::shutdown::{OpenStream, Shutdown, closed_status};

/// The requests end when the client closes its side, or when the store stops.
pub(super) struct BatchRequests {
    body: BatchMessages,
    pub(super) split: SplitBatches,
    shutdown: Fuse<BoxFuture<'static, ()>>,
    open: OpenStream,
}

impl BatchRequests {
    pub(super) fn new(body: BatchMessages, shutdown: &Shutdown) -> BatchRequests {
        BatchRequests {
            body,
            split: SplitBatches::default(),
            shutdown: shutdown.begun().boxed().fuse(),
            open: shutdown.open_stream(),
        }
    }

    /// Returns the status of the call, once the requests have ended and all are answered.
    pub(super) fn finish(&mut self) -> Status {
        if !self.shutdown.is_terminated() {
            return Status::ok("");
        }
        // The stream stays open until the client has seen the status and closes its own side. A
        // socket that is closed while requests arrive is reset, and the status may then be lost.
        let mut unread = replace(&mut self.body.messages, futures::stream::empty().boxed());
        let open = self.open.clone();
        tokio::spawn(async move {
            while let Some(Ok(_discarded)) = unread.next().await {}
            drop(open);
        });
        closed_status()
    }
}

/// Requests that start together, and their memory.
pub(crate) struct Received {
    pub(super) batch: BatchCommandsRequest,
    pub(super) memory: Option<Reservation>,
}

impl From<BatchCommandsRequest> for Received {
    fn from(batch: BatchCommandsRequest) -> Received {
        Received { batch, memory: None }
    }
}

impl Stream for BatchRequests {
    type Item = Result<Received, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let BatchRequests { body, split, shutdown, .. } = self.get_mut();
        // The writes of a message that has partly arrived cannot be answered without its end.
        if !split.is_within_message() && shutdown.poll_unpin(cx).is_ready() {
            return Poll::Ready(None);
        }
        let Some(message) = ready!(body.messages.poll_next_unpin(cx)?) else {
            return Poll::Ready(None);
        };
        let decoded = message.decode()?;
        if message.extent == Extent::Whole {
            let whole = Received { batch: decoded, memory: Some(message.memory) };
            return Poll::Ready(Some(Ok(whole)));
        }

        let is_last = message.extent == Extent::LastField;
        let starting = split.add(decoded, is_last)?;
        let memory = if is_last {
            // The postponed requests start now, with the memory of all their fields.
            body.postpone(message);
            Some(body.take_postponed())
        } else if starting.requests.is_empty() {
            body.postpone(message);
            None
        } else {
            Some(message.memory)
        };
        Poll::Ready(Some(Ok(Received { batch: starting, memory })))
    }
}

/// Provisional ids are far from the ids of clients, which count up from 0 or 1.
const FIRST_PROVISIONAL_ID: u64 = 0xd3a9_5c17 << 32;

/// Tracks the requests of the messages that arrive field by field.
#[derive(Default)]
pub(super) struct SplitBatches {
    /// The number of provisional ids assigned so far.
    provisional_ids: u64,
    /// For each request of the current message its provisional id, if it has started.
    order: Vec<Option<u64>>,
    /// The requests of the current message that have not started, and the ids of all its requests.
    postponed: BatchCommandsRequest,
    /// The real ids, if known, by the provisional ones.
    started: BTreeMap<u64, Option<u64>>,
    /// Responses under provisional ids.
    held: Vec<(u64, Response)>,
    held_bytes: usize,
    /// Whether real ids have arrived since `held` was last examined.
    has_new_ids: bool,
}

fn memory_bytes(response: &Response) -> usize {
    size_of::<Response>() + response.encoded_len()
}

impl SplitBatches {
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    fn is_within_message(&self) -> bool {
        !self.order.is_empty()
    }

    /// Takes a part of a message, and returns the requests that start now.
    pub(super) fn add(
        &mut self,
        part: BatchCommandsRequest,
        is_last: bool,
    ) -> Result<BatchCommandsRequest, Status> {
        let mut starting = BatchCommandsRequest::default();
        self.postponed.request_ids.extend(part.request_ids);
        for request in part.requests {
            if request.cmd.as_ref().is_some_and(starts_early) {
                let id = FIRST_PROVISIONAL_ID + self.provisional_ids;
                self.provisional_ids += 1;
                self.order.push(Some(id));
                self.started.insert(id, None);
                starting.request_ids.push(id);
                starting.requests.push(request);
            } else {
                self.order.push(None);
                self.postponed.requests.push(request);
            }
        }
        if is_last {
            let order = take(&mut self.order);
            let postponed = take(&mut self.postponed);
            if order.len() != postponed.request_ids.len() {
                return Err(Status::invalid_argument("request_ids and requests differ in length"));
            }
            for (provisional, id) in order.into_iter().zip(postponed.request_ids) {
                if let Some(provisional) = provisional {
                    self.started.insert(provisional, Some(id));
                } else {
                    starting.request_ids.push(id);
                }
            }
            starting.requests.extend(postponed.requests);
            self.has_new_ids = true;
        }
        Ok(starting)
    }

    /// Replaces provisional ids. Takes out the responses whose real ids are unknown, and adds those
    /// whose ids have arrived.
    pub(super) fn restore_ids(&mut self, message: &mut BatchCommandsResponse) {
        if self.started.is_empty() {
            return;
        }
        let mut earlier = Vec::new();
        if take(&mut self.has_new_ids) {
            earlier = take(&mut self.held);
            self.held_bytes = 0;
        }
        let new = take(&mut message.request_ids).into_iter().zip(take(&mut message.responses));
        for (id, response) in earlier.into_iter().chain(new) {
            let awaits_real_id = self.started.get(&id).is_some_and(Option::is_none);
            if awaits_real_id {
                self.held_bytes += memory_bytes(&response);
                self.held.push((id, response));
                continue;
            }
            // A request that is not in `started` has run under its real id.
            let real_id = self.started.remove(&id).flatten().unwrap_or(id);
            message.request_ids.push(real_id);
            message.responses.push(response);
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::tikvpb::batch_commands_request::Request;
    use proto::tikvpb::batch_commands_request::request::Cmd;

    use super::*;

    fn add(split: &mut SplitBatches, cmd: Cmd) -> Vec<u64> {
        let requests = vec![Request { cmd: Some(cmd) }];
        let part = BatchCommandsRequest { requests, request_ids: Vec::new() };
        split.add(part, false).unwrap().request_ids
    }

    fn answer(split: &mut SplitBatches, ids: &[u64]) -> Vec<u64> {
        let mut message = BatchCommandsResponse::default();
        message.request_ids.extend(ids);
        message.responses.resize(ids.len(), Response::default());
        split.restore_ids(&mut message);
        assert_eq!(message.responses.len(), message.request_ids.len());
        message.request_ids
    }

    #[test]
    fn each_request_is_answered_once_under_its_own_id() {
        let split = &mut SplitBatches::default();
        let put = || Cmd::RawPut(Default::default());
        let ids = |request_ids| BatchCommandsRequest { requests: Vec::new(), request_ids };
        let first = add(split, put())[0];
        assert!(add(split, Cmd::RawGet(Default::default())).is_empty());
        let third = add(split, put())[0];
        assert_eq!(answer(split, &[third, 9]), [9], "9 is of an earlier message");
        assert_eq!(split.add(ids(vec![11, 12, 13]), true).unwrap().request_ids, [12]);
        let of_next_message = add(split, put());
        assert_eq!(answer(split, &of_next_message), [13]);
        assert_eq!(answer(split, &[12, first]), [12, 11]);
        split.add(ids(vec![14]), true).unwrap();
        assert_eq!(answer(split, &[]), [14]);
        assert!(split.started.is_empty() && split.held_bytes() == 0);
        let surplus = split.add(ids(vec![15]), true).unwrap_err();
        assert_eq!(surplus.message(), "request_ids and requests differ in length");
    }
}
